"""A stored kind is one declaration, and an incomplete one is an error."""

import json
import random
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import ConflictError
from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.stack import Stack
from manager.store.apply import effects
from manager.store.changes import Create, Delete, Entry, Update
from manager.store.filtered import FilteredState
from manager.store.kinds import KIND_OF, KINDS
from manager.store.state import State
from manager.store.store import Store, memory_store
from tests.support.builders import state_of
from tests.support.every_kind import EVERY_KIND, entries_of, replayed
from tests.support.fake_clock import FakeClock
from tests.support.made_up_kind import Route, edited_kinds

CREATES = [change for changes in EVERY_KIND for change in changes]
GATED = {type(one.object).__name__: one for one in CREATES if KIND_OF[type(one.object)].feature}
NOT_COMPUTED = "a table is computed if and only if it is declared {}: {{'route'}}"


async def store_with(*features: str) -> Store:
    store = memory_store(FakeClock(), random.Random(1))
    await store.propose([Create(object=Cluster(id="c", features=features))])
    return store


@pytest.mark.parametrize(
    ("handling", "restore", "rollback"),
    [
        ("COPY, REVERT", ["old", "gone"], ["old", "gone"]),
        ("DROP, KEEP", [], ["new"]),
        (
            "REBUILD, MERGE",
            NOT_COMPUTED.format("InRestore.REBUILD"),
            NOT_COMPUTED.format("InRollback.MERGE"),
        ),
    ],
    ids=["from the saved state", "not from the saved state", "computed, but without code"],
)
def test_a_new_kind_needs_only_its_declaration(
    handling: str, restore: object, rollback: object
) -> None:
    command = [sys.executable, "-m", "tests.support.made_up_kind", handling]
    assert json.loads(subprocess.check_output(command, cwd=Path(__file__).parents[3])) == {
        "watched": ["old", "gone", "new", None],
        "decoded": ["r"],
        "indexed": [0, 0, 1],
        "indexed after loading": ["r"],
        "restore": restore,
        "rollback": rollback,
    }


@pytest.mark.parametrize(
    ("statement", "in_union", "message"),
    [
        ('declare(Route, "route", ACCESS, COPY)', True, "missing .* 'in_rollback'"),
        ('declare(Route, "route", ACCESS, COPY, REVERT)', False, "StoredObject .*Route"),
        ("pass", True, "StoredObject .*Route"),
        ('declare(Route, "stack", ACCESS, COPY, REVERT)', True, "table of its own: .*Stack"),
        ("by_key(Route, str)", True, "Route is not a stored kind"),
    ],
)
def test_an_incomplete_declaration_fails_at_import(
    statement: str, in_union: bool, message: str
) -> None:
    with pytest.raises(TypeError, match=message):
        edited_kinds(statement, in_union=in_union)


def test_only_the_kinds_of_release_0_1_0_have_no_feature() -> None:
    first = ["cluster", "node", "service", "task", "secret", "config", "network"]
    assert [kind.table for kind in KINDS.values() if kind.feature not in SUPPORTED] == first
    assert [*State().counts()] == first


async def test_an_undeclared_class_is_an_error_and_does_not_reach_the_log() -> None:
    route, store = Route(id="r", host="a"), await store_with()
    for change in (Create(object=route), Update(object=route)):
        with pytest.raises(TypeError, match="Route is not a stored kind"):
            await store.propose([change])
        with pytest.raises(TypeError, match="Route is not a stored kind"):
            effects(store.state, Entry(at=1.0, changes=(change,)), 2)
    with pytest.raises(TypeError, match="Route is not a stored kind"):
        state_of([route])
    assert await store.propose([Delete(table="cluster", id="c")]) == 2


@pytest.mark.parametrize("create", GATED.values(), ids=GATED)
async def test_an_object_is_not_proposed_until_its_feature_is_enabled(create: Create) -> None:
    feature = KIND_OF[type(create.object)].feature
    store = await store_with(*(name for name in SUPPORTED if name != feature))
    with pytest.raises(ConflictError, match=f"needs the feature {feature},"):
        await store.propose([create])
    assert store.state.index == 1


async def test_existing_objects_can_be_written_after_a_rollback_to_before_their_feature() -> None:
    store = await store_with(*SUPPORTED)
    await store.propose([Create(object=Stack(id="shop"))])
    await store.propose([Update(object=replace(store.state.cluster(), features=()))])
    await store.propose([Update(object=Stack(id="shop", release_ids=("1",)))])
    await store.propose([Delete(table="stack", id="shop")])
    assert not store.state.stacks


def test_an_entry_reports_tasks_nodes_and_services_before_the_other_kinds() -> None:
    changed = effects(State(), Entry(at=1.0, changes=tuple(CREATES)), 1)
    tables = [*dict.fromkeys(KIND_OF[type(one.new)].table for one in changed)]
    assert tables[:7] == ["task", "node", "service", "cluster", "secret", "config", "network"]


def test_a_filtered_state_hides_the_objects_of_every_kind() -> None:
    state = FilteredState(replayed(entries_of(EVERY_KIND)).state, lambda _: False)
    assert not any(state.objects().values())
    assert (state.backup.config(), state.backup.parts_of("b1")) == (None, [])
    assert (state.volumes.named("data"), state.volumes.services_mounting("data")) == ([], [])
    assert state.ingress_network() is None
