"""Runs the overlay probes of each transport, reports their results, and clamps TCP to the measured paths.

A transport is probed through a segment of its own, so the probes depend on no network. Pairs with a node of release
0.4.0 or earlier use the ingress network instead, and learn only whether they reach each other.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, Never

from common.aio.doorbell import Doorbell
from common.engine_api.network_report import INGRESS, PATHS_MAX, ProbedPath
from common.errors import SwarmdError, os_errors
from common.model.node import OverlayReport
from common.model.traffic import TrafficStage
from common.network.data_path import Transport, mesh_address
from common.protocol.network_records import EndpointRecord, NodeRecord, Record
from common.system.clock import Clock
from worker.kernel.modules import load_bridge_filter
from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net.frames import Frames
from worker.network.overlay.desired import Rows, node_rows
from worker.network.overlay.firewall import MESH_LINK
from worker.network.overlay.mss_clamp import MssClamp
from worker.network.overlay.overlays import Overlays
from worker.network.overlay.plan import packed_mac, probe_plan, wire_overhead
from worker.network.overlay.reachability import (
    ETHER_TYPE,
    HEADER_BYTES,
    Prober,
    overlay_report,
    probed_nodes,
)
from worker.network.overlay.segment import BRIDGE, Segment

if TYPE_CHECKING:
    from worker.network.overlay.path_check import PathCheck

ROUND_SECONDS: Final = 1.0
STEP_SECONDS: Final = 0.2
RETRY_SECONDS: Final = 5.0
FRAMES_PER_ROUND_MAX: Final = 2048
UNTESTED_MAX: Final = 64
"""Reported for each transport."""

log = logging.getLogger(__name__)


def remove_probe_segments(exec_root: Path) -> None:
    """Removes what the probes have left in the kernel."""
    with os_errors("cannot remove the links of the overlay probes"):
        for segment in _segments(exec_root).values():
            segment.remove()


def _segments(exec_root: Path) -> Mapping[str, Segment]:
    return {transport: Segment(exec_root / f"probes-{transport}") for transport in Transport}


def _is_switching(own: NodeRecord) -> bool:
    return TrafficStage.PLAIN < own.stage < TrafficStage.ENCRYPTED


class Channel:
    """A prober on a packet socket. It answers at once, so that other nodes measure their round trip."""

    def __init__(self, frames: Frames, mtu: int, clock: Clock, wake: Callable[[], None]) -> None:
        self._frames, self._bytes_max, self._wake = frames, mtu or HEADER_BYTES, wake
        self.prober = Prober(self._send, clock.monotonic, mtu)
        self.check: PathCheck | None = None
        self.rows = Rows()
        self.error: OSError | None = None
        """Why the socket is useless."""
        self._budget = FRAMES_PER_ROUND_MAX
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(frames, self._read)

    def round(self) -> None:
        """Begins the next round."""
        is_complete = not self._frames.dropped() and self._budget > 0
        if not self._budget:
            self._loop.add_reader(self._frames, self._read)
        self._budget = FRAMES_PER_ROUND_MAX
        self.prober.round(is_complete=is_complete)

    def step(self) -> None:
        """Sends the next probes of the measurements and of the check."""
        self.prober.step()
        for number, payload in self.check.step() if self.check else ():
            self._send(number, payload)

    def close(self) -> None:
        """Closes the socket."""
        self._loop.remove_reader(self._frames)
        self._frames.close()

    def _send(self, number: int, payload: bytes) -> None:
        try:
            self._frames.send(packed_mac(mesh_address(number)), payload)
        except OSError as error:
            self.error = error

    def _read(self) -> None:
        limited = len(self.prober.limits)
        try:
            for mac, payload in self._frames.receive(self._budget, self._bytes_max + 1):
                self._budget -= 1
                if len(payload) <= self._bytes_max:  # a task would not get a larger one either
                    self.prober.receive(
                        int.from_bytes(mac[-2:]),
                        payload,
                        self._frames.waited_seconds() if self.prober.survey.is_active else 0.0,
                    )
                if self.check:
                    self.check.receive(payload)
        except OSError as error:
            self.error = error
        if not self._budget:
            self._loop.remove_reader(self._frames)
        if limited != len(self.prober.limits):
            self._wake()


class Probes:
    """The probes as a part of the data path. Their own failure accuses no peer, and fails no task."""

    def __init__(self, exec_root: Path, overlays: Overlays, clock: Clock) -> None:
        self._overlays, self._clock = overlays, clock
        self._segments = _segments(exec_root)
        self._channels: dict[str, Channel] = {}
        self._faults: dict[str, str] = {}
        self._clamp = MssClamp(overlays)
        self._lock, self._work = asyncio.Lock(), Doorbell(clock)
        self._own: NodeRecord | None = None
        self._retry_at = 0.0

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Follows the nodes, and clamps the connections to new tasks before any balancer knows of these."""
        async with self._lock:
            if any(key.startswith(("node/", "network/")) for key in changed):
                await self._reconcile(changed)
            for key in changed:
                # Traffic is about to begin, or to take another path.
                if isinstance(record := records.get(key), EndpointRecord | NodeRecord):
                    self.measure(record.node_id)
            self._clamp.update(records, changed)
            await self._apply_limits()

    def measure(self, node_id: str) -> None:
        """Has the paths to a node measured out of turn."""
        for channel in self._channels.values():
            channel.prober.measure(node_id)
            self._work.ring()

    async def check(self) -> None:
        """Follows a change of the host's link, and reverts changes by other programs."""
        async with self._lock:
            for segment in self._segments.values():
                segment.require_check()
            await self._reconcile()
            self._clamp.require_check()
            await self._apply_limits()

    async def differences(self) -> Sequence[tuple[str, str]]:
        """What keeps the probes or the clamp from working."""
        faults = (("", f"cannot probe {name}: {why}") for name, why in self._faults.items())
        return [*faults, *self._clamp.faults.items()]

    async def run(self, report: Callable[[OverlayReport], None]) -> Never:
        """Runs until cancelled, and calls ``report`` whenever the result changes."""
        reported, round_at, step_at = OverlayReport(), 0.0, 0.0
        while True:
            async with self._lock:
                now = self._clock.monotonic()
                has_failed = self._faults or any(item.error for item in self._channels.values())
                if has_failed and now >= self._retry_at:
                    await self._reconcile()
                if is_round := now >= round_at:
                    round_at = now + ROUND_SECONDS
                    for channel in self._channels.values():
                        channel.round()
                # Each report is a write to the store, so only the end of a stage is reported out of turn.
                is_awaited = reported.untested or self._overlays.stage not in (None, reported.stage)
                is_due = is_round or (is_awaited and not self._untested())
                if is_due and (current := self._report(reported)) != reported:
                    found = {key: value for key, value in asdict(current).items() if value}
                    found.pop("distances", None)
                    log.info("overlay probes: %s", "changed" if found else "no faults", extra=found)
                    report(reported := current)
                busy = [
                    item
                    for item in self._channels.values()
                    if item.prober.is_measuring or item.check
                ]
                if busy and now >= step_at:
                    step_at = now + STEP_SECONDS
                    for channel in busy:
                        channel.step()
                await self._apply_limits()
            await self._work.wait((min(round_at, step_at) if busy else round_at) - now)

    def paths(self) -> Sequence[ProbedPath] | None:
        """The results for peers, then for narrow paths, then for others; None before the first records."""
        if self._own is None:
            return None
        return [path for name in sorted(self._channels) for path in self._paths(name, self._own)]

    def close(self) -> None:
        """Stops probing. The segments stay, like those of networks."""
        for name in list(self._channels):
            self._channels.pop(name).close()
        for segment in self._segments.values():
            segment.close()

    async def _reconcile(self, changed: Collection[str] = ()) -> None:
        desired = self._overlays.desired
        if (own := desired.own) is None:
            return
        has_ingress = any(network.spec.ingress for network in self._overlays.known())
        wanted = probed_nodes(own, desired.nodes, has_ingress=has_ingress)
        faults = {}
        for name in (*Transport, INGRESS):
            try:
                if name in wanted:
                    prober = (await self._open(name, own, changed)).prober
                    prober.follow(*wanted[name])
                    prober.survey.follow(own, desired.nodes, prober.peers)
                else:
                    self._remove(name)
            except (OSError, SwarmdError) as error:
                faults[name] = str(error)
                if name in self._channels:
                    self._channels.pop(name).close()
        if faults and faults != self._faults:
            log.warning("cannot probe the overlay", extra={"errors": faults})
        for name, channel in self._channels.items():
            if self._own is None or self._own.stage is not own.stage:
                channel.check = None
            if _is_switching(own):
                from worker.network.overlay.path_check import PathCheck  # noqa: PLC0415

                channel.check = channel.check or PathCheck()
                channel.check.follow(wanted[name][0])
        self._own, self._faults = own, faults
        self._retry_at = self._clock.monotonic() + RETRY_SECONDS

    async def _open(self, name: str, own: NodeRecord, changed: Collection[str]) -> Channel:
        if name in self._channels and self._channels[name].error:
            self._remove(name)
        if name == INGRESS:
            return self._channels.get(name) or self._add(name, Frames(MESH_LINK, ETHER_TYPE), 0)
        segment, desired = self._segments[name], self._overlays.desired
        plan = probe_plan(Transport(name), own, self._overlays.underlay_of(own.address))
        if is_new := name not in self._channels or segment.plan != plan:
            self._remove(name)
            await load_bridge_filter()
            self._overlays.shape(segment, plan)
            with in_network_namespace(segment.namespace):
                self._add(name, Frames(BRIDGE, ETHER_TYPE), plan.mtu)
        elif segment.needs_check:
            self._overlays.shape(segment, plan)
        channel = self._channels[name]
        channel.rows.put({key: () for key in changed if key.startswith("node/")})
        for node in desired.nodes:
            if ((key := f"node/{node.node_id}") in changed or is_new) and node.number != own.number:
                way = desired.find_underlay_address(node.node_id, is_encrypted=plan.is_encrypted)
                channel.rows.put({key: node_rows(node, way)[:1]})  # no ARP is needed
        await segment.program(channel.rows)
        return channel

    def _add(self, name: str, frames: Frames, mtu: int) -> Channel:
        self._channels[name] = Channel(frames, mtu, self._clock, self._work.ring)
        return self._channels[name]

    def _remove(self, name: str) -> None:
        if name in self._channels:
            self._channels.pop(name).close()
        if name in self._segments and self._segments[name].path.exists():
            self._segments[name].remove()

    async def _apply_limits(self) -> None:
        if self._own is not None:  # Without records everything stays as it is.
            channels = self._channels.items()
            await self._clamp.apply({name: dict(item.prober.limits) for name, item in channels})

    def _report(self, before: OverlayReport) -> OverlayReport:
        if (own := self._own) is None:
            return before
        probers = {name: item.prober for name, item in self._channels.items() if not item.error}
        failed = {*self._faults, *self._channels} - probers.keys()
        # The overlays get each stage first, while the checks are still those of the stage before.
        stage = own.stage if self._overlays.stage is own.stage else before.stage
        report = overlay_report(own, probers, failed, before)
        return replace(report, stage=stage, untested=self._untested())

    def _untested(self) -> tuple[str, ...]:
        if self._own is None or not _is_switching(self._own):
            return ()
        others = {node.node_id for node in self._overlays.desired.nodes} - {self._own.node_id}
        paths: list[str] = []
        for name in Transport:
            channel = self._channels.get(name)
            answered = (
                channel.check.answered if channel and channel.check and not channel.error else set()
            )
            paths += (f"{name}/{node_id}" for node_id in sorted(others - answered)[:UNTESTED_MAX])
        return tuple(paths)

    def _paths(self, name: str, own: NodeRecord) -> Iterator[ProbedPath]:
        prober = self._channels[name].prober
        measured = [key for key in (*prober.limits, *prober.paths) if prober.paths[key].mtu]
        for node_id in list(dict.fromkeys((*prober.peers, *measured)))[:PATHS_MAX]:
            path = prober.paths[node_id]
            is_silent = node_id in prober.peers and node_id not in prober.answering()
            yield ProbedPath(
                node_id=node_id,
                transport=name,
                is_answered=not is_silent,
                round_trip_microseconds=round(min(path.round_trips, default=0) * 1e6),
                mtu=path.mtu and path.mtu + wire_overhead(name, own),
            )
