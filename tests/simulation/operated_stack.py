"""The site of ``tests.support.stack_operator``: simulated hosts on which any task writes to its volumes."""

import asyncio
from dataclasses import dataclass, field

from common.ids import id_source
from common.model.task import Task, TaskState
from common.model.volume import MovePhase
from common.services.disconnect import enforced_lease, expired_grace_seconds, grantor_of
from common.services.service_volumes import volumes_of_task
from manager.cluster.control_loop import run_together
from manager.store.decision import Decision
from tests.simulation.operated_swarm import CUT_OFF, Hosts, OperatedSwarm, operated_swarm
from tests.support.careless_operator import STACK
from tests.support.operator_oracle import Rule
from tests.support.restoring import RestoringAgents
from tests.support.stack_oracle import DATA, FILES, StackOracle
from tests.support.world import steady
from worker.agent.pauses import Contacts, must_pause

S = TaskState


def _written(task):
    return {one.name for one in volumes_of_task(task) if one.writes}


def _is_copy(task):
    return not task.service_name.startswith(f"{STACK}_")


class CopyingAgents(RestoringAgents):
    """They add a row of a copy to each volume that they install."""

    def __init__(self, hosts):
        super().__init__(hosts.world, fetch_seconds=2.0, standbys=hosts.agents.stored)
        self._hosts = hosts

    def reconcile(self, state, key, now, new_id):
        is_silent = key in self._hosts.silent_since
        return Decision() if is_silent else super().reconcile(state, key, now, new_id)

    def _source_rows(self, node_id, source):
        rows = super()._source_rows(node_id, source)
        return None if rows is None else [*rows, -self._hosts.next_row()]


@dataclass
class StackHosts(Hosts):
    running: dict[str, Task] = field(default_factory=dict)
    """By id, as their nodes have last received them."""
    _must_compare: bool = False

    def new_oracle(self):
        return StackOracle(self.world.clock.now)

    async def run(self):
        made, agents = self.world, [CopyingAgents(self)]
        async with asyncio.TaskGroup() as group:
            group.create_task(run_together(agents, made.store, made.clock, id_source(made.rng)))
            await super().run()

    def __call__(self, task, now):
        if task.node_id in self.silent_since:
            return None, None
        seen, again = steady(task, now)
        if seen in (S.READY, S.RUNNING) and any(
            one.is_missing for one in self._mount(task).values()
        ):
            return S.FAILED, None
        if task.id in self.running:
            self.running[task.id] = task
            if seen is not None and seen > S.RUNNING:
                self._write(task)
                self._forget(task)
        elif seen is S.RUNNING and _written(task):
            self._start(task)
        return seen, again

    def _start(self, task):
        for other in self.tasks_on(task.node_id):
            if DATA in _written(task) & _written(other):
                self.oracle.violated(Rule.ONE_WRITER, f"two databases on {task.node_id}")
        self.running[task.id], self._must_compare = task, True
        for name, volume in () if _is_copy(task) else self._mount(task).items():
            self.oracle.started(name, task.node_id, set(volume.rows))
        self._write(task)

    def _mount(self, task):
        mounted = self.world.disks.mount(task, self.world.clock.now())
        return {name: volume for name, volume in mounted if name in _written(task)}

    def _files_for(self, database):
        """Those of an uploads service that it can reach."""
        for task in self.running.values():
            nodes = {task.node_id, database.node_id}
            is_reachable = len(nodes) == 1 or nodes.isdisjoint(self.silent_since)
            if is_reachable and FILES in _written(task) and task.job_iteration is None:
                volume = self._mount(task)[FILES]
                return None if volume.is_missing else volume.rows
        return None

    def _write(self, task):
        for name, volume in self._mount(task).items():
            if volume.is_missing:
                continue
            if _is_copy(task):
                self.oracle.copy_writes(task.service_name, name)
                volume.rows.append(-self.next_row())
                continue
            files = self._files_for(task) if name == DATA else None
            if files and self._must_compare:
                self._must_compare = False
                self.oracle.check_instant(volume.rows, set(files))
            volume.rows.append(row := next(self._rows))
            self.oracle.acknowledged(name, task.node_id, row, files[-1] if files else 0)

    def next_row(self):
        return next(self._rows)

    def _work(self, now):
        for task in list(self.running.values()):
            if self._is_paused(task, now):
                continue
            self._write(task)
            lease = enforced_lease(task)
            grace = expired_grace_seconds(task.spec.container_spec, protected=True)
            if lease and now >= self.silent_since.get(task.node_id, now) + lease + grace:
                self.oracle.note(f"  its lease stops {task.service_name} on {task.node_id}")
                self._forget(task)
                self._unreported[task.id] = CUT_OFF

    def _is_paused(self, task, now):
        silence = now - self.silent_since.get(task.node_id, now)
        contacts = Contacts(leader=silence, grantor=silence, pairing=silence)
        return grantor_of(task) is not None and must_pause(contacts, is_paused=False)

    def tasks_on(self, node):
        return [task for task in self.running.values() if task.node_id == node]

    def _forget(self, task):
        del self.running[task.id]


class OperatedStack(OperatedSwarm):
    def volumes_in_use(self):
        """By services other than jobs."""
        tasks = (task for task in self._hosts.running.values() if task.job_iteration is None)
        return sorted({name for task in tasks if not _is_copy(task) for name in _written(task)})

    def next_row(self):
        return self._hosts.next_row()

    def rows_in_use(self, volume):
        """What the task that writes to a volume has there; None without such a task."""
        tasks = (task for task in self._hosts.running.values() if volume in _written(task))
        return next((set(self._world.disks.of(task.node_id)[volume].rows) for task in tasks), None)

    def names(self):
        """Of everything that the managers and the hosts have."""
        state, disks = self._world.state, self._world.disks
        tables = (state.services, state.networks, state.secrets, state.configs)
        yield from (one.spec.name for table in tables for one in table.values())
        yield from (name for one in state.clones.values() for name in one.stack_names)
        yield from (one.name for one in state.copies.values())
        yield from (task.service_name for task in self._hosts.running.values())
        yield from (name for node in self.workers for name in disks.of(node))

    def change_leader(self):
        self._run(self._world.lead())

    def prune(self, node):
        before = set(self._world.disks.of(node))
        super().prune(node)
        for name in sorted(before - self._world.disks.of(node).keys()):
            if name in self.oracle.ledgers:
                self.oracle.removed(name, node)

    def fail_disk(self, node, error="/volumes: Input/output error"):
        disks = self._world.disks
        disks.errors.pop(node, None)
        if error:
            disks.errors[node] = MovePhase.COPYING, error
        for volume in disks.of(node).values():
            volume.is_missing, volume.failure = bool(error), error
        self._run(self._world.poke_disks(node))

    def bring_back(self, node):
        self.fail_disk(node, error="")
        if node in self._hosts.silent_since:
            super().bring_back(node)


def operated_stack(seed, directory):
    return operated_swarm(seed, directory, StackHosts, OperatedStack)
