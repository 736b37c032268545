"""The recovery of a lost node, with all control loops in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.model.node import Availability, NodeState
from common.model.service import Outcome, Replicated
from common.model.task import TaskState
from common.operation import OperationState
from manager.data.moves import requests as moves
from manager.data.recovery.giving_up import give_up
from manager.data.recovery.plan import (
    Wanted,
    find_lost_node,
    migrations_to_repeat,
    plan,
    recovery_of,
)
from manager.data.recovery.start import start
from manager.data.restores.assignments import restore_assignments
from manager.data.restores.rolled_back_state import rolled_back_objects
from manager.status.problems.survey import Survey
from manager.status.progress.kind import Query
from manager.status.progress.recoveries import recovery_status
from manager.store.changes import Create
from manager.volumes.histories import history_of
from manager.volumes.set_aside import name_after_move
from manager.volumes.warnings import service_warnings
from tests.support.restoring import is_running, swarm

OLD = ["a data 1", "a wal 1"]
NEW = ["a data 1", "b data 1", "a wal 1", "b wal 1"]
MIGRATION = {"swarmd.migration": "true", "swarmd.depends-on": "db:healthy"}


class Site:
    def __init__(self, made):
        self.made, self.state, self.world = made, made.state, made.world
        self.advance, self.ids = made.clock.advance, {}

    async def join(self, *names):
        for name in names:
            self.ids[name] = await self.made.join(name)

    async def back_up(self, **options):
        saved = self.made.back_up(**options)
        volumes = tuple(
            replace(one, history=history_of(self.state.volumes.copy(one.name, one.node_id)))
            for one in saved.record.volumes
        )
        await self.world.store.propose([Create(object=replace(saved.record, volumes=volumes))])
        await self.advance(1)
        return saved

    async def set_state(self, name, state):
        await self.world.change_node(self.ids[name], state=state)
        await self.advance(1)

    async def lose(self, name="w1", *, removes=False):
        await self.set_state(name, NodeState.DOWN)
        if removes:
            await self.world.remove_node(self.ids[name])
            await self.advance(10)

    def plan(self, name="w1", *, to="", free=None, **options):
        target = self.state.find_node(to) if to else None
        wanted = Wanted(node_id=find_lost_node(self.state, name), target=target, **options)
        return plan(self.state, wanted, {self.ids[key]: size for key, size in (free or {}).items()})

    async def start(self, name="w1", **options):
        keys, now = ("key of {}".format, {}), self.made.clock.now()
        changes = start(self.state, self.plan(name, **options), keys, now, self.made.new_id)
        await self.world.store.propose(changes)

    async def finish(self, name="w1"):
        """The error of the recovery."""
        for _ in range(200):
            key = recovery_of(self.state, self.ids[name]).id
            status = recovery_status(self.state, Query(key, 0.0), self.made.clock.now())
            if status.has_ended:
                return "" if status.state is OperationState.SUCCEEDED else status.reason
            await self.advance(1)
        raise AssertionError(f"it does not end: {status}")

    async def recover(self, name="w1", **options):
        await self.start(name, **options)
        return await self.finish(name)

    def rows(self, service="db"):
        """What the tasks on nodes that are up see."""
        running = self.made.running(service).items()
        up = {
            self.made.host(key)
            for key, one in self.state.nodes.items()
            if one.status.state is NodeState.READY
        }
        return {key: rows for key, rows in running if key.partition("@")[2] in up}

    def problems(self):
        survey = Survey(self.state, {}, self.made.clock.now(), has_quorum=True)
        list(survey.steps())
        return {
            one.kind: one
            for one in survey.problems()
            if one.kind.startswith(("volume", "migration"))
        }

    def runs(self):
        return [run.outcome for run in self.state.services["migrate"].job_status.runs]

    async def migrate(self, labels=MIGRATION):
        await self.made.create("migrate", image="exit:1", labels=labels)


@asynccontextmanager
async def site(**service):
    """A database with the row "a" on w1, and an empty node w2."""
    async with swarm() as made:
        found = Site(made)
        await found.join("w1")
        await made.create("db", "data", "wal", **service)
        await found.join("w2")
        await made.write("a")
        yield found


async def test_the_service_gets_the_backup_and_the_later_migration():
    async with site() as one:
        saved = await one.back_up()
        await one.migrate()
        await one.made.write("b")
        await one.advance(120)
        await one.lose()
        lost = one.problems()["volume-lost"]
        assert lost.command == f"swarmctl node recover {one.ids['w1']}"
        assert f"backup {saved.record.id[:12]} (data as of 2 minutes ago)" in lost.reasons[0]
        assert migrations_to_repeat(one.state, one.plan().groups) == ["migrate"]
        assert await one.recover() == ""
        assert (one.rows(), one.runs(), one.problems()) == (
            {"1@w2": OLD},
            [Outcome.SUCCEEDED] * 2,
            {},
        )
        assert not one.plan().groups


@pytest.mark.parametrize("seconds", [1, 7, 30])
async def test_a_host_that_returns_keeps_its_copy_and_starts_nothing(seconds):
    async with site() as one:
        await one.back_up()
        await one.made.write("b")
        await one.lose()
        await one.start()
        await one.advance(seconds)
        await one.world.lead()
        await one.set_state("w1", NodeState.READY)
        assert "1@w1" not in one.rows()
        assert (await one.finish(), one.rows()) == ("", {"1@w2": OLD})
        assert one.world.disks.of(one.ids["w1"])["data"].rows == NEW[:2]
        assert "swarmctl volume forget" in one.problems()["volume-last-copy"].reasons[0]


async def test_it_works_after_an_empty_start_and_repeats_no_migration_that_the_backup_has():
    async with site() as one:
        await one.migrate()
        await one.back_up()
        await one.lose(removes=True)
        await one.made.write("empty")
        later = await one.back_up()
        assert [(kind, each.severity) for kind, each in one.problems().items()] == [
            ("volume-abandoned", "critical")
        ]
        assert (
            "lacks the data that it had on node w1"
            in service_warnings(one.state, one.state.services["db"])[0]
        )
        with pytest.raises(ConflictError, match="does not have volumes data and wal of that node"):
            one.plan(backup=later.record)
        assert migrations_to_repeat(one.state, one.plan().groups) == []
        await one.start()
        await one.advance(1)
        kept = [each.keeps_as for each in restore_assignments(one.state, one.ids["w2"])]
        assert [name.partition("-replaced-")[0] for name in sorted(kept)] == ["data", "wal"]
        assert (await one.finish(), one.rows(), len(one.runs())) == ("", {"1@w2": OLD}, 1)


async def test_a_second_loss_before_the_next_backup_uses_the_same_one():
    async with site() as one:
        await one.back_up()
        await one.migrate()
        await one.lose()
        await one.recover()
        await one.join("w3")
        await one.lose("w2")
        assert (await one.recover("w2"), one.rows(), len(one.runs())) == ("", {"1@w3": OLD}, 3)


@pytest.mark.parametrize(
    ("availability", "host"), [(Availability.ACTIVE, "w1"), (Availability.DRAIN, "w3")]
)
async def test_the_source_of_a_move_is_used_if_it_is_newer(availability, host):
    async with site() as one:
        await one.back_up()
        await one.made.write("b")
        await one.world.change_node(one.ids["w1"], availability=Availability.DRAIN)
        await one.advance(30)
        await one.made.write("c")
        await one.join("w3")
        await one.world.change_node(one.ids["w1"], availability=availability)
        await one.lose("w2")
        assert (await one.recover("w2"), one.rows()) == ("", {f"1@{host}": NEW})


async def test_volumes_that_are_used_together_come_from_one_backup():
    async with site() as one:
        await one.back_up()
        await one.made.write("b")
        partial = await one.back_up(failed=["wal"])
        await one.lose()
        with pytest.raises(ConflictError, match="does not have volume wal"):
            one.plan(backup=partial.record)
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_volume_without_a_source_must_be_given_up_by_name():
    async with site() as one:
        await one.back_up(omitted=["wal"])
        with pytest.raises(ConflictError, match="w1 is ready, not down"):
            one.plan()
        await one.lose()
        with pytest.raises(ConflictError, match="--empty data --empty wal"):
            one.plan(empty=["data"])
        assert "volume data has a backup" in one.plan(empty=["data", "wal"]).warnings[0]
        assert (await one.recover(empty=["wal"]), one.rows()) == ("", {"1@w2": OLD[:1]})


async def test_the_target_has_room_and_satisfies_the_constraints():
    async with site(on="node.hostname!=w2") as one:
        await one.back_up()
        await one.lose()
        with pytest.raises(ConflictError, match="--constraint-rm"):
            one.plan()
        await one.join("w3", "w4")
        with pytest.raises(ConflictError, match="needs 200B of disk space, and has 150B"):
            one.plan(to="w3", free={"w3": 150})
        assert (await one.recover(free={"w3": 150, "w4": 900}), one.rows()) == ("", {"1@w4": OLD})


async def test_a_failed_download_starts_nothing_empty_and_can_be_repeated():
    async with site() as one:
        await one.back_up()
        await one.lose()
        one.made.agents.errors["wal"] = "the repository is unreachable"
        assert "the repository is unreachable" in await one.recover()
        await one.advance(30)
        assert one.rows() == {}
        assert "the last recovery failed" in one.problems()["volume-lost"].reasons[0]
        one.made.agents.errors.clear()
        await one.start()
        with pytest.raises(ConflictError, match="is being recovered"):
            moves.use(one.state, "data", one.state.find_node("w2"), 0.0, may_be_empty=True)
        assert (await one.finish(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_service_that_does_not_start_fails_it():
    async with site() as one:
        await one.back_up()
        await one.lose()
        template = one.state.services["db"].spec.task_template
        crashing = replace(template.container_spec, image="crash:1")
        await one.world.change_spec(
            "db",
            mode=Replicated(replicas=0),
            task_template=replace(template, container_spec=crashing),
        )
        await one.advance(5)
        await one.world.change_spec("db", mode=Replicated(replicas=1))
        assert "service db is not running" in await one.recover()


async def test_a_service_that_is_replaced_while_its_node_is_down_gets_its_data_back():
    async with site(labels={"swarmd.disconnect.replace": "true"}) as one:
        await one.back_up()
        await one.lose()
        await one.advance(10)
        assert one.rows() == {"1@w2": []}
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_migration_without_dependencies_waits_for_the_database_of_its_stack():
    stack = {"com.docker.stack.namespace": "shop"}
    async with site(labels=stack, image="starts:8") as one:
        await one.back_up()
        await one.migrate(stack | {"swarmd.migration": "true"})
        await one.lose()
        assert await one.recover() == ""
        _, again = one.state.services["migrate"].job_status.runs
        assert again.started_at >= max(task.running_at for task in one.state.tasks_of_service("db"))


async def test_a_restore_names_the_migration_that_it_undoes_and_the_next_deploy_runs_it():
    async with site() as one:
        saved = await one.back_up()
        await one.migrate()
        started = await one.made.restore(saved, "data", "wal", replaces=True)
        assert "from before the migration migrate" in started.warnings[0]
        await one.advance(30)
        assert (set(one.problems()), len(one.runs())) == ({"migration-undone"}, 1)
        for _ in range(2):
            await one.world.change_spec("migrate")
            await one.advance(10)
            assert (one.problems(), len(one.runs())) == ({}, 2)


async def test_the_copy_of_a_returned_host_has_the_age_of_the_loss_and_is_not_discarded_unawares():
    async with site() as one:
        await one.back_up()
        await one.lose()
        await one.advance(300)
        await one.recover()
        await one.set_state("w1", NodeState.READY)
        assert "data as of 5 minutes ago" in one.problems()["volume-last-copy"].reasons[0]
        old, new = (one.state.volumes.copy("data", one.ids[name]) for name in ("w1", "w2"))
        assert moves.move(one.state, new, one.state.find_node("w1"), "move")
        assert name_after_move(old).startswith("data-replaced-")
        assert "volume forget wal" in give_up(one.state, "data", old.history.id)[1][-1]
        await one.advance(1)
        await one.lose("w2")
        newer, renamed, *_ = one.plan("w2").warnings
        assert ("volume use data w1" in newer, "under another name" in renamed) == (True, True)


async def test_more_volumes_than_one_recovery_takes_need_a_second_one(monkeypatch):
    monkeypatch.setattr("manager.data.recovery.plan.VOLUMES_MAX", 4)
    async with swarm() as made:
        one = Site(made)
        await one.join("w1")
        await made.create("db", "data{{.Task.Slot}}", mode=6)
        await one.join("w2")
        await made.write("a")
        await one.back_up()
        await one.lose()
        assert one.plan().remaining == 2
        await one.start()
        await one.advance(1)
        assert len(restore_assignments(one.state, one.ids["w2"])) == 2
        assert (await one.finish(), await one.recover()) == ("", "")
        assert one.rows() == {f"{slot}@w2": [f"a data{slot} {slot}"] for slot in range(1, 7)}


async def test_a_migration_that_fails_fails_it_and_runs_again_with_the_next_attempt():
    async with site() as one:
        await one.back_up()
        await one.made.create("migrate", image="exit:8", labels=MIGRATION)
        await one.lose()
        await one.start()
        await one.advance(10)
        [task] = filter(is_running, one.state.tasks_of_service("migrate"))
        await one.world.end(task, TaskState.FAILED)
        assert "the migration migrate failed" in await one.finish()
        await one.made.write("b")
        assert (await one.recover(), one.rows(), one.problems()) == ("", {"1@w2": NEW}, {})
        assert one.runs() == [Outcome.SUCCEEDED, Outcome.FAILED, Outcome.SUCCEEDED]


async def test_a_snapshot_does_not_revive_the_download_of_a_recovery():
    async with site() as one:
        await one.back_up()
        await one.lose()
        await one.start()
        [restore] = rolled_back_objects(one.state, None, one.made.clock.now())["restore"]
        assert (restore.is_active, restore.error) == (False, "the swarm was rolled back")
