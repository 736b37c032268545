"""The tasks whose lease a standby renews: pauses and resumes them, and stops them for a handover."""

import logging
import math
from collections.abc import Callable, Collection, Mapping
from typing import Final

from common.aio.gather import gather_all
from common.errors import SwarmdError
from common.model.copy import changed
from common.model.pair import ENDED_TASKS_MAX, PAUSE_SECONDS, RENEW_SECONDS, Grantor
from common.model.task import Task
from common.services.disconnect import granting_standbys, grantor_of
from common.services.service_volumes import writes_to
from worker.agent.interfaces import Containers
from worker.agent.lease import LOOK_SECONDS, Lease
from worker.agent.pauses import Contacts, must_pause
from worker.agent.task_machine import is_final
from worker.agent.task_runner import TaskRunner

HURRY_SECONDS: Final = 1.5 * RENEW_SECONDS
"""Without a grant or a leader's answer for this long, the next heartbeat is sent at once."""
_log = logging.getLogger(__name__)


class PairedTasks:
    """Implements ``worker.volumes.standbys.pair_source.Writers``."""

    def __init__(
        self,
        runners: Mapping[str, TaskRunner],
        containers: Containers,
        lease: Lease,
        has_assignments: Callable[[], bool],
    ) -> None:
        self._runners, self._containers, self._lease = runners, containers, lease
        self._has_assignments = has_assignments
        self._paired_at: dict[Grantor, float] = {}
        self._hurried_at = -math.inf
        self.now, self.grant, self.swarm_moment = lease.now, lease.grant, lease.swarm_moment

    def must_hurry(self) -> bool:
        """Whether to ask a leader now, because a standby is silent."""
        lease = self._lease
        silence = max(map(lease.grantor_silence, self._paired_at), default=0.0)
        is_due = min(silence, lease.leader_silence()) >= HURRY_SECONDS
        if not is_due or lease.now() < self._hurried_at + RENEW_SECONDS:
            return False
        self._hurried_at = lease.now()
        return True

    def look_seconds(self) -> float:
        """Until the next check of the leases. While all run on fresh grants, nothing is due before ``must_hurry``."""
        leased = (runner for runner in self._runners.values() if runner.is_leased)
        grantors = (None if runner.is_suspended else grantor_of(runner.task) for runner in leased)
        silences = (self._lease.grantor_silence(key) if key else math.inf for key in grantors)
        return min(RENEW_SECONDS, max(LOOK_SECONDS, HURRY_SECONDS - max(silences, default=0.0)))

    async def pause(self, is_restarting: Callable[[], bool]) -> list[TaskRunner]:
        """Pauses the tasks without contact, and returns those that may resume once the supervisor has their limits."""
        leased = [runner for runner in self._runners.values() if runner.is_leased]
        grantors = filter(None, (grantor_of(runner.task) for runner in leased))
        self._paired_at = {key: self._paired_at.get(key, self.now()) for key in grantors}
        running = (
            runner for runner in leased if grantor_of(runner.task) and not runner.is_suspended
        )
        # A swarmd that is about to exit could not resume them. The lease still holds.
        if (due := list(filter(self._must_pause, running))) and not is_restarting():
            await gather_all([self._change(runner, suspend=True) for runner in due])
        return [runner for runner in leased if runner.is_suspended and not self._must_pause(runner)]

    async def resume(self, runners: Collection[TaskRunner]) -> None:
        """Resumes the result of ``pause``."""
        for runner in runners:
            if not self._must_pause(runner):
                await self._change(runner, suspend=False)

    def _must_pause(self, runner: TaskRunner) -> bool:
        task, lease = runner.task, self._lease
        if task is None or task.lease is None or is_final(task.status):
            return runner.is_suspended  # it is killed as it is: another copy may have taken over
        grantor = task.lease.grantor
        contacts = Contacts(
            leader=lease.leader_silence(),
            grantor=lease.grantor_silence(grantor) if grantor else math.inf,
            pairing=self.now() - self._paired_at.get(grantor, self.now()) if grantor else 0.0,
            has_assignments=self._has_assignments(),
        )
        return must_pause(contacts, is_paused=runner.is_suspended)

    async def _change(self, runner: TaskRunner, *, suspend: bool) -> None:
        """A failure is retried. Meanwhile the lease ends as it would without a pause."""
        if (container := runner.container()) is None or not container.has_process:
            return
        try:
            await (self._containers.suspend if suspend else self._containers.release)(container.id)
        except (SwarmdError, OSError) as error:
            _log.warning("cannot pause or resume task %s: %s", runner.task_id, error)
            return
        if suspend:
            _log.warning("paused task %s: neither a leader nor its standby answers", runner.task_id)
        else:
            _log.info("resumed task %s", runner.task_id)

    def hand_over(self, standby_id: str, *, may_stop: bool = True) -> bool:
        """Stops the tasks that need this standby's grants. Returns whether none is left, and then gives those up."""
        live = list(filter(_is_live, self._writers(standby_id, ())))
        has_leader = self._lease.leader_silence() < 2 * PAUSE_SECONDS
        if may_stop and not has_leader:
            for runner in live:
                runner.cut_off()
        if live or self._has_unknown_tasks():
            return False
        self._lease.give_up_grants(standby_id)
        return True

    def ended(self, standby_id: str, volumes: Collection[str]) -> tuple[str, ...]:
        """The ids of the tasks that have written to the volumes; none while one of them can."""
        writers = self._writers(standby_id, volumes)
        if any(map(_is_live, writers)) or self._has_unknown_tasks():
            return ()
        return tuple(runner.task_id for runner in writers[-ENDED_TASKS_MAX:])

    def _writers(self, standby_id: str, volumes: Collection[str]) -> list[TaskRunner]:
        def writes(task: Task) -> bool:
            return standby_id in granting_standbys(task) or writes_to(task, volumes)

        return [
            runner
            for runner in self._runners.values()
            if runner.task and writes(changed(runner.task, status=runner.reported_status))
        ]

    def _has_unknown_tasks(self) -> bool:
        """As after the loss of the agent's state file."""
        keys = (item.config.task_id for item in self._containers.all() if item.has_process)
        runners = map(self._runners.get, filter(None, keys))
        return any(runner is None or runner.task is None for runner in runners)


def _is_live(runner: TaskRunner) -> bool:
    container = runner.container()
    return not is_final(runner.status) or (container is not None and container.has_process)
