"""Which data a clone gets, that it is never taken for its source, and what is deleted with it."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ConflictError, NotFoundError
from common.model.clone import Clone, ClonePhase, Rehearsal
from common.model.history import Origin
from common.model.node import Availability, NodeState
from common.model.service import Global, Replicated
from common.model.stack import STACK_LABEL
from common.operation import OperationState
from manager.api.render.clones import render_clone
from manager.data.backups.coverage import covered_volumes
from manager.data.backups.exclusions import recorded_exclusions
from manager.data.clones import requests, volumes
from manager.data.clones.sources import FromBackup, plan
from manager.data.moves import requests as moves
from manager.data.restores.queries import is_restoring, swarm_restore, user_restores
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.status.problems.clones import REMOVAL_SECONDS_MAX, leftover_problems
from manager.status.progress.drains import drain_status
from manager.status.progress.kind import Query
from manager.store.changes import Delete, Update
from manager.volumes.histories import history_of
from manager.volumes.problems import volume_problems
from tests.support.connectivity import break_data_path, with_overlay
from tests.support.fake_disks import FakeVolume
from tests.support.fake_standbys import with_standbys
from tests.support.protected import SHOP
from tests.support.restoring import restored, swarm
from tests.support.standby_site import LEASE, STANDBY, StandbySite
from tests.support.world import steady

A = {"data": ["a shop_data 1"], "wal": ["a shop_wal 1"]}
BOTH = ["a shop_data 1", "a shop_wal 1"]


class Shop(StandbySite):
    async def request(self, name="", *, saved=None, replaces=False):
        """A clone of that name, or a rehearsal."""
        rehearsal = None if name else Rehearsal()
        draft = Clone(id=self.made.new_id(), name=name, source="shop", rehearsal=rehearsal)
        backup = saved and FromBackup(backup=saved.record, key_of="key of {}".format)
        now, new_id = self.made.clock.now(), self.made.new_id
        changes = requests.started(self.state, draft, backup, now, new_id, replaces=replaces)
        await self.world.store.propose(changes)
        self.key = draft.id

    async def copy(self, name="", **options):
        await self.request(name, **options)
        await self.wait(40)
        assert (self.clone.phase, self.clone.error) == (ClonePhase.READY, "")

    async def wait(self, seconds):
        """The client renews its lease meanwhile."""
        for _ in range(seconds // 5):
            await self.advance(5)
            await self.world.store.propose(requests.renewed(self.clone))

    async def end(self):
        now = self.made.clock.now()
        await self.world.store.propose(requests.ended(self.state, self.clone, "enough", now))
        await self.advance(30)

    async def add_volume(self, host, name, **fields):
        volume = FakeVolume(created_at=self.made.clock.now(), rows=["new"], **fields)
        self.world.disks.install(self.ids[host], name, volume)
        await self.world.poke_disks(self.ids[host])
        await self.advance(1)

    @property
    def clone(self):
        return self.state.clones[self.key]

    def copied(self):
        """The rows of the volumes with the clone's prefix, by host and short name."""
        prefix = f"{self.clone.name}_"
        disks = {host: self.on_disk(host).items() for host in self.ids}
        found = {
            host: {key.removeprefix(prefix): rows for key, rows in disk if key.startswith(prefix)}
            for host, disk in disks.items()
        }
        return {host: disk for host, disk in found.items() if disk}

    def running(self):
        return self.made.running(self.state.service_named(f"{self.clone.name}_db").id)


@asynccontextmanager
async def shop(labels=(), names=("shop_data", "shop_wal"), **service):
    """The row "a" on w1; w2 joins afterwards."""
    dead = set()

    def behaviour(task, now):
        return (None, None) if task.node_id in dead else steady(task, now)

    async with swarm(behaviour=behaviour) as made, with_standbys(made.world) as agents:
        one = Shop(made)
        one.agents, one.dead, made.agents.standbys = agents, dead, agents.stored
        await one.join("w1")
        await made.create("shop_db", *names, labels=SHOP | dict(labels), **service)
        await made.write("a")
        await one.join("w2")
        await one.advance(16)
        yield one


# -------------------------------------------------------------------------------------- which data


async def test_the_tasks_of_a_clone_run_on_its_copies_and_production_keeps_its_own():
    async with shop() as one:
        tasks = set(one.state.tasks)
        await one.request("staging")
        assert (user_restores(one.state), is_restoring(one.state)) == ([], False)
        await one.wait(40)
        assert (one.copied(), one.running()) == ({"w1": A}, {"1@w1": BOTH})
        assert {task.id for task in one.state.tasks_of_service("shop_db")} == tasks
        history = history_of(one.state.volumes.copy("staging_data", one.ids["w1"]))
        assert (history.parent_id, history.branched_at) == ("", 0.0)


@pytest.mark.parametrize(
    ("has_backup", "broken", "host"), [(False, "w2", "w1"), (True, "w1", "w2")]
)
async def test_a_clone_avoids_a_node_that_cannot_serve(has_backup, broken, host):
    async with shop(STANDBY) as site:
        store, spec = site.world.store, site.state.services["shop_db"].spec.task_template
        await site.world.change_spec(
            "shop_db", task_template=replace(spec, **await with_overlay(store))
        )
        await site.advance(60)
        saved = site.made.back_up() if has_backup else None
        await break_data_path(store, site.ids[broken])
        backup = saved and FromBackup(backup=saved.record, key_of=str)
        draft = Clone(id="c", name="staging", source="shop")
        planned, _ = plan(site.state, draft, backup, site.made.clock.now())
        assert {volume.node_id for volume in planned} == {site.ids[host]}


async def break_standby(one, fault):
    [standby] = one.state.standbys.values()
    match fault:
        case "failing":
            await one.world.store.propose([Update(object=replace(standby, failures=1))])
        case "deployed":
            spec = one.state.services["shop_db"].spec.task_template
            await one.world.change_spec("shop_db", task_template=replace(spec, force_update=1))
        case "drained":
            await one.change_node("w2", availability=Availability.DRAIN)
        case "partial":
            await one.made.create("shop_app", "shop_files", labels=SHOP, on="node.hostname==w1")


@pytest.mark.parametrize(
    ("fault", "origin", "host"),
    [
        ("", "standby", "w2"),
        ("failing", "volumes", "w1"),
        ("deployed", "volumes", "w1"),
        ("drained", "volumes", "w1"),
        ("partial", "volumes", "w1"),
    ],
)
async def test_a_standby_is_used_only_if_it_has_all_of_todays_data(fault, origin, host):
    async with shop(STANDBY) as one:
        await break_standby(one, fault)
        draft = Clone(id="c", name="staging", source="shop")
        started = volumes.start(one.state, draft, None, one.made.clock.now(), one.made.new_id)
        nodes = {change.object.node_id for change in started.changes[1:]}
        assert (started.copied_from, nodes) == (origin, {one.ids[host]})


async def test_a_clone_from_a_standby_runs_on_its_node_and_gets_no_standby():
    async with shop(STANDBY) as one:
        await one.copy("staging")
        assert one.running() == {"1@w2": BOTH}
        assert [each.names for each in one.state.standbys.values()] == [("shop_data", "shop_wal")]


async def test_each_slot_gets_its_own_volume_even_if_it_has_no_task():
    async with shop(names=("shop_data-SLOT",)) as one:
        await one.world.change_spec("shop_db", mode=Replicated(replicas=2))
        await one.advance(10)
        await one.made.write("b")
        await one.world.change_spec("shop_db", mode=Replicated(replicas=0))
        await one.advance(10)
        await one.copy("staging")
        assert one.copied() == {
            "w1": {"data-1": ["a shop_data-1 1", "b shop_data-1 1"]},
            "w2": {"data-2": ["b shop_data-2 2"]},
        }
        claims = {
            each.name: each.users[0].slot for each in one.state.volumes.of_service("staging_db")
        }
        assert claims == {"staging_data-1": 1, "staging_data-2": 2}
        assert "are on 2 nodes" in one.clone.warnings[0]


async def test_data_that_no_slot_has_claimed_is_named_in_a_warning():
    async with shop(names=("shop_data",), mode=Global()) as one:
        await one.copy("staging")
        assert "volume shop_data is not copied" in one.clone.warnings[0]


ON_W1 = {"on": "node.hostname==w1"}


@pytest.mark.parametrize(
    ("name", "service"), [("shop_data", {"mode": Global()}), ("shop_data-{{.Node.Hostname}}", {})]
)
async def test_a_rehearsal_does_not_start_without_the_only_copy_of_a_volume(name, service):
    async with shop(names=(name,), **service, **ON_W1) as one:
        with pytest.raises(ConflictError, match=r"service shop_db would .* empty volume shop_data"):
            await one.request()
        await one.copy("staging")
        assert "it starts empty" in one.clone.warnings[0]


@pytest.mark.parametrize(
    "service", [{"labels": {"swarmd.volume.pin": "false"}, **ON_W1}, {}], ids=["cache", "each node"]
)
async def test_a_rehearsal_starts_without_a_cache_or_the_data_of_each_node(service):
    async with shop(names=("shop_data",), mode=Global(), **service) as one:
        await one.made.write("b")
        await one.copy()
        assert "volume shop_data is not copied" in one.clone.warnings[0]


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("down", "volume shop_data on node w1 is unavailable"),
        ("missing", "volume shop_data on node w1 is missing"),
        ("moving", "is being moved"),
        ("taken", "volume staging_data already exists on w2"),
    ],
)
async def test_a_clone_never_starts_without_the_data_or_on_other_data(fault, message):
    async with shop() as one:
        if fault == "down":
            await one.lose()
        elif fault == "missing":
            await one.add_volume("w1", "shop_data", is_missing=True)
        elif fault == "moving":
            await start_move(one)
        else:
            await one.add_volume("w2", "staging_data")
        draft = Clone(id="c", name="staging", source="shop")
        with pytest.raises(ConflictError, match=message):
            volumes.start(one.state, draft, None, one.made.clock.now(), one.made.new_id)


async def start_move(one):
    source = moves.source_of_move(one.state, "shop_data", None)
    await one.world.store.propose(moves.move(one.state, source, one.state.find_node("w2"), "move"))


async def test_a_backup_is_restored_on_another_node_if_the_original_is_gone():
    async with shop() as one:
        saved, partial = await one.back_up(), await one.back_up(omitted=["shop_wal"])
        await one.made.write("b")
        await one.lose()
        with pytest.raises(NotFoundError, match="volume shop_wal is missing from backup"):
            await one.request("staging", saved=partial)
        await one.copy("staging", saved=saved)
        assert one.running() == {"1@w2": BOTH}


async def test_a_backup_goes_to_no_node_that_the_constraints_exclude():
    async with shop(on="node.hostname==w1") as one:
        saved = await one.back_up()
        await one.lose()
        with pytest.raises(ConflictError, match="no node can take volume shop_data and shop_wal"):
            await one.request("staging", saved=saved)


@pytest.mark.parametrize("labels", [{}, STANDBY], ids=["in place", "from another node"])
async def test_replace_swaps_the_data_and_deletes_the_earlier_copies(labels):
    async with shop() as one:
        await one.copy("staging")
        await one.made.write("b")
        await one.world.change_spec("shop_db", labels=SHOP | labels)
        await one.advance(30)
        await one.copy("staging", replaces=True)
        rows = {name: [f"a shop_{name} 1", f"b shop_{name} 1"] for name in A}
        host = "w2" if labels else "w1"
        assert (one.copied(), list(one.running())) == ({host: rows}, [f"1@{host}"])
        assert [each.id for each in one.state.restores.values()] == [one.clone.restore_id]


async def test_a_failed_replace_leaves_the_clone_as_it_was():
    async with shop() as one:
        await one.copy("staging")
        one.made.agents.errors["staging_wal"] = "no space left"
        await one.request("staging", replaces=True)
        await one.advance(30)
        assert "no space left" in one.clone.error
        assert (one.copied(), one.running()) == ({"w1": A}, {"1@w1": BOTH})


# ------------------------------------------------------------------------------- production is first


async def test_a_move_of_the_source_ends_the_copy():
    async with shop() as one:
        one.made.agents.fetch_seconds = 1000
        await one.request("staging")
        await one.advance(1)
        await start_move(one)
        await one.advance(1)
        assert "volume shop_data is being moved" in one.clone.error


async def test_a_drain_neither_moves_a_rehearsal_nor_waits_for_it():
    async with shop() as one:
        await one.copy()
        query = Query(one.ids["w1"], one.made.clock.now())
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.wait(40)
        status = drain_status(one.state, query, one.made.clock.now())
        assert status.state is OperationState.SUCCEEDED
        assert [move.volumes for move in one.state.moves.values()] == [("shop_data", "shop_wal")]
        await one.end()
        assert (one.copied(), one.made.running("shop_db")) == ({}, {"1@w2": BOTH})


@pytest.mark.parametrize("removes", [False, True])
async def test_a_recovery_leaves_a_clone_waiting_for_its_data(removes):
    async with shop(LEASE) as one:
        await one.back_up()
        await one.copy("staging")
        await one.lose(removes=removes)
        await one.advance(120)
        assert not [each for each in volume_problems(one.state, 0.0) if "staging" in each.volume]
        assert await one.recover() == ""
        assert one.made.running("shop_db") == {"1@w2": BOTH}
        assert one.copied() == {"w1": A}


async def test_backups_have_a_clone_only_if_its_label_asks_for_them():
    async with shop() as one:
        await one.copy("staging")
        assert [each.name for each in covered_volumes(one.state)] == ["shop_data", "shop_wal"]
        assert recorded_exclusions(one.state) == ()
        service = one.state.service_named("staging_db")
        await one.world.change_spec(
            service.id, labels={**service.spec.labels, "swarmd.backup": "true"}
        )
        assert len(covered_volumes(one.state)) == 4


async def test_a_swarm_restore_waits_for_no_clone_and_removes_rehearsals():
    async with shop() as one:
        await one.copy("staging")
        await one.copy()
        omitted = [each.name for each in one.state.copies.values() if each.clone_id]
        saved = one.made.back_up(omitted=omitted)
    async with restored(saved) as new:
        await new.join("w1")
        await new.clock.advance(300)
        assert not swarm_restore(new.state).is_active
        assert {each.spec.name for each in new.state.services.values()} == {"shop_db", "staging_db"}
        assert new.running("shop_db") == {"1@w1": BOTH}


@pytest.mark.parametrize("has_ended", [False, True])
async def test_a_rollback_removes_the_rehearsal_that_it_brings_back(has_ended):
    async with shop() as one:
        await one.copy()
        saved = one.made.back_up().state
        if has_ended:
            await one.end()
        [clone] = rolled_back_objects(saved, one.state, 0.0)["clone"]
        assert clone.phase is ClonePhase.REMOVING


async def roll_back(one, saved):
    await one.world.roll_back(saved)
    for host in one.ids:
        await one.set_state(host, NodeState.READY)
    await one.advance(120)


@pytest.mark.parametrize("name", ["staging", "shop-rehearsal-1"])
@pytest.mark.parametrize("mounts", [False, True])
async def test_a_rollback_makes_no_clone_of_an_older_stack_of_its_name(name, mounts):
    async with shop() as one:
        names = [f"{name}_data"] * mounts
        await one.made.create(f"{name}_old", *names, labels={STACK_LABEL: name}, mode=0)
        saved = one.made.back_up().state
        await one.world.store.propose([Delete(table="service", id=f"{name}_old")])
        await one.advance(30)
        await one.copy(name if name == "staging" else "")
        assert one.clone.name == name
        await roll_back(one, saved)
        assert f"{name}_old" in one.state.services
        assert one.state.clone_named(name) is None
        left = {key for key in one.on_disk("w1") if key.startswith(name)}
        assert left == ({"staging_data", "staging_wal"} if name == "staging" else {*names})


async def test_a_rollback_returns_a_replaced_clone_with_its_record_and_the_present_volumes():
    async with shop() as one:
        await one.copy("staging")
        saved, earlier = one.made.back_up().state, one.key
        await one.copy("staging", replaces=True)
        await roll_back(one, saved)
        assert one.state.clone_named("staging").id == earlier
        await one.copy("staging", replaces=True)
        assert one.running() == {"1@w1": BOTH}


# ------------------------------------------------------------------------------------------ removal


def production(one):
    return {name: rows for name, rows in one.on_disk("w1").items() if name.startswith("shop_")}


async def test_a_rehearsal_is_removed_with_the_volumes_that_it_has_created():
    async with shop() as one:
        before = production(one)
        await one.copy()
        name = one.clone.name
        await one.add_volume("w2", f"{name}_new", stack=name)
        await one.add_volume("w2", f"{name}_mine")
        await one.end()
        assert (one.clone.phase, one.copied()) == (ClonePhase.REMOVED, {"w2": {"mine": ["new"]}})
        assert (production(one), one.state.restores, one.state.read_checks) == (before, {}, {})


@pytest.mark.parametrize("fate", ["returns", "is removed"])
async def test_the_removal_waits_for_a_node_that_is_down(fate):
    async with shop(STANDBY) as one:
        await one.copy()
        await one.lose("w2")
        await one.end()
        await one.advance(600)
        assert one.clone.phase is ClonePhase.REMOVING
        if fate == "returns":
            await one.set_state("w2", NodeState.READY)
        else:
            await one.world.remove_node(one.ids.pop("w2"))
        await one.advance(30)
        assert (one.clone.phase, one.copied()) == (ClonePhase.REMOVED, {})


@pytest.mark.parametrize("limit", ["REHEARSALS_MAX", "CLONES_MAX"])
async def test_a_rehearsal_that_only_waits_for_its_node_blocks_no_other(monkeypatch, limit):
    monkeypatch.setattr(requests, limit, 1)
    async with shop(STANDBY) as one:
        await one.copy()
        await one.lose("w2")
        with pytest.raises(ConflictError, match=r"1 rehearsals already|at most 1 clones"):
            await one.request()
        await one.end()
        waiting = one.key
        with monkeypatch.context() as patch:
            patch.setattr(requests, "UNREMOVED_MAX", 1)
            with pytest.raises(ConflictError, match="nodes that are down: w2"):
                await one.request()
        await one.copy()
        assert one.state.clones[waiting].phase is ClonePhase.REMOVING
        assert one.running() == {"1@w1": BOTH}


async def test_a_volume_that_is_reported_after_the_removal_is_deleted():
    async with shop() as one:
        await one.request()
        await one.end()
        assert one.clone.phase is ClonePhase.REMOVED
        await one.add_volume("w1", f"{one.clone.name}_data", stack=one.clone.name, clone_id=one.key)
        await one.advance(5)
        assert one.copied() == {}


@pytest.mark.parametrize("fault", ["down", "unreadable", "dead but ready"])
async def test_the_copy_is_kept_until_the_source_confirms_its_data(fault):
    async with shop(STANDBY) as one:
        await one.copy()
        disk = one.world.disks.of(one.ids["w1"])
        if fault == "down":
            await one.lose()
        elif fault == "unreadable":
            disk["shop_data"].is_unreadable = disk["shop_wal"].is_unreadable = True
        else:
            one.kill()
        await one.end()
        await one.advance(60)
        assert (one.clone.phase, one.copied()) == (ClonePhase.REMOVING, {"w2": A})
        assert ("is kept" in render_clone(one.state, one.clone)["Kept"]) == (
            fault != "dead but ready"
        )
        disk["shop_data"].is_unreadable = disk["shop_wal"].is_unreadable = False
        one.world.disks.silent.clear()
        await one.set_state("w1", NodeState.READY)
        await one.advance(620)
        assert (one.clone.phase, one.copied()) == (ClonePhase.REMOVED, {})


@pytest.mark.parametrize(
    "data", ["claimed", "empty", "begun empty", "unreadable", "of another slot"]
)
async def test_the_copy_goes_once_the_source_has_continued_on_other_data(data):
    async with shop(names=("shop_data",)) as one:
        await one.copy()
        volume = one.world.disks.of(one.ids["w1"])["shop_data"]
        volume.rows, volume.is_unreadable = ["b"] * (data != "empty"), data == "unreadable"
        copy = one.state.volumes.copy("shop_data", one.ids["w1"])
        users = (replace(copy.users[0], slot=2),) if data == "of another slot" else copy.users
        await one.world.change_spec("shop_db", mode=Replicated(replicas=0))
        await one.advance(10)
        copy = one.state.copies[copy.id]
        history = replace(history_of(copy), id="other", parent_id="", branched_at=0.0)
        origin = Origin.EMPTY if data == "begun empty" else Origin.RESTORE
        history = replace(history, origin=origin, began_at=one.clone.created_at + 1)
        await one.world.store.propose([Update(object=replace(copy, history=history, users=users))])
        await one.end()
        await one.advance(60)
        assert bool(one.copied()) == (data != "claimed")
        assert ("is kept" in render_clone(one.state, one.clone)["Kept"]) == (data != "claimed")


async def test_a_volume_that_another_stack_mounts_is_kept():
    async with shop() as one:
        await one.copy()
        await one.made.create("report", f"{one.clone.name}_data", mode=0)
        await one.end()
        assert one.copied() == {"w1": {"data": A["data"]}}
        assert "is mounted by service report" in (
            kept := render_clone(one.state, one.clone)["Kept"]
        )
        [problem] = leftover_problems(one.state, one.clone.updated_at + REMOVAL_SECONDS_MAX)
        assert (problem.reasons[-1], one.clone.error) == (kept, "")


@pytest.mark.parametrize("name", ["shop_data", "other"])
@pytest.mark.parametrize("claims_stack", [False, True])
async def test_a_forged_label_deletes_nothing_outside_the_clones_names(name, claims_stack):
    async with shop() as one:
        before = production(one)
        await one.copy()
        stack = one.clone.name if claims_stack else "shop"
        await one.add_volume("w2", name, stack=stack, clone_id=one.key)
        await one.end()
        assert one.clone.phase is ClonePhase.REMOVED
        assert (production(one), one.on_disk("w2")) == (before, {name: ["new"]})
