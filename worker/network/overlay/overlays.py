"""The overlay networks of this node: created, updated, repaired and removed."""

import asyncio
import contextlib
import errno
import ipaddress
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

from common.errors import SwarmdError, SystemFailureError, UnavailableError, os_errors
from common.model.network import Network
from common.model.traffic import TrafficStage
from common.network.data_path import mesh_address
from common.protocol.network_records import NodeRecord, Record
from worker.kernel.modules import load_bridge_filter
from worker.kernel.namespaces import in_network_namespace_at, is_network_namespace
from worker.kernel.net import vxlan
from worker.kernel.net.failures import NetworksError
from worker.kernel.net.links import require_ipv6
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.nft.nftables import Netfilter
from worker.network.bridge import DEFAULT_MTU
from worker.network.options import SANDBOXES
from worker.network.overlay.desired import DesiredEntries, EntryKey, EntryTable, Rows
from worker.network.overlay.firewall import OverlayFirewall
from worker.network.overlay.ingress_host import ensure_link, faults
from worker.network.overlay.ingress_rules import IngressRules, LocalTargets
from worker.network.overlay.plan import Plan, Underlay, plan_of, sends_encrypted
from worker.network.overlay.resize import resize_containers
from worker.network.overlay.segment import Segment

_CANNOT_CONFIGURE: Final = "cannot configure the host network"
_IPV6 = 6
DIFFERENCES_MAX = 100
"""Reported for each network; more are counted."""

log = logging.getLogger(__name__)


class Overlays:
    """Overlay networks as a part of the data path. Level-triggered; runs on the event loop's own thread."""

    def __init__(
        self,
        directory: Path,
        netfilter: Netfilter,
        encrypted: Callable[[], Path | None] = lambda: None,
    ) -> None:
        """Nothing is touched before the first call.

        Args:
            directory: where the files are that stand for the networks' namespaces.
            netfilter: of the host's namespace.
            encrypted: the namespace that encrypted networks have for their underlay, once there is one.
        """
        self._directory = directory
        self._firewall = OverlayFirewall(netfilter)
        self._encrypted = encrypted
        self._lock = asyncio.Lock()
        self._desired = DesiredEntries("")
        self._targets = LocalTargets("")
        self._segments: dict[str, Segment] = {}
        self._ingress_rules: dict[str, IngressRules] = {}
        self._faults: dict[str, str] = {}
        """Why networks could not be made, by their ids."""
        self._host: NetlinkSocket | None = None
        self._underlay: tuple[str, Underlay] | None = None
        self._last_mtu = 0
        self._applied_plans: Mapping[str, Plan] | None = None
        """The plans for which the firewall is set; None after a change of nodes or networks."""
        self._firewall_stage: TrafficStage | None = None
        self.stage: TrafficStage | None = None
        """The last stage that the kernel had for all networks."""
        self.own_address = ""
        """The data path address if it belongs to an interface of this host, even one that is down now."""

    def set_node_id(self, node_id: str) -> None:
        """Sets the id of this node; to be called before the first ``sync``."""
        self._desired = DesiredEntries(node_id)
        self._targets, self._applied_plans = LocalTargets(node_id), None
        self.stage = None

    @property
    def desired(self) -> DesiredEntries:
        """The nodes and networks, as last synced."""
        return self._desired

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Applies the records to the kernel, as ``worker.agent.interfaces.Dataplane`` describes.

        Raises:
            SystemFailureError: the kernel refused some of it; the rest is done.
        """
        async with self._lock:
            self._desired.update(records, changed)
            self._targets.update(records, changed)
            if any(key.startswith(("node/", "network/")) for key in changed):
                self._applied_plans = None
            await self._reconcile()

    async def check(self) -> None:
        """Reads the kernel's state, and corrects it.

        Raises:
            SystemFailureError: as with ``sync``.
        """
        async with self._lock:
            self._underlay = self._applied_plans = None
            with os_errors(_CANNOT_CONFIGURE):
                await asyncio.to_thread(self._firewall.renew)
            for segment in self._segments.values():
                segment.require_check()
            await self._reconcile()

    async def renew(self) -> None:
        """Restores the host's rules if other programs have deleted some of them."""
        async with self._lock:
            await asyncio.to_thread(self._firewall.renew)

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the kernel's state and the records: network id and description."""
        async with self._lock:
            found: list[tuple[str, str]] = []
            if await asyncio.to_thread(self._firewall.is_broken):
                found.append(("", "the host's rules for overlay networks are incomplete"))
            for network_id, plan in self._plans().items():
                segment = self._segments.get(network_id)
                if segment is None or segment.plan is None:
                    found.append((network_id, "it has no namespace on this node"))
                    continue
                rules = self._ingress_rules.get(network_id)
                try:
                    problems = [
                        *faults(segment, plan, self._host_socket()),
                        *(await rules.faults(segment.netfilter) if rules else ()),
                        *await _segment_faults(segment, plan, self._desired.rows[network_id]),
                    ]
                except (OSError, SwarmdError) as error:
                    problems = [f"cannot query the kernel: {error}"]
                found += [(network_id, problem) for problem in problems[:DIFFERENCES_MAX]]
                if len(problems) > DIFFERENCES_MAX:
                    found.append((network_id, f"{len(problems) - DIFFERENCES_MAX} more"))
            return found

    def namespace(self, network_id: str) -> Path | None:
        """The path of the network's namespace; None if it has none here."""
        self._find()
        segment = self._segments.get(network_id)
        return segment.path if segment is not None and segment.path.exists() else None

    def record(self, network_id: str) -> Network | None:
        """The managers' record of the network; None if there is none."""
        record = self._desired.networks.get(network_id)
        return record.network if record else None

    def is_encrypted(self, network: Network) -> bool:
        """Whether this node sends the network's traffic through WireGuard."""
        return sends_encrypted(network, self._desired.own)

    def known(self) -> Collection[Network]:
        """All overlay networks that the managers have sent."""
        return [record.network for record in self._desired.networks.values()]

    def segments(self) -> Mapping[str, Segment]:
        """All networks that have a namespace here, by id; some of them may be about to go."""
        self._find()
        return self._segments

    def segment(self, network_id: str) -> Segment:
        """The network's segment on this host, to connect a container to.

        Raises:
            UnavailableError: this node has no record of it, or could not create it.
            SystemFailureError: it is encrypted, and the encryption is not up.
        """
        segment = self.segments().get(network_id)
        if segment is not None and segment.plan is None and self._desired.own is None:
            segment.adopt()
        if segment is None or segment.plan is None:
            record = self._desired.networks.get(network_id)
            if record and self.is_encrypted(record.network) and self._encrypted() is None:
                name = record.network.spec.name
                text = f"network {name} is encrypted, but WireGuard is not available on this node"
                raise UnavailableError(text, hint="install the package wireguard-go on that node")
            if record is not None and network_id in self._faults:
                name = record.network.spec.name
                raise UnavailableError(f"network {name}: {self._faults[network_id]}")
            raise UnavailableError(f"network {network_id} is not known on this node yet")
        return segment

    async def teardown(self) -> None:
        """Takes everything away that was ever made here. No ``sync`` is needed before."""
        async with self._lock:
            self._desired = DesiredEntries("")
            self._find()
            with os_errors(_CANNOT_CONFIGURE):
                self._firewall.remove()
                for network_id in list(self._segments):
                    self._segments.pop(network_id).remove()
                with contextlib.suppress(FileNotFoundError):
                    self._directory.rmdir()
            self.close()

    def close(self) -> None:
        """Closes what is open; the networks stay."""
        for segment in self._segments.values():
            segment.close()
        self._segments.clear()
        self._ingress_rules.clear()
        self._applied_plans = None
        if self._host is not None:
            self._host.close()
            self._host = None

    async def _reconcile(self) -> None:
        if (own := self._desired.own) is None:  # Without records everything stays as it is.
            return
        applied: set[str] = set()
        try:
            await self._apply(applied)
        except Exception:
            self._conclude(own, applied)
            raise
        self._conclude(own, applied)

    def _conclude(self, own: NodeRecord, applied: Collection[str]) -> None:
        """Keeps the networks that have failed from sending in clear, and notes the stage once all have it."""
        is_complete = True
        for network_id, segment in self._segments.items():
            if network_id in applied and segment.plan:
                is_complete &= segment.has_receiver or not segment.plan.receiver
                continue
            is_complete &= network_id not in self._desired.networks
            if own.stage >= TrafficStage.SENDING and is_network_namespace(segment.path):
                segment.remove_plain_device(mesh_address(own.number))
        if self._firewall_stage is own.stage and (
            is_complete or own.stage is TrafficStage.ENCRYPTED
        ):
            self.stage = own.stage

    async def _apply(self, applied: set[str]) -> None:
        """Adds each network that has succeeded to ``applied``."""
        plans = self._applied_plans
        if plans is None:
            with os_errors(_CANNOT_CONFIGURE):
                self._find()
                plans = self._plans()
                self._set_firewall()
            if plans:
                await load_bridge_filter()
            self._applied_plans = plans
        failures = self._leave_all_but(plans)
        self._faults.clear()
        for network_id, plan in plans.items():
            try:
                if self._can_be(plan):
                    await self._have(network_id, plan)
                    applied.add(network_id)
            except (OSError, SwarmdError) as error:
                self._faults[network_id] = str(error)
                failures.append(f"network {network_id}: {error}")
        if failures:
            self._applied_plans = None
            raise NetworksError(
                f"cannot set up {len(failures)} overlay networks: {failures[0]}", self._faults
            )

    def _find(self) -> None:
        """Takes in what an earlier swarmd has left."""
        if self._segments:
            return
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        for path in self._directory.iterdir():
            self._segments[path.name] = Segment(path)

    def _plans(self) -> Mapping[str, Plan]:
        own = self._desired.own
        if own is None:
            return {}
        underlay = self.underlay_of(own.address)
        plans = {
            network_id: plan_of(record, own, underlay)
            for network_id, record in self._desired.networks.items()
        }
        return {network_id: plan for network_id, plan in plans.items() if plan is not None}

    def underlay_of(self, data_path_address: str) -> Underlay:
        """Cached until the next ``check``: a host may have many links."""
        if self._underlay is None or self._underlay[0] != data_path_address:
            found = find_underlay(self._host_socket(), data_path_address)
            if found.address.is_unspecified and data_path_address == self.own_address:
                # Its link is down. With another source address, packets would leave through the default route.
                found = Underlay(
                    address=ipaddress.ip_address(data_path_address), mtu=self._last_mtu or found.mtu
                )
            self._underlay, self._last_mtu = (data_path_address, found), found.mtu
        return self._underlay[1]

    def _can_be(self, plan: Plan) -> bool:
        """A network that this node cannot have must not block others; ``segment`` raises the error for containers."""
        return not plan.is_encrypted or self._encrypted() is not None

    async def _have(self, network_id: str, plan: Plan) -> None:
        if any(gateway.version == _IPV6 for gateway in plan.gateways):
            require_ipv6()
        segment = self._segments.get(network_id)
        if segment is None:
            segment = self._segments[network_id] = Segment(self._directory / network_id)
        needs_check = segment.plan != plan or segment.needs_check
        if segment.plan != plan:
            resize_containers(segment.inside, self._directory.with_name(SANDBOXES), plan)
        if needs_check:
            segment.plan = None
            segment.require_check()  # until ``program``, so that a failure before it is retried
            try:
                self.shape(segment, plan)
            except OSError as error:
                raise SystemFailureError(explained(error, plan.vxlan)) from error
        if plan.mesh is not None:
            rules = self._ingress_rules.get(network_id)
            if rules is None or (rules.plan.mesh, rules.plan.gateways) != (
                plan.mesh,
                plan.gateways,
            ):
                rules = self._ingress_rules[network_id] = IngressRules(plan)
            await rules.sync(segment.netfilter, self._targets.of(network_id), check=needs_check)
            await rules.allow_fragments(segment.netfilter, plan.route_mtu)
        if plan.receiver and not segment.has_receiver:
            try:
                with self._underlay_socket(is_encrypted=not plan.is_encrypted) as underlay:
                    segment.shape_receiver(plan, underlay)
            except (OSError, SwarmdError) as error:
                # The network still works. The stage is not reported, so the switch is taken back.
                log.warning("cannot switch the encryption of network %s: %s", network_id, error)
        await segment.program(self._desired.rows[network_id])

    def shape(self, segment: Segment, plan: Plan) -> None:
        """Creates or updates the links of a segment, on the underlay that its plan needs."""
        with self._underlay_socket(is_encrypted=plan.is_encrypted) as underlay:
            segment.shape(plan, underlay)
        ensure_link(segment, plan, self._host_socket())

    def _set_firewall(self) -> None:
        own, networks = self._desired.own, self._desired.networks.values()
        probed = own.probe_port if own and own.probed_transports else 0
        stage = own.stage if own else TrafficStage.PLAIN
        if port := max((record.data_path_port for record in networks), default=probed):
            senders = () if stage is TrafficStage.ENCRYPTED else self._desired.nodes
            self._firewall.set(port, [node.address for node in senders])
        self._firewall_stage = stage

    def _leave_all_but(self, wanted: Collection[str]) -> list[str]:
        """Removes all other networks; returns the failures."""
        failures = []
        for network_id in [known for known in self._segments if known not in wanted]:
            try:
                self._leave(network_id)
            except OSError as error:
                failures.append(f"network {network_id}: {error}")
        return failures

    def _leave(self, network_id: str) -> None:
        segment = self._segments[network_id]
        self._ingress_rules.pop(network_id, None)
        if is_network_namespace(segment.path) and segment.has_ports():
            # A container that is still to be removed keeps its link, but is disconnected from other hosts.
            segment.cut_off()
            return
        segment.remove()
        del self._segments[network_id]

    def _host_socket(self) -> NetlinkSocket:
        if self._host is None:
            self._host = NetlinkSocket()
        return self._host

    def _underlay_socket(
        self, *, is_encrypted: bool
    ) -> contextlib.AbstractContextManager[NetlinkSocket]:
        if not is_encrypted:
            return contextlib.nullcontext(self._host_socket())
        path = self._encrypted()
        if path is None:
            raise SystemFailureError("WireGuard is not available on this node")
        with in_network_namespace_at(path):
            return NetlinkSocket()


def find_underlay(host: NetlinkSocket, data_path_address: str) -> Underlay:
    """The link and MTU of this node's data path address."""
    address = (
        ipaddress.ip_address(data_path_address) if data_path_address else ipaddress.IPv4Address(0)
    )
    index = vxlan.addresses(host).get(address)
    if index is not None:
        return Underlay(address=address, mtu=_mtu_of(host, index))
    # NAT: the kernel chooses the source address, and the gateway is behind the route to the translated one.
    is_routed = isinstance(address, ipaddress.IPv4Address) and not address.is_unspecified
    mtu = _mtu_of(host, vxlan.route_link(host, ipaddress.IPv4Address(address)) if is_routed else 0)
    return Underlay(address=type(address)(0), mtu=min(mtu, DEFAULT_MTU))


def _mtu_of(host: NetlinkSocket, index: int) -> int:
    links = vxlan.links(host).values()
    return next((link.mtu for link in links if link.index == index), DEFAULT_MTU)


def explained(error: OSError, device: vxlan.Vxlan) -> str:
    """An error message for users: the missing kernel feature, or the conflict."""
    match error.errno:
        case errno.EOPNOTSUPP:
            return "the kernel does not support VXLAN or bridge devices (modules vxlan and bridge)"
        case errno.EEXIST:
            return f"another VXLAN device on this host already uses VNI {device.vni}: {_another_port(device)}"
        case errno.EADDRINUSE:
            return f"UDP port {device.port} is in use on this host: {_another_port(device)}"
        case _:
            return str(error)


def _another_port(device: vxlan.Vxlan) -> str:
    return (
        f"if a Docker swarm on this host uses port {device.port}, leave it, "
        "or create this swarm with a different --data-path-port"
    )


async def _segment_faults(segment: Segment, plan: Plan, rows: Rows) -> list[str]:
    if segment.plan != plan:
        return ["its links are misconfigured"]
    problems = list(segment.faults())
    if problems:
        return problems
    _, wrong = await segment.compare(rows)
    return [_problem(slot, wanted) for slot, wanted in wrong.items()]


def _problem(slot: EntryKey, wanted: bytes | None) -> str:
    name = (
        slot.key.hex(":")
        if slot.place is EntryTable.FORWARDING
        else str(ipaddress.ip_address(slot.key))
    )
    what = {
        EntryTable.FORWARDING: "the forwarding entry for",
        EntryTable.ANSWERS: "the neighbour entry for",
        EntryTable.BRIDGE: "the bridge's neighbour entry for",
    }[slot.place]
    if wanted is None:
        return f"{what} {name} should not exist"
    return f"{what} {name} is missing or wrong"
