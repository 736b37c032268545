"""Attaches a container's sandbox to exactly the wanted networks. Each step can be repeated after a crash."""

import ipaddress
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from itertools import count

from common.errors import NotFoundError, SwarmdError, SystemFailureError
from worker.kernel.net import links
from worker.kernel.net.netns import NetworkNamespace
from worker.network.attachment import Attachment, Join, default_gateway, gateway_of
from worker.network.builtin import GATEWAY, GATEWAY_ID
from worker.network.drivers import Driver
from worker.network.endpoint_options import apply_options, interface_name
from worker.network.sandboxes import Sandboxes

GATEWAY_JOIN = Join(network_id=GATEWAY_ID, network_name=GATEWAY)


class NetworkConnector:
    """Calls the drivers of the networks; one call at a time."""

    def __init__(
        self,
        sandboxes: Sandboxes,
        drivers: Sequence[Driver],
        ensure_gateway: Callable[[], Awaitable[None]],
    ) -> None:
        self.sandboxes = sandboxes
        self._drivers = drivers
        self._ensure_gateway = ensure_gateway

    async def attach(
        self, container_id: str, joins: Sequence[Join], present: Sequence[Attachment] | None
    ) -> Sequence[Attachment]:
        """Attaches the container to all networks, and to the gateway bridge if it needs one.

        Args:
            container_id: the container.
            joins: the networks.
            present: its current attachments; None if it does not run.

        Raises:
            SwarmdError: a network cannot be joined.
            OSError: the kernel or the disk refused. Nothing that is new is left.
        """
        runs = present is not None
        self._have_sandbox(container_id, runs=runs)
        had = {found.network_id: found for found in present or ()}
        made: list[Attachment] = []
        with self.sandboxes.inside(container_id) as inside:
            try:
                if not joins:
                    inside.socket.run([links.loopback_up()])
                kept = {GATEWAY_ID, *(join.network_id for join in joins)}
                await self._leave(container_id, inside, had, but=kept)
                taken = {interface_name(join, "") for join in joins}

                async def add(join: Join) -> None:
                    before = had.get(join.network_id)
                    interface = before.interface if before else interface_name(join, "")
                    interface = interface or _free_name(inside, taken, runs=runs)
                    taken.add(interface)
                    made.append(await self._join(container_id, inside, join, interface))

                for join in joins:
                    await add(join)
                if self._needs_gateway(joins, made):
                    await self._ensure_gateway()
                    await add(GATEWAY_JOIN)
                elif GATEWAY_ID in had:
                    await self._leave(container_id, inside, {GATEWAY_ID: had[GATEWAY_ID]})
                for version in (4, 6):
                    _set_default_route(inside, made, version, is_new=not runs)
            except (OSError, SwarmdError):
                new = {found.network_id: found for found in made if found.network_id not in had}
                if runs:
                    await self._leave(container_id, inside, new)
                else:
                    await self.take_away(container_id)
                raise
        return made

    def _have_sandbox(self, container_id: str, *, runs: bool) -> None:
        """Creates the container's namespace, or finds it. A running container cannot get a new one."""
        if runs and not self.sandboxes.is_there(container_id):
            raise SystemFailureError(
                f"the network namespace of container {container_id} no longer exists",
                hint="restart the container",
            )
        self.sandboxes.make(container_id)

    async def take_away(self, container_id: str) -> None:
        """Takes the namespace away, and all that the drivers have for it; may be called again."""
        self.sandboxes.remove(container_id)
        for driver in self._drivers:
            await driver.forget(container_id)

    async def keep_only(self, places: Mapping[str, Collection[str]]) -> None:
        """Removes the containers' links on all other networks."""
        for driver in self._drivers:
            await driver.keep_only(places)

    async def repair(self, container_id: str, places: Sequence[Attachment]) -> None:
        """Repairs the links of a running container on the networks that are known now.

        Raises:
            SwarmdError: it cannot be had.
            OSError: the kernel or the disk refused.
        """
        known = [place for place in places if self._driver(place.network_id) is not None]
        if not known or not self.sandboxes.is_there(container_id):
            return
        with self.sandboxes.inside(container_id) as inside:
            before = {
                place.interface: links.look(inside.socket, place.interface) for place in known
            }
            for place in known:
                driver = self._driver(place.network_id)
                if driver is not None:
                    await driver.join(container_id, inside, again(place), place.interface)
                    apply_options(inside, place.interface, again(place))
            is_changed = before != {name: links.look(inside.socket, name) for name in before}
            for version in (4, 6):
                # What a container has made of its default route stays. A network that it was just joining when swarmd
                # was killed has taken it along.
                if is_changed or not links.has_default_route(inside.socket, version):
                    _set_default_route(inside, places, version, is_new=True)

    async def _join(
        self, container_id: str, inside: NetworkNamespace, join: Join, interface: str
    ) -> Attachment:
        driver = self._driver(join.network_id)
        if driver is None:
            raise NotFoundError(f"network {join.network_id} not found")
        place = await driver.join(container_id, inside, join, interface)
        apply_options(inside, interface, join)
        return replace(
            place,
            gateway_priority=join.gateway_priority,
            links=join.links,
            link_local=join.link_local,
        )

    async def _leave(
        self,
        container_id: str,
        inside: NetworkNamespace,
        places: Mapping[str, Attachment],
        but: Collection[str] = (),
    ) -> None:
        for network_id, attachment in places.items():
            driver = self._driver(network_id)
            if driver is not None and network_id not in but:
                await driver.leave(container_id, inside, attachment)

    def _needs_gateway(self, joins: Sequence[Join], made: Sequence[Attachment]) -> bool:
        if any(found.gateway for found in made):
            return False
        if any(join.needs_gateway for join in joins):
            return True
        drivers = ((join.network_id, self._driver(join.network_id)) for join in joins)
        return any(driver is not None and driver.needs_gateway(key) for key, driver in drivers)

    def _driver(self, network_id: str) -> Driver | None:
        return next((driver for driver in self._drivers if driver.has(network_id)), None)


def _free_name(inside: NetworkNamespace, taken: Collection[str], *, runs: bool) -> str:
    """The first of eth0, eth1 … that is free. A start that is repeated after a crash gets the same names."""
    if runs:
        return links.free_name(inside.socket, taken)
    return next(name for number in count() if (name := f"eth{number}") not in taken)


def again(place: Attachment) -> Join:
    """The request that leads to the same attachment again."""
    return Join(
        network_id=place.network_id,
        network_name=place.network,
        address=place.address,
        address6=place.address6,
        mac_address=place.mac_address,
        aliases=place.aliases,
        driver_opts=place.driver_opts,
        gateway_priority=place.gateway_priority,
        task_id=place.task_id,
        links=place.links,
        link_local=place.link_local,
        without_ipv6=not place.address6,
    )


def _set_default_route(
    inside: NetworkNamespace, attachments: Sequence[Attachment], version: int, *, is_new: bool
) -> None:
    """Sets the default route of that version of IP."""
    way = default_gateway(attachments, version)
    if way is not None:
        gateway = ipaddress.ip_address(gateway_of(way, version))
        links.set_default_route(inside.socket, way.interface, gateway)
    elif not is_new:
        links.drop_default_route(inside.socket, version)
