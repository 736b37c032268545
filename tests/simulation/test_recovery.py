"""Hosts are lost and recovered in virtual time, from a seed, amid backups, prunes, moves, renames and rollbacks.

A volume never has two writers. After a recovery it has every row that was acknowledged before the time in the plan, and
the schema of the running release. The last copy of a history is never deleted unasked. Every recovery ends.
"""

import asyncio
import random
from dataclasses import replace

import pytest

from common.errors import SwarmdError
from common.ids import id_source
from common.labels.table import MIGRATION
from common.model.backup import Retention
from common.model.container_spec import ContainerSpec
from common.model.node import Availability, NodeState
from common.model.recovery import Recovery
from common.model.service import Replicated, ReplicatedJob, ServiceSpec
from common.model.stack import STACK_LABEL
from common.model.task import TaskSpec, TaskState
from manager.cluster.control_loop import run_together
from manager.data.backups import retention
from manager.data.backups.catalog import later_backups
from manager.data.backups.records import LATEST
from manager.data.moves import requests
from manager.data.recovery.giving_up import give_up
from manager.data.recovery.plan import Wanted, plan
from manager.data.recovery.start import start
from manager.store.changes import Create, Delete
from manager.store.snapshot import unpack_snapshot
from manager.volumes.claims import has_disappeared, is_missing
from manager.volumes.inventory import Inventory
from manager.volumes.losses import Loss, loss_of
from manager.volumes.upkeep import STALE_SECONDS
from tests.simulation.data_model import DataModel
from tests.simulation.test_seeds import seeds
from tests.stories.volume_commands import mount_of
from tests.support.fake_backups import SPEC, install_restic, with_backups
from tests.support.restoring import RestoringAgents
from tests.support.world import world

ACTIONS = 25
NODES = ("n1", "n2", "n3", "n4", "n5")
VOLUMES = ("data", "wal", "files-a", "files-b")
SHOP = {STACK_LABEL: "shop"}
BACKUPS = replace(SPEC, schedule="* * * * *", retention=Retention(last=1))
END_SECONDS_MAX = 3600


def server(*volumes: str) -> TaskSpec:
    return TaskSpec(
        container_spec=ContainerSpec(image="slow:2", mounts=tuple(map(mount_of, volumes)))
    )


def migration(number: int) -> TaskSpec:
    return TaskSpec(container_spec=ContainerSpec(image="exit:1", args=(f"schema-{number:03}",)))


class Operator:
    """Draws what happens next and does it. It looks at the swarm's state only as a user would."""

    def __init__(self, model: DataModel, rng: random.Random) -> None:
        self._model, self._world, self._state = model, model.world, model.world.state
        self._rng, self._new_id, self._note = rng, id_source(rng), model.note
        self._removed: set[str] = set()
        self._snapshot: list[bytes] = []
        self._count = 0

    async def deploy(self) -> None:
        await self._create_database()
        await self._world.create(
            "web",
            ServiceSpec(name="web", mode=Replicated(replicas=1), task_template=server("files-a")),
        )
        await self.wait(3)
        labels = {**SHOP, MIGRATION.name: "true"}
        mode = ReplicatedJob(max_concurrent=1, total_completions=1)
        await self._world.create(
            "migrate",
            ServiceSpec(name="migrate", labels=labels, mode=mode, task_template=migration(0)),
        )
        await self.wait(self._rng.choice((5, 40, 40)))
        await self.snapshot()

    async def act(self) -> None:
        actions = [
            *(self.move, self.move, self.drain, self.prune, self.prune, self.forget, self.leader),
            *(self.rename, self.migrate, self.migrate, self.change_volume, self.roll_back),
            *(self.snapshot, self.roll_back_state, self.lose, self.lose, self.skip_a_week),
        ]
        if self._model.off - self._removed:
            actions += (self.bring_back, self.bring_back, self.remove)
        if self._lost():
            actions += [self.recover] * 10
        if self._recovering():
            actions += (self.lose_target, self.bring_back, self.leader)
        if self._undecided():
            actions += [self.choose_copy] * 10
        await self._attempt(self._rng.choice(actions))
        await self.wait(self._rng.choice((0.1, 0.3, 1.0, 3.0, 8.0, 30.0)))

    async def _attempt(self, action) -> None:
        try:
            await action()
        except SwarmdError as error:
            self._note(f"{action.__name__} is refused: {error}")

    async def wait(self, seconds: float) -> None:
        self._model.check_copies()
        await self._world.clock.advance(seconds)
        self._model.write_everywhere()
        self._model.check_copies()
        assert not self._model.faults, self._model.faults[0]

    async def finish(self) -> None:
        """Recoveries end without help. Then the commands of the manual bring every service back."""
        await self._await_recoveries()
        for name in self._up():
            await self._world.change_node(name, availability=Availability.ACTIVE)
        for attempt in range(12):
            await self.wait(10 + 5 * attempt)
            if len(self._model.containers) == 2:
                return
            if attempt >= 6:  # the remaining nodes may all have stale copies
                await self.join()
            await self._attempt(self.choose_copy)
            await self._attempt(self.recover)
            await self._await_recoveries()
        reasons = {task.status.err for task in self._state.tasks.values()}
        raise AssertionError(f"a service stays down: {reasons}")

    async def _await_recoveries(self) -> None:
        deadline = self._world.clock.now() + END_SECONDS_MAX
        while self._recovering():
            assert self._world.clock.now() < deadline, "a recovery does not end"
            await self.wait(15)

    # ------------------------------------------------------------------------------ services

    async def _create_database(self) -> None:
        self._count += 1
        name, task = f"db{self._count}", server("data", "wal")
        await self._world.create(
            name,
            ServiceSpec(name=name, labels=SHOP, mode=Replicated(replicas=1), task_template=task),
        )

    async def rename(self) -> None:
        self._note("rename")
        old = next(key for key in self._state.services if key.startswith("db"))
        await self._world.store.propose([Delete(table="service", id=old)])
        await self._create_database()

    async def migrate(self) -> None:
        if self._model.writers("data"):
            self._count += 1
            self._note(f"migrate to {self._count}")
            await self._world.change_spec("migrate", task_template=migration(self._count))

    async def change_volume(self) -> None:
        name = self._rng.choice(VOLUMES[2:])
        self._note(f"web mounts {name}")
        await self._world.change_spec("web", task_template=server(name))

    async def roll_back(self) -> None:
        self._note("roll back web")
        await self._world.act("web", "rollback")

    # ------------------------------------------------------------------------------- volumes

    async def move(self) -> None:
        name, target = self._rng.choice(VOLUMES[:3]), self._rng.choice(self._up())
        copy = requests.source_of_move(self._state, name, None)
        changes = requests.move(self._state, copy, self._state.nodes[target], self._new_id())
        self._note(f"move {name} from {copy.node_id} to {target}")
        await self._world.store.propose(changes)

    async def prune(self) -> None:
        """Asks only for the removal of a volume that neither ``web`` nor its rollback mounts."""
        self._note("prune")
        model, disks, web = self._model, self._world.disks, self._state.services["web"]
        specs = filter(None, (web.spec, web.previous_spec))
        unused = set(VOLUMES[2:]) - {
            one.task_template.container_spec.mounts[0].source for one in specs
        }
        for node_id in self._up():
            assigned = disks.assigned[node_id]
            for name, volume in list(disks.of(node_id).items()):
                is_used = any(task.node_id == node_id for task in model.writers(name))
                if is_used or assigned.get(name) or assigned.move_of(name) or volume.move_id:
                    continue
                self._note(f"  {name} is pruned on {node_id}")
                if name in unused:
                    model.pruned.update(volume.rows)
                    model.accepted[name].append([])
                disks.remove(node_id, name)
                await self._world.poke_disks(node_id)

    async def forget(self) -> None:
        name = self._rng.choice(VOLUMES[:3])
        if histories := list(Inventory(self._state).of(name).histories):
            key = self._rng.choice(histories)
            changes, _ = give_up(self._state, name, key)
            self._note(f"forget {name} {key}")
            self._model.given_up.add(key)
            await self._world.store.propose(changes)

    async def choose_copy(self) -> None:
        model = self._model
        for name in self._undecided()[:1]:
            nodes = [
                one.node_id
                for one in self._state.volumes.named(name)
                if one.node_id in self._state.nodes and not has_disappeared(one)
            ]
            if not nodes:
                await self._start_without(name)
                return
            best = max(
                nodes,
                key=lambda key: (
                    model.rows(key, name) == model.acknowledged[name],
                    key not in model.off,
                ),
            )
            now = self._world.clock.now()
            changes, _ = requests.use(
                self._state, name, self._state.nodes[best], now, may_be_empty=False
            )
            self._note(f"use {name} on {best}")
            for change in changes:
                model.accepted[change.object.name].append(model.rows(best, change.object.name))
            await self._world.store.propose(changes)

    async def _start_without(self, name: str) -> None:
        self._note(f"volume rm {name}")
        self._model.accepted[name].append([])
        copies = list(filter(has_disappeared, self._state.volumes.named(name)))
        await self._world.store.propose([Delete(table="volume", id=one.id) for one in copies])

    async def skip_a_week(self) -> None:
        """The sources of moves expire."""
        if not self._recovering() and self._rng.random() < 0.5:
            self._note("a week passes")
            self._world.clock.skip(STALE_SECONDS)

    # ------------------------------------------------------------------------------ managers

    async def leader(self) -> None:
        self._note("the leader changes")
        await self._world.lead()

    async def snapshot(self) -> None:
        self._note("snapshot")
        self._snapshot = list(self._world.store.snapshot())

    async def roll_back_state(self) -> None:
        model, has_log = self._model, self._rng.random() < 0.5
        self._note(f"roll back the state {'with' if has_log else 'without'} its log")
        await self._world.roll_back(unpack_snapshot(self._snapshot).state, has_log=has_log)
        if not has_log:
            model.note_lost_log()
        for copy in () if has_log else self._state.copies.values():
            # Only the host with the current data is sure to remember what the log has lost.
            current = model.acknowledged[copy.name]
            if copy.users and all(model.rows(key, copy.name) != current for key in self._up()):
                others = filter(None, (model.rows(key, copy.name) for key in NODES))
                model.accepted[copy.name] += (model.rows(copy.node_id, copy.name), *others)
        for name in self._rng.sample(self._up(), len(self._up())):
            await self._world.change_node(name, state=NodeState.READY)
            await self.wait(self._rng.choice((0.1, 0.5)))
        for name in sorted(model.off.intersection(self._state.nodes)):
            await self._world.change_node(name, state=NodeState.DOWN)

    # --------------------------------------------------------------------------------- hosts

    async def drain(self) -> None:
        drained = self._rng.choice((self._with_data(), ""))
        self._note(f"drain {drained or 'no node'}")
        for name in self._up():
            availability = Availability.DRAIN if name == drained else Availability.ACTIVE
            if availability is not self._state.nodes[name].spec.availability:
                await self._world.change_node(name, availability=availability)

    async def lose(self, name: str = "") -> None:
        name = name or self._with_data()
        if len(self._up()) > 2 and name in self._up():
            self._note(f"{name} is lost")
            self._model.switch_off(name)
            await self._world.change_node(name, state=NodeState.DOWN)

    async def lose_target(self) -> None:
        await self.lose(self._rng.choice(self._recovering()[0].groups).target_id)

    async def bring_back(self) -> None:
        if names := sorted(self._model.off - self._removed):
            name = self._rng.choice(names)
            self._note(f"{name} returns")
            self._model.off.remove(name)
            await self._world.change_node(name, state=NodeState.READY)

    async def remove(self) -> None:
        model = self._model
        name = self._rng.choice(sorted(model.off - self._removed))
        self._note(f"node rm {name}")
        self._removed.add(name)
        for copy in self._state.volumes.on_node(name):
            if not copy.stale:
                model.accepted[copy.name].append([])
        await self._world.remove_node(name)

    async def join(self) -> None:
        self._count += 1
        await self._world.add_node(f"m{self._count}")
        await install_restic(self._world)

    async def recover(self) -> None:
        if not (lost := self._lost()):
            return
        state, storage, node_id = self._state, self._model.backups.storage, self._rng.choice(lost)
        await self._find_later_backups()
        empty = [loss.copy.name for loss in self._losses(node_id) if not loss.sources]
        target = state.nodes[self._rng.choice(self._up())] if self._rng.random() < 0.3 else None
        planned = plan(state, Wanted(node_id=node_id, target=target, empty=empty), {})
        if not planned.groups:
            return
        for group in planned.groups:
            sources = [
                f"{one.name} from {one.source} at {one.data_at:.1f}" for one in group.volumes
            ]
            self._note(f"recover {node_id} to {group.target_id}: {', '.join(sources)}")
        changes = start(state, planned, (storage.key, {}), self._world.clock.now(), self._new_id)
        self._model.expect(changes[0].object)
        await self._world.store.propose(changes)

    async def _find_later_backups(self) -> None:
        """As the API does after a rollback."""
        state, storage = self._state, self._model.backups.storage

        async def find() -> None:
            async for found in later_backups(state, LATEST, storage.open):
                await self._world.store.propose([Create(object=found)])

        if state.cluster().rolled_back_at:
            lookup = asyncio.create_task(find())
            while not lookup.done():
                await self.wait(0.5)
            await lookup

    def _up(self) -> list[str]:
        return [name for name in self._state.nodes if name not in self._model.off]

    def _with_data(self) -> str:
        tasks = (*self._model.containers.values(), *self._model.writers("data"))
        return self._rng.choice([*(task.node_id for task in tasks), self._rng.choice(self._up())])

    def _losses(self, node_id: str) -> list[Loss]:
        state, inventory = self._state, Inventory(self._state)
        return [
            loss
            for copy in state.volumes.on_node(node_id)
            if (loss := loss_of(state, inventory, copy))
        ]

    def _lost(self) -> list[str]:
        """The nodes to recover, or to try again."""
        busy = {one.node_id for one in self._recovering()}
        failed = {one.node_id for one in self._state.recoveries.values() if one.error}
        return [
            name for name in sorted(self._model.off - busy) if name in failed or self._losses(name)
        ]

    def _recovering(self) -> list[Recovery]:
        return [one for one in self._state.recoveries.values() if one.is_active]

    def _undecided(self) -> list[str]:
        """The volumes for which the swarm asks the user to choose a copy."""
        tasks = self._state.tasks.values()
        reasons = " ".join(one.status.err for one in tasks if one.status.state is TaskState.PENDING)
        missing = {one.name for one in self._state.copies.values() if one.users and is_missing(one)}
        return [name for name in VOLUMES if name in missing or f"volume use {name} " in reasons]


async def run(seed: int) -> tuple[str, list[str]]:
    """The first violation, if any, and the log."""
    model, rng = DataModel(), random.Random(f"operator {seed}")
    async with world(seed=seed, nodes=NODES, behaviour=model) as made:
        model.world, made.disks.copy_seconds, made.disks.creates_volumes = made, 2.0, False
        await made.upgrade()
        async with with_backups(made, BACKUPS) as model.backups, asyncio.TaskGroup() as group:
            agents = RestoringAgents(made, model.snapshots, fetch_seconds=3.0)
            restoring = run_together([agents], made.store, made.clock, id_source(rng))
            tasks = group.create_task(restoring), group.create_task(model.watch())
            operator = Operator(model, rng)
            try:
                await operator.deploy()
                for _ in range(ACTIONS):
                    await operator.act()
                await operator.finish()
            except AssertionError as error:
                return str(error), model.log
            finally:
                for task in tasks:
                    task.cancel()
    return "", model.log


@pytest.mark.parametrize("seed", seeds("SWARMD_RECOVERY_SEEDS"))
async def test_data_outlasts_lost_hosts(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    violation, log = await run(seed)
    assert not violation, "\n".join([*log, violation])
    assert not [record for record in caplog.records if record.exc_info], "a loop has failed"


@pytest.mark.exhaustive
async def test_the_model_notices_a_retention_that_ignores_histories(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(retention, "last_copies", lambda _state: set())
    for seed in range(10):
        if (await run(seed))[0].startswith("last backup deleted"):
            return
    pytest.fail("no seed notices it")
