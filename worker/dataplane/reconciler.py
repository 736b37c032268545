"""Applies the managers' records to the parts of the data path, in order, and keeps them in force."""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple, Never, Protocol

from common.engine_api.network_report import NetworkReport, digest
from common.errors import SwarmdError, SystemFailureError
from common.protocol.network_records import NodeRecord, Record
from common.system.clock import Clock, until_tick
from worker.balancer.unreachable_nodes import EffectiveRecords

if TYPE_CHECKING:
    from worker.balancer.nearby import NearbyTasks
from worker.kernel.net.failures import NetworksError

CHECK_SECONDS = 30.0
"""How often all parts compare the kernel's state with the records."""
RETRY_SECONDS = 1.0
"""After a failure."""
LASTING_SECONDS = 5.0
"""A failure is reported to the managers if an attempt this much later fails too."""
DIGESTS_AT_A_TIME = 500
"""Computed before other tasks of the event loop get their turn."""
log = logging.getLogger(__name__)


class Part(Protocol):
    """A part of the data path. Level-triggered."""

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Applies all records to the kernel; ``changed`` are the keys of those that were added, changed or deleted.

        Raises:
            SwarmdError: some of it could not be done. The rest is done, and the same keys are among the next
                call's.
        """
        ...

    async def check(self) -> None:
        """Compares the kernel's state with what was applied, and corrects it.

        Raises:
            SwarmdError: that could not be done.
        """
        ...

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the kernel's state and the records: network id and description."""
        ...


class Failure(NamedTuple):
    """A lasting failure of a part."""

    part: str
    network_id: str
    """The network that the node cannot serve because of it, if any."""
    cause: str


@dataclass(slots=True)
class _PartState:
    """A part, with the keys of the records that it has not applied yet."""

    name: str
    part: Part
    pending: set[str] = field(default_factory=set)
    failing_since: Mapping[str, float] = field(default_factory=dict)
    """By network, as in ``Failure``."""
    failures: Sequence[Failure] = ()


class Dataplane:
    """Implements ``worker.agent.interfaces.Dataplane``."""

    def __init__(
        self,
        parts: Mapping[str, Part],
        clock: Clock,
        former_keys: Collection[str] = (),
        *,
        node_id: str = "",
    ) -> None:
        """Applies nothing yet.

        Args:
            parts: by a name for the log, in the order of their syncs.
            clock: used for all pauses.
            former_keys: keys of the records that the parts got earlier; some may be deleted by now.
            node_id: this node.
        """
        self._parts = [_PartState(name, part) for name, part in parts.items()]
        self._clock, self._former_keys = clock, former_keys
        self._records: Mapping[str, Record] | None = None
        """As the managers sent them."""
        self._effective = EffectiveRecords(node_id)
        """As the parts get them: tasks on unreachable nodes are marked."""
        self._node_id = node_id
        self._nearby: NearbyTasks | None = None
        self._lock = asyncio.Lock()
        self.on_failures: Callable[[Sequence[Failure]], None] = lambda _: None
        """Called with all lasting failures when they change."""

    async def apply(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Applies changed records to every part, even if an earlier part fails.

        Raises:
            SystemFailureError: a part failed; it is tried again before long.
        """
        async with self._lock:
            self._records = records
            if records:  # Without records the kernel's state stays as it is.
                changed, self._former_keys = {*changed, *self._former_keys}, ()
            await self._sync_all(self._effective.update(records, changed))

    async def suspect(self, nodes: Collection[str]) -> None:
        """Sets the suspected nodes, whose tasks get new connections last. Failures are retried."""
        async with self._lock:
            if changed := self._effective.suspect(nodes):
                try:
                    await self._sync_all(changed)
                except SystemFailureError as error:
                    log.warning(
                        "cannot avoid unresponsive nodes",
                        extra={"error": error},
                    )

    def peers(self) -> Mapping[str, Sequence[str]]:
        """The nodes with serving tasks, and the addresses to probe."""
        return self._effective.peers()

    def keys(self) -> Collection[str]:
        """Of all records that some part may know."""
        return {*self._former_keys, *(self._records or ())}.union(
            *(kept.pending for kept in self._parts)
        )

    async def run(self) -> Never:
        """Retries failed parts and corrects changes by other programs, until cancelled."""
        next_check = self._clock.monotonic() + CHECK_SECONDS
        while True:
            await self._clock.sleep(until_tick(self._clock, RETRY_SECONDS))
            async with self._lock:
                try:
                    await self._retry()
                    if self._clock.monotonic() >= next_check:
                        next_check = self._clock.monotonic() + CHECK_SECONDS
                        await self._check()
                except (SwarmdError, OSError) as error:
                    log.warning("cannot repair the data path", extra={"error": error})

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the kernel's state and the records: network id and description."""
        async with self._lock:
            return [found for kept in self._parts for found in await kept.part.differences()]

    async def report(self) -> NetworkReport:
        """The digests of all records, and the differences. A part that failed is a difference, too."""
        failed = [
            ("", f"{kept.name} could not apply all network records")
            for kept in self._parts
            if kept.pending
        ]
        found = await self.differences()
        digests: dict[str, str] = {}
        for key, record in list((self._records or {}).items()):
            digests[key] = digest(record)
            if len(digests) % DIGESTS_AT_A_TIME == 0:
                await asyncio.sleep(0)
        return NetworkReport(digests=digests, differences=[*failed, *found])

    async def _retry(self) -> None:
        if failed := [kept for kept in self._parts if kept.pending]:
            await self._sync_parts(failed)

    async def _check(self) -> None:
        for kept in self._parts:
            if self._records is None or kept.pending:
                continue
            try:
                await kept.part.check()
            except (SwarmdError, OSError) as error:
                log.warning("cannot repair %s: %s", kept.name, error)
                self._note(kept, error)
            else:
                self._note(kept, None)

    def _note(self, kept: _PartState, error: Exception | None) -> None:
        """Records the outcome of an attempt."""
        causes = {} if error is None else {"": str(error) or repr(error)}
        if isinstance(error, NetworksError) and error.causes:
            causes = error.causes
        now = self._clock.monotonic()
        kept.failing_since = {key: kept.failing_since.get(key, now) for key in causes}
        failures = tuple(
            # Further lines quote nftables commands, which change with every task.
            Failure(kept.name, key, cause.partition("\n")[0])
            for key, cause in causes.items()
            if now - kept.failing_since[key] >= LASTING_SECONDS
        )
        if failures != kept.failures:
            kept.failures = failures
            self.on_failures([failure for state in self._parts for failure in state.failures])

    def _prefer_nearby(self, changed: Collection[str]) -> Collection[str]:
        records = self._effective.records
        nodes = (record for record in map(records.get, changed) if isinstance(record, NodeRecord))
        if self._nearby is None and any(node.site for node in nodes):
            from worker.balancer.nearby import NearbyTasks  # noqa: PLC0415 - only with sites
            from worker.kernel.nft.connection_count import can_count_connections  # noqa: PLC0415 - likewise

            self._nearby, changed = NearbyTasks(self._node_id, can_count_connections), records
        return self._nearby.update(records, changed) if self._nearby else ()

    async def _sync_all(self, changed: Collection[str]) -> None:
        services = self._prefer_nearby(changed)
        for kept in self._parts:
            kept.pending.update(changed, services)
        await self._sync_parts(self._parts)

    async def _sync_parts(self, parts: Sequence[_PartState]) -> None:
        records = self._effective.records
        failures = []
        for kept in parts:
            try:
                await kept.part.sync(records, frozenset(kept.pending))
            except (SwarmdError, OSError) as error:
                failures.append(f"{kept.name}: {error}")
                self._note(kept, error)
            except Exception as error:
                # A bug in one part must end neither the others nor the agent.
                log.exception("internal error in %s", kept.name)
                failures.append(f"{kept.name}: internal error: {error!r}")
                self._note(kept, error)
            else:
                kept.pending.clear()
                self._note(kept, None)
        if failures:
            raise SystemFailureError("; ".join(failures))
