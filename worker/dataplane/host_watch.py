"""Keeps the node's report about its host current: the self-test, lasting data path failures, and blocked ports."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Never

from common.aio.doorbell import Doorbell
from common.errors import SwarmdError
from common.model.host import BlockedPort, DataPathFault, HostReport
from common.system.clock import Clock
from worker.balancer.table import PortFault
from worker.dataplane.reconciler import Failure

RETEST_SECONDS: Final = 10.0
_log = logging.getLogger(__name__)


class HostWatch:
    """Repeats the self-test while it fails, and when the data path starts to fail, since it may know the cause."""

    def __init__(self, self_test: Callable[[], Awaitable[Sequence[str]]], clock: Clock) -> None:
        self._self_test, self._test_due = self_test, Doorbell(clock)
        self._lacks: Sequence[str] = ()
        self._failures: Sequence[Failure] = ()
        self._ports: dict[str, Sequence[PortFault]] = {}
        self.report = HostReport()
        self.on_report: Callable[[], None] = lambda: None
        """Called when ``report`` changes."""

    async def test(self) -> None:
        """Runs the self-test. One that cannot run leaves the last result in force."""
        try:
            lacks = await self._self_test()
        except (SwarmdError, OSError) as error:
            _log.warning("cannot run the self-test", extra={"error": error})
            return
        if lacks and lacks != self._lacks:
            _log.error("this host cannot serve swarm networks: %s", "; ".join(lacks))
        elif self._lacks and not lacks:
            _log.info("this host now passes the self-test")
        self._lacks = lacks
        self._update()

    async def run(self) -> Never:
        """Repeats the test when it is due, until cancelled."""
        while True:
            await self._test_due.wait(RETEST_SECONDS if self._lacks else None)
            await self.test()

    def show_failures(self, failures: Sequence[Failure]) -> None:
        """Sets the lasting failures of the data path, in the order of its parts."""
        if bool(failures) != bool(self._failures):
            self._test_due.ring()
        self._failures = failures
        self._update()

    def show_ports(self, owner: str, faults: Sequence[PortFault]) -> None:
        """Sets the ports that one of their owners cannot publish."""
        self._ports[owner] = faults
        self._update()

    def _update(self) -> None:
        # A failed self-test explains all other failures, and an earlier part explains a later one.
        failures = () if self._lacks else self._failures
        causes = {found.network_id: found.cause for found in reversed(failures) if found.network_id}
        faults = [DataPathFault(cause=cause) for cause in self._lacks]
        faults += (DataPathFault(cause=causes[key], network_id=key) for key in sorted(causes))
        report = HostReport(
            faults=tuple(faults),
            errors=tuple(
                f"{failure.part}: {failure.cause}" for failure in failures if not failure.network_id
            ),
            blocked_ports=tuple(
                BlockedPort(protocol=fault.protocol, port=fault.port, cause=fault.reason)
                for of_owner in self._ports.values()
                for fault in of_owner
            ),
        ).bounded()
        if report != self.report:
            self.report = report
            self.on_report()
