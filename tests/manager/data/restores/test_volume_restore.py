"""Restores of single volumes in a running swarm."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.model.node import NodeState, Role
from common.model.policies import RestartCondition, RestartPolicy
from common.model.restore import RestoreProgress, RestoreStage
from common.model.service import Global, Outcome, ReplicatedJob
from common.services.jobs import last_run
from manager.data.moves import requests as moves
from manager.data.restores import requests, transitions
from manager.data.restores.assignments import restore_assignments
from manager.dispatcher.progress_reports import restore_updates
from manager.store.changes import Delete
from tests.support.restoring import Saved, Swarm, swarm

OLD = ["a data 1", "a wal 1"]
NEW = ["a data 1", "b data 1", "a wal 1", "b wal 1"]


@asynccontextmanager
async def database() -> AsyncIterator[tuple[Swarm, Saved]]:
    """The row "a" is in the backup; "b" is not. The service is never restarted after a failure."""
    async with swarm() as made:
        await made.join("w1")
        never = RestartPolicy(condition=RestartCondition.NONE)
        await made.create("db", "data", "wal", restart_policy=never)
        await made.join("m1", Role.MANAGER)
        await made.write("a")
        saved = made.back_up()
        await made.write("b")
        yield made, saved


def task_ids(made: Swarm) -> set[str]:
    return set(made.state.tasks)


async def test_a_volume_gets_a_new_name_and_nothing_is_stopped() -> None:
    async with database() as (made, saved):
        tasks, started = task_ids(made), await made.restore(saved, "data")
        await made.clock.advance(10)
        [volume] = made.state.restore.volumes_of(started.restore_id)
        assert re.fullmatch(r"data-\d{8}-\d{6}", volume.name)
        assert made.world.disks.of(volume.node_id)[volume.name].rows == ["a data 1"]
        assert (made.host(volume.node_id), task_ids(made)) == ("w1", tasks)
        restore = made.state.restores[started.restore_id]
        assert (restore.is_active, restore.error, restore.environment) == (False, "", {})
        for _ in range(2):
            later = made.clock.now() + transitions.KEPT_SECONDS
            await made.world.store.propose(transitions.advance(made.state, restore, later).changes)
        assert not made.state.restores
        assert not made.state.volume_restores


async def test_a_service_on_the_new_name_waits_for_the_data() -> None:
    async with database() as (made, saved):
        made.agents.fetch_seconds = 20
        await made.restore(saved, "data", new_name="monday")
        await made.create("reader", "monday")
        assert made.reasons("reader") == {"volume monday is being restored on node w1"}
        await made.clock.advance(20)
        assert made.running("reader") == {"1@w1": ["a data 1"]}


async def test_replace_stops_the_users_only_once_all_volumes_are_staged() -> None:
    async with database() as (made, saved):
        await made.create("agent", "data:ro", mode=Global(), on="node.hostname==w1")
        started = await made.restore(saved, "data", "wal", replaces=True)
        assert (
            started.warnings,
            (await made.restore(saved, "data", "wal", replaces=True)).changes,
        ) == ([], [])
        await made.clock.advance(4)
        assert made.running("db") == {"1@w1": NEW}
        await made.clock.advance(20)
        assert made.running("db") == {"1@w1": OLD}
        assert made.running("agent") == {"0@w1": ["a data 1"]}


async def test_replacing_one_of_two_volumes_is_warned_about() -> None:
    async with database() as (made, saved):
        started = await made.restore(saved, "data", replaces=True)
        assert started.warnings == [
            "volume data is used together with wal, which will not be restored"
        ]


@pytest.mark.parametrize("fault", ["download", "install", "cancel", "move"])
async def test_after_a_failure_the_service_runs_on_its_own_data(fault: str) -> None:
    async with database() as (made, saved):
        state, store = made.state, made.world.store
        made.agents.errors = {"wal": "the repository is damaged"} if fault == "download" else {}
        made.agents.install_errors = dict.fromkeys(
            ("data", "wal") if fault == "install" else (), "full"
        )
        key = (await made.restore(saved, "data", "wal", replaces=True)).restore_id
        await made.clock.advance(1)
        if fault == "cancel":
            await store.propose(requests.cancel(state, state.restores[key], made.clock.now()))
        if fault == "move":
            source = moves.source_of_move(state, "data", None)
            await store.propose(moves.move(state, source, state.find_node("m1"), "move"))
        await made.clock.advance(60)
        assert list(made.running("db").values()) == [NEW]
        assert state.restores[key].error
        assert not any(one.may_be_installed for one in state.volume_restores.values())


async def test_the_service_never_runs_on_half_of_a_restore() -> None:
    async with database() as (made, saved):
        made.agents.install_errors["wal"] = "input/output error"
        await made.restore(saved, "data", "wal", replaces=True)
        await made.clock.advance(600)
        assert made.running("db") == {}
        made.agents.install_errors.clear()
        await made.clock.advance(600)
        assert made.running("db") == {"1@w1": OLD}


async def test_a_running_job_is_not_interrupted() -> None:
    async with database() as (made, saved):
        await made.create("job", "data", mode=ReplicatedJob(), image="exit:100")
        await made.restore(saved, "data", "wal", replaces=True)
        await made.clock.advance(60)
        assert made.running("db") == {"1@w1": NEW}
        await made.clock.advance(60)
        assert made.running("db") == {"1@w1": OLD}
        assert last_run(made.state.services["job"]).outcome is Outcome.SUCCEEDED


async def test_a_volume_of_a_node_that_is_down_can_be_restored_on_another() -> None:
    async with database() as (made, saved):
        await made.world.change_node(made.state.find_node("w1").id, state=NodeState.DOWN)
        with pytest.raises(ConflictError, match="node w1 is down"):
            await made.restore(saved, "data", replaces=True)
        started = await made.restore(saved, "data", replaces=True, node=made.state.find_node("m1"))
        assert "`swarmctl volume use data m1`" in started.warnings[0]


@pytest.mark.parametrize(
    ("volumes", "fields", "kind", "text"),
    [
        (["data"], {"new_name": "wal"}, ConflictError, "volume wal already exists on w1"),
        (["data"], {"new_name": "../etc"}, InvalidInputError, "invalid volume name"),
        (["data", "wal"], {"new_name": "both"}, InvalidInputError, "one volume only"),
        (["data", "data"], {}, InvalidInputError, "same name on the same node"),
        (["other"], {}, NotFoundError, "has no volume other"),
        (["data@m1"], {}, NotFoundError, "has no volume data@m1"),
        ([], {}, InvalidInputError, "between 1 and 64"),
    ],
)
async def test_a_bad_request_changes_nothing(volumes, fields, kind, text) -> None:
    async with database() as (made, saved):
        with pytest.raises(kind, match=text):
            await made.restore(saved, *volumes, **fields)


async def test_only_the_target_gets_the_key_and_may_report() -> None:
    async with database() as (made, saved):
        labels = {"com.docker.stack.namespace": "shop", "team": "a"}
        volumes = tuple(replace(one, labels=labels) for one in saved.manifest.volumes)
        saved.manifest = replace(saved.manifest, volumes=volumes)
        await made.restore(saved, "data", new_name="monday")
        await made.clock.advance(1)
        target, other = (made.state.find_node(name).id for name in ("w1", "m1"))
        [assigned] = restore_assignments(made.state, target)
        assert assigned.source.labels == {"team": "a"}
        assert assigned.source.key not in repr(assigned)
        assert not restore_assignments(made.state, other)
        installed = RestoreProgress(stage=RestoreStage.INSTALLED)
        assert not restore_updates(made.state, other, {assigned.id: installed})
        assert not restore_updates(made.state, target, {f"{assigned.id}0": installed})


async def test_a_node_does_not_get_a_backup_by_reporting_the_name_of_its_volume() -> None:
    async with database() as (made, saved):
        original, other = saved.record.volumes[0].node_id, await made.join("w2")
        await made.world.store.propose(
            [Delete(table="service", id=made.state.service_named("db").id)]
        )
        await made.clock.advance(10)
        made.world.disks.of(other)["data"] = made.world.disks.of(original).pop("data")
        for node_id in (original, other):
            await made.world.poke_disks(node_id)
        await made.clock.advance(10)

        with pytest.raises(InvalidInputError, match="saved on w1, but only w2 has it now"):
            await made.restore(saved, "data", replaces=True)
        started = await made.restore(saved, "data", new_name="monday")
        assert [one.node_id for one in made.state.restore.volumes_of(started.restore_id)] == [
            original
        ]
