"""Decides which nodes keep the images that services need and no registry has: periodically, and for each new image."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from random import Random  # noqa: TID251 - only named as a type
from typing import Final, Never
from zlib import crc32

from common.aio.doorbell import Doorbell
from common.model.node import Availability, Node, NodeState, Role
from common.model.placement import Placement
from common.protocol.image_messages import HeldImage
from common.services.constraints import node_satisfies, parse_constraints, runs_on
from common.system.clock import Clock
from manager.images.catalog import Catalog, digests_of
from manager.images.copies import Copies, keepers
from manager.images.needs import SERVICES_PER_TURN, Needs
from manager.store.state import State

LOOK_SECONDS: Final = 10.0
PAUSE_SECONDS: Final = 1.0
"""The least time between two looks, when services get new images."""
CHECKS_MAX: Final = 20_000
"""Nodes that are looked at in one round for further copies. What remains is for the next rounds."""

Kept = Mapping[str, tuple[str, ...]]
"""By node: the images that it is to keep, as "docker.io/library/web@sha256:…"."""
_log = logging.getLogger("swarmd.images")


@dataclass(slots=True)
class _Round:
    """What one look at all services needs."""

    nodes: Collection[Node]
    """Those that can get another image: connected, and with room."""
    managers: Collection[Node]
    """Those of managers among them."""
    removed: Collection[tuple[str, str]]
    """Nodes and images that they were to keep, and that were removed there."""
    needed: Mapping[str, list[Placement]]
    """By image: where the services that need it may run."""
    checks: int = CHECKS_MAX
    """So many nodes may still be looked at."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Keepers:
    """The nodes that keep an image, as the last look has found them."""

    nodes: tuple[str, ...] = ()
    given: tuple[str, ...] = ()
    """Those that did not have it when they were chosen."""
    removed_from: tuple[str, ...] = ()
    """Nodes from which it was removed since they were chosen."""


_NONE: Final = _Keepers()


class ImageKeeping:
    """Decides while ``run`` runs."""

    def __init__(
        self,
        state: Callable[[], State],
        catalog: Catalog,
        local_needs: Callable[[], Awaitable[Needs]],
        is_connected: Callable[[str], bool],
        clock: Clock,
        rng: Random,
    ) -> None:
        """``local_needs`` gives the needs of services, with ``placements`` of the images that no registry has."""
        self._state, self._catalog, self._local_needs = state, catalog, local_needs
        self._digests: Collection[str] = ()
        """All that services needed at the last look."""
        self._doorbell = Doorbell(clock)
        self._is_connected, self._clock, self._rng = is_connected, clock, rng
        self._keepers: Mapping[str, _Keepers] = {}
        """By image."""
        self._kept: Kept = {}
        """The same by node."""
        self._removed: set[tuple[str, str]] = set()
        """Nodes and images that they were to keep, and no longer had, since the last look."""

    async def run(self, keep: Callable[[Kept], None]) -> Never:
        """Tells ``keep`` after each look, until cancelled."""
        while True:
            await self._clock.sleep(PAUSE_SECONDS)
            await self._doorbell.wait(LOOK_SECONDS - PAUSE_SECONDS)
            try:
                keep(await self.look())
            except Exception:  # noqa: BLE001 - the leader's other work goes on without further copies
                _log.exception("cannot decide which nodes should keep image copies")

    def note_needed(self, digest: str) -> None:
        """A service or a tag has this digest now: a new one is copied without waiting for the next round."""
        if digest and digest not in self._digests:
            self._doorbell.ring()

    def may_get(self, node_id: str, image: str) -> bool:
        """Whether a node may have an image because it keeps it.

        One that was chosen because it said that it has the image gets nothing: a worker may say so of any image.
        """
        return node_id in self._keepers.get(image, _NONE).given

    def note_removed(self, node_id: str, images: Collection[HeldImage]) -> None:
        """A node no longer has these; or it has them soon, with other names."""
        digests = frozenset(digest for image in images for digest in digests_of(image))
        if digests:
            kept = self._kept.get(node_id, ())
            self._removed.update(
                (node_id, image) for image in kept if image.partition("@")[2] in digests
            )

    async def look(self) -> Kept:
        """Decides anew; what is well kept stays where it is."""
        needs = await self._local_needs()
        state, self._digests = self._state(), needs.digests
        nodes = [
            node
            for node in state.nodes.values()
            if self._is_connected(node.id) and not node.description.disk_fault
        ]
        managers = [node for node in nodes if node.spec.role is Role.MANAGER]
        removed, self._removed = self._removed, set()
        this = _Round(nodes=nodes, managers=managers, removed=removed, needed=needs.placements)
        images = [*this.needed]
        self._rng.shuffle(images)  # so that each has its turn where there are too many
        found: dict[str, _Keepers] = {}
        for number, image in enumerate(images):
            found[image] = self._keepers_of(image, this)
            if number % SERVICES_PER_TURN == 0:
                await asyncio.sleep(0)
        self._keepers, self._kept = found, _by_node(found)
        return self._kept

    def _keepers_of(self, image: str, this: _Round) -> _Keepers:
        digest, last = image.partition("@")[2], self._keepers.get(image, _NONE)

        def has(node: str) -> bool:
            return self._catalog.has(node, digest)

        gone = [
            node
            for node in last.nodes
            if not has(node)
            and self._is_connected(node)
            and (node not in last.given or (node, image) in this.removed)
        ]
        removed_from = [*(node for node in last.removed_from if not has(node)), *gone]
        copies = Copies(
            before=tuple(node for node in last.nodes if node not in gone),
            removed_from=removed_from,
            has=has,
            is_fit=self._is_fit,
        )
        nodes = copies.before if copies.are_enough() else self._choose(image, copies, this)
        return _Keepers(
            nodes=tuple(nodes),
            given=tuple(
                node
                for node in nodes
                if node in last.given or (node not in copies.before and not has(node))
            ),
            removed_from=tuple(dict.fromkeys(removed_from)),
        )

    def _choose(self, image: str, copies: Copies, this: _Round) -> tuple[str, ...]:
        digest, placements = image.partition("@")[2], this.needed[image]
        holders = [node for _, nodes in self._catalog.find(digest) for node in nodes]
        managers = [node.id for node in this.managers if _has_platform(node, placements)]
        managers.sort(key=lambda node: crc32(f"{image} {node}".encode()))  # spreads the images
        return keepers(copies, holders, managers, self._workers(this, placements))

    def _is_fit(self, node_id: str) -> bool:
        node = self._state().nodes.get(node_id)
        return (
            node is not None
            and node.status.state is not NodeState.DOWN  # a short absence moves no copy
            and not node.description.disk_fault
            and (node.spec.role is Role.MANAGER or node.spec.availability is not Availability.DRAIN)
        )

    def _workers(self, this: _Round, placements: Collection[Placement]) -> Iterator[str]:
        """Nodes that may get a task of one of the services."""
        nodes, start = this.nodes, self._rng.randrange(len(this.nodes) or 1)
        for node in (*islice(nodes, start, None), *islice(nodes, start)):
            if not this.checks:
                return
            this.checks -= 1
            allowed = [one for one in placements if _is_allowed(node, one)]
            if node.spec.availability is Availability.ACTIVE and _has_platform(node, allowed):
                yield node.id


def _is_allowed(node: Node, placement: Placement) -> bool:
    return node_satisfies(parse_constraints(placement.constraints), node)


def _has_platform(node: Node, placements: Collection[Placement]) -> bool:
    """Whether an image that is placed so runs on a node."""
    has = node.description.platform
    return any(
        not placement.platforms or any(runs_on(image, has) for image in placement.platforms)
        for placement in placements
    )


def _by_node(keepers_of: Mapping[str, _Keepers]) -> Kept:
    kept: dict[str, list[str]] = {}
    for image in sorted(keepers_of):
        for node in keepers_of[image].nodes:
            kept.setdefault(node, []).append(image)
    return {node: tuple(images) for node, images in kept.items()}
