"""The control loop that allocates subnets and VXLAN ids; its key is a network id, or ``FIRST_INGRESS``."""

import functools
import hashlib
import ipaddress
import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from common.errors import InvalidInputError
from common.features import HOSTS, is_enabled
from common.model.cluster import Cluster
from common.model.network import OVERLAY, Network
from common.model.node import Node
from common.model.service import Service
from common.model.task import Task
from common.network.driver_options import VNI_MAX, requested_vnis
from manager.allocator.address_book import has_released
from manager.allocator.ingress import awaits_ingress, missing_ingress
from manager.allocator.node_routes import routes_of
from manager.allocator.subnet_book import SubnetBook
from manager.allocator.subnets import (
    Pools,
    SubnetsError,
    allocate_subnets,
    further_subnet,
    moved_off_routes,
    runs_low,
)
from manager.store.changes import Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.taken import Subnet, in_use
from manager.store.watch import Changed

FIRST_INGRESS = ""
"""The key for creating the first ingress network."""

ADDRESSES_REMEMBERED = 20_000
"""The cache size for parsed node addresses."""

log = logging.getLogger(__name__)
VNI_MIN = 4096
_VNI_COUNT = VNI_MAX - VNI_MIN + 1


class NetworkLoop:
    """Allocates the subnets and the VXLAN id of each network.

    They never change, but that the ingress network gets a further subnet before its addresses run out, or when
    it overlaps a node's route. A removed network keeps its subnets while it has tasks; afterwards waiting networks are
    retried.
    """

    name = "networks"
    kinds = (Cluster, Network, Node, Service, Task)
    settle_seconds = 0.0

    def __init__(self) -> None:
        self._book = SubnetBook()
        self._given: dict[str, Network] = {}
        """Proposed networks that are not stored yet."""
        self._blocked: dict[str, None] = {}
        """Networks that wait for a subnet; ``Network.err`` holds the reason."""

    def keys(self, state: State) -> Iterable[str]:
        """All networks without a subnet. Reads all tasks and services once, to count the addresses in use."""
        self._blocked.clear()
        self._book = book = SubnetBook()
        for service in state.services.values():
            book.note_service(None, service)
        for task in state.tasks.values():
            book.note_task(None, task)
        for network_id, subnets in _removed_with_tasks(state).items():
            book.hold(network_id, subnets, vni_of(network_id))
        for node in state.nodes.values():
            book.keep_free(node.id, _underlay(node))
        for network in (*self._given.values(), *state.networks.values()):
            self._note_network(network)
        waiting = [one.id for one in state.networks.values() if not one.is_allocated]
        return [FIRST_INGRESS, *waiting, *self._low(state), *_hiding(state)]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A new network; all waiting networks, when a network or its last task is removed or the pools change.

        The ingress network, when its addresses run low or it overlaps a route. Any change of a node, too, while the
        first ingress network is still to be created.
        """
        match changed.new or changed.old:
            case Task() as task:
                return self._task_changed(state, task, changed)
            case Service():
                is_other = self._book.note_service(_service(changed.old), _service(changed.new))
                return self._low(state) if is_other else ()
            case Network() as network:
                return self._network_changed(network, changed.new)
            case Node(id=node_id):
                node = state.nodes.get(node_id)
                self._book.keep_free(node_id, _underlay(node) if node else ())
                hiding = () if _routes(changed.old) == _routes(changed.new) else _hiding(state)
                return (FIRST_INGRESS,) if awaits_ingress(state) else hiding
            case Cluster():
                return (
                    (FIRST_INGRESS,) if changed.old is None else [*self._blocked, *_hiding(state)]
                )
            case _:
                return ()

    def _task_changed(self, state: State, task: Task, changed: Changed) -> Iterable[str]:
        if not self._book.note_task(_task(changed.old), _task(changed.new)):
            return ()
        gone = [
            attachment.network_id
            for attachment in task.networks
            if attachment.network_id not in state.networks
            and not self._book.has_tasks(attachment.network_id)
        ]
        for network_id in gone:
            self._book.release(network_id)
        return [*(self._blocked if gone else ()), *self._low(state)]

    def _network_changed(self, network: Network, new: object) -> Iterable[str]:
        if isinstance(new, Network):
            if new.is_allocated:
                self._given.pop(new.id, None)
            self._note_network(self._given.get(new.id, new))
            return () if new.is_allocated or new.err else (new.id,)
        self._given.pop(network.id, None)
        if not self._book.has_tasks(network.id):
            self._book.release(network.id)
        return list(self._blocked)

    def _note_network(self, network: Network) -> None:
        if network.is_allocated:
            self._book.hold(network.id, tuple(in_use(network)), network.vni)
        else:
            self._book.keep_free(network.id, tuple(in_use(network)))

    def _low(self, state: State) -> Iterable[str]:
        """The ingress network if it may get a further subnet, and needs one soon."""
        ingress = state.ingress_network()
        if ingress is None or not runs_low(ingress, self._book.addresses_on(ingress.id)):
            return ()
        return (ingress.id,)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Allocates for one network."""
        if key == FIRST_INGRESS:
            return Decision(changes=missing_ingress(state, new_id))
        network, cluster = state.networks.get(key), state.cluster()
        if network is None or cluster is None:
            self._given.pop(key, None)
            self._blocked.pop(key, None)
            return Decision()
        pools = Pools(
            cluster_id=cluster.id,
            pools=cluster.default_addr_pool,
            subnet_size=cluster.subnet_size,
            routes=routes_of(state.nodes.values()),
        )
        if network.is_allocated:
            moved = self._move(network, pools) if is_enabled(cluster, HOSTS) else None
            return moved or self._extend(network, pools)
        try:
            given = self._given.get(key) or self._allocate(network, pools)
        except (SubnetsError, VniError) as error:
            self._blocked[key] = None
            if network.err == str(error):
                return Decision()
            log.warning("network %s waits: %s", network.spec.name, error)
            return Decision(changes=(Update(object=replace(network, err=str(error))),))
        self._blocked.pop(key, None)
        self._given[key] = given
        self._note_network(given)
        update = replace(network, subnets=given.subnets, vni=given.vni, err="")
        return Decision(changes=(Update(object=update),))

    def _allocate(self, network: Network, pools: Pools) -> Network:
        book = self._book
        book.keep_free(network.id, ())  # its own request is not in its way
        try:
            subnets = allocate_subnets(network.spec, pools, book.networks, book.all)
            vni = 0
            if network.spec.driver.name == OVERLAY:
                vni = _requested_vni(network, book.vnis) or allocate_vni(network.id, book.vnis)
        except (SubnetsError, VniError):
            self._note_network(network)
            raise
        return replace(network, subnets=subnets, vni=vni)

    def _move(self, network: Network, pools: Pools) -> Decision | None:
        if (moved := moved_off_routes(network, pools, self._book.all)) is None:
            return None
        name, subnet = network.spec.name, moved.subnets[-1].subnet
        log.info("network %s overlaps a route of a node: new tasks use %s", name, subnet)
        self._note_network(moved)
        return Decision(changes=(Update(object=moved),))

    def _extend(self, network: Network, pools: Pools) -> Decision:
        """Adds a subnet to the ingress network if its addresses run low."""
        if not runs_low(network, self._book.addresses_on(network.id)):
            self._blocked.pop(network.id, None)
            return Decision()
        further = further_subnet(network, pools, self._book.all)
        if further is None:
            if network.id not in self._blocked:
                log.warning(
                    "network %s is running out of addresses, and the default address pools are exhausted",
                    network.spec.name,
                )
            self._blocked[network.id] = None
            return Decision()
        self._blocked.pop(network.id, None)
        log.info("adding a subnet to network %s: %s", network.spec.name, further.subnet)
        extended = replace(network, subnets=(*network.subnets, further))
        self._note_network(extended)
        return Decision(changes=(Update(object=extended),))


def _removed_with_tasks(state: State) -> dict[str, Sequence[tuple[Subnet, str]]]:
    """The subnets of removed networks, derived from their remaining tasks."""
    found: dict[str, dict[Subnet, str]] = {}
    for task in state.tasks.values():
        for attachment in task.networks:
            if attachment.network_id in state.networks or has_released(task):
                continue
            subnets = found.setdefault(attachment.network_id, {})
            for address in attachment.addresses:
                subnet = ipaddress.ip_interface(address).network
                subnets[subnet] = f"{subnet} of a removed network that still has tasks"
    return {network_id: tuple(subnets.items()) for network_id, subnets in found.items()}


def _underlay(node: Node) -> Sequence[tuple[Subnet, str]]:
    """The addresses of a node, which tasks may need to reach outside of their networks."""
    texts = filter(None, (node.status.addr, node.description.data_path_address))
    subnets = dict.fromkeys(filter(None, map(_as_subnet, texts)))
    return tuple((subnet, f"the address of node {node.id}") for subnet in subnets)


def _hiding(state: State) -> Sequence[str]:
    """The ingress network, if there is any route that it could hide."""
    ingress = state.ingress_network()
    return (ingress.id,) if ingress and any(map(_routes, state.nodes.values())) else ()


def _routes(item: object) -> Sequence[str]:
    return item.description.host_routes if isinstance(item, Node) else ()


def _task(item: object) -> Task | None:
    return item if isinstance(item, Task) else None


def _service(item: object) -> Service | None:
    return item if isinstance(item, Service) else None


@functools.lru_cache(maxsize=ADDRESSES_REMEMBERED)
def _as_subnet(text: str) -> Subnet | None:
    """An address as a subnet of size one; None for a hostname."""
    try:
        return ipaddress.ip_network(ipaddress.ip_address(text))
    except ValueError:
        return None


class VniError(Exception):
    """No VXLAN id can be allocated: a sentence for the user."""


def _requested_vni(network: Network, taken: Collection[int]) -> int:
    """The VXLAN id in the network's options; 0 if it has none.

    Raises:
        VniError: it is invalid or in use.
    """
    try:
        vni = next(iter(requested_vnis(network.spec.driver.options)), 0)
    except InvalidInputError as error:  # accepted by a manager of an earlier release
        raise VniError(error.message) from None
    if vni and vni in taken:
        raise VniError(f"VXLAN id {vni} is in use")
    return vni


def vni_of(network_id: str) -> int:
    """The preferred VXLAN id of a network, derived from its id."""
    digest = hashlib.blake2b(network_id.encode(), digest_size=8).digest()
    return VNI_MIN + int.from_bytes(digest, "big") % _VNI_COUNT


def allocate_vni(network_id: str, taken: Collection[int]) -> int:
    """Allocates the preferred VXLAN id or the next free one.

    Nodes may still use a removed network for a moment. As ids are spread by hash, a new network does not get a
    VXLAN id that was in use just before.

    Raises:
        VniError: there are none.
    """
    if len(taken) >= _VNI_COUNT:
        raise VniError("no free VXLAN network identifier")
    vni = vni_of(network_id)
    while vni in taken:
        vni = VNI_MIN + (vni + 1 - VNI_MIN) % _VNI_COUNT
    return vni
