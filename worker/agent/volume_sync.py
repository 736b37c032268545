"""The agent's part in volumes: applies their assignments, runs the work on them, and reports the inventory."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final, Never, Protocol, Self

from common.errors import ConflictError, NotFoundError, SwarmdError
from common.model.restore import AssignedRestore
from common.protocol.byte_stream import ByteStream
from common.protocol.channel import Channel
from common.protocol.volume_messages import (
    MOVE_REPORTS_MAX,
    AssignedComparison,
    AssignedMove,
    AssignedPart,
    MoveImage,
    MoveReports,
    PairReports,
    SendVolumes,
    VolumeAssignments,
    VolumeInventory,
)
from common.services.service_labels import PullPolicy
from common.system.clock import Clock
from worker.agent.attempts import Attempts
from worker.agent.interfaces import Images
from worker.agent.read_checks import ReadChecks
from worker.agent.standby_sync import StandbySync
from worker.volumes.deletion import delete_copy
from worker.volumes.inventory import Inventory
from worker.volumes.local import LocalVolumes

if TYPE_CHECKING:
    from worker.agent.backups.part import PartSaver
    from worker.volumes.clones.copier import Copier
    from worker.volumes.freezer import VolumeFreezer
    from worker.volumes.moves.source import MoveSource
    from worker.volumes.moves.target import MoveTarget
    from worker.volumes.peers.dialing import SourceLinks, TargetDependencies
    from worker.volumes.restores.target import RestoreTarget
    from worker.volumes.standbys.old_copy import OldCopy

GATHER_SECONDS: Final = 0.05
"""The shortest time between two reports. The first change after a pause is reported at once."""
RETRY_SECONDS: Final = 10.0
"""After the disk has failed."""
_log = logging.getLogger(__name__)


class NodeImages(Images, Protocol):
    """The images of this node."""

    def has(self, image: str) -> bool:
        """Whether an image is here."""
        ...


class VolumeSync:
    """The ``AssignmentHandler`` of volumes. It outlives sessions, so that moves continue under a new leader."""

    messages = (VolumeAssignments, SendVolumes)

    def __init__(
        self,
        volumes: LocalVolumes,
        images: NodeImages,
        clock: Clock,
        new_saver: Callable[[AssignedPart], "PartSaver"],
        freezer: Callable[[], "VolumeFreezer"],
    ) -> None:
        self._volumes, self._images, self._clock = volumes, images, clock
        self._sources: Attempts[AssignedMove, MoveSource] = Attempts(self._new_source)
        self._targets: Attempts[AssignedMove, MoveTarget] = Attempts(self._new_target)
        self._parts: Attempts[AssignedPart, PartSaver] = Attempts(new_saver)
        self._restores: Attempts[AssignedRestore, RestoreTarget] = Attempts(self._new_restore)
        self.standbys = StandbySync(volumes, clock, freezer, self._target_dependencies)
        self._read_checks = ReadChecks(volumes)
        self._old_copies: Attempts[AssignedComparison, OldCopy] = Attempts(self._new_old_copy)
        self._comparing = asyncio.Lock()
        self._freezer = freezer
        self._copier: Copier | None = None
        self.on_send_volumes: Callable[[SendVolumes], None] = lambda _: None
        """Called when the leader relays a stream for a target that cannot reach this node."""
        self._node_id = ""
        self._resumed: frozenset[str] = frozenset()
        """The moves that an earlier agent knew."""
        self._copying: set[str] = set()
        self._is_reporting = False
        """Whether the manager of the current session has sent assignments."""

    # ------------------------------------------------------------------------------ the session

    def handle(self, message: VolumeAssignments | SendVolumes) -> None:
        """Handles a message without waiting: the task assignments that follow it depend on it."""
        if isinstance(message, SendVolumes):
            self.on_send_volumes(message)
            return
        moves = [move for move in message.moves if move.phase.is_active]
        self._sources.assign({one.id: one for one in moves if one.source_id == self._node_id})
        self._targets.assign({one.id: one for one in moves if one.source_id != self._node_id})
        self._parts.assign({part.id: part for part in message.parts})
        self._restores.assign({restore.id: restore for restore in message.restores})
        self.standbys.assign(self._node_id, message.standbys)
        self.standbys.assign_archives(self._node_id, message.archives)
        self._read_checks.assign(message.read_checks)
        self._old_copies.assign(message.comparisons)
        self._is_reporting = True
        self._volumes.membership.assign(self._node_id, message)

    async def report(self, channel: Channel) -> Never:
        """Sends the inventory and the progress of moves during a session, once its manager has sent assignments."""
        changed, clock = self._volumes.changed, self._clock
        inventory = Inventory(self._volumes)
        sent_inventory: VolumeInventory | None = None
        sent_reports: MoveReports | None = None
        sent_pairs = PairReports()
        await changed.until(lambda: self._is_reporting)
        checked_at = clock.monotonic()
        while True:
            count, reports = (
                changed.count,
                self._reports(),
            )  # before the inventory that INSTALLED needs
            interval = inventory.recheck_seconds
            is_due = interval is None or clock.monotonic() >= checked_at + interval
            checked_at = clock.monotonic() if is_due else checked_at
            try:
                current = await inventory.take(recheck=is_due)
            except SwarmdError as error:
                _log.warning("cannot read the volumes: %s", error)
                await clock.sleep(RETRY_SECONDS)
                continue
            if current != sent_inventory:
                await channel.send(sent_inventory := current)
            if reports != sent_reports:
                await channel.send(sent_reports := reports)
            if (pairs := self.standbys.pair_reports()) != sent_pairs:
                await channel.send(sent_pairs := pairs)
            await clock.sleep(GATHER_SECONDS)
            interval = inventory.recheck_seconds
            left = None if interval is None else checked_at + interval - clock.monotonic()
            await changed.after(count, left)

    def end_session(self) -> None:
        """The next manager may be of a release that does not know these messages."""
        self._read_checks.assign(())  # it gets no result from before its own request
        self._is_reporting = False

    def _reports(self) -> MoveReports:
        moves = {
            key: one.progress for key, one in self._sources.by_id.items() if one.progress.error
        }
        moves |= {key: one.progress for key, one in self._targets.active().items()}
        old_copies = self._old_copies.active().items()
        return MoveReports(
            moves=dict(islice(moves.items(), MOVE_REPORTS_MAX)),
            parts={key: one.progress for key, one in self._parts.active().items()},
            restores={key: one.progress for key, one in self._restores.active().items()},
            standbys=self.standbys.reports(),
            local_sources=self.standbys.source_reports(is_local=True),
            read_checks=self._read_checks.results,
            leftovers=tuple(self._volumes.membership.leftovers()[:MOVE_REPORTS_MAX]),
            comparisons={key: copy.result for key, copy in old_copies if copy.result},
        )

    # -------------------------------------------------------------------------------- the agent

    def for_agent(self, node_id: str, links: "SourceLinks") -> Self:
        """Prepares for a new agent, before its first session."""
        self._node_id, self._links = node_id, links
        self._resumed = frozenset(self._volumes.assigned.moves)
        self._is_reporting = False
        self.standbys.restore(node_id)
        return self

    async def run(self) -> Never:
        """Follows the assignments until cancelled. Stored ones only protect volumes, and continue pairs."""
        changed = self._volumes.changed
        async with asyncio.TaskGroup() as group:
            self._group = group
            group.create_task(self.standbys.run())
            await changed.until(lambda: self.standbys.is_assigned)
            group.create_task(self._remove_expired())
            group.create_task(self._read_checks.run())
            group.create_task(self._old_copies.run(changed))
            for attempts in (self._sources, self._targets, self._parts, self._restores):
                group.create_task(attempts.run(changed))
            while True:
                count = changed.count
                await changed.after(count, None if await self._settle() else RETRY_SECONDS)
        raise AssertionError("unreachable: runs until cancelled")

    async def _settle(self) -> bool:
        """Stores the assignments and applies the outcome of moves; returns False if the disk failed."""
        await self._volumes.membership.save()
        try:
            await self._volumes.membership.end_moves(keeps_unlisted=True)
        except SwarmdError as error:
            _log.warning("cannot complete a move: %s", error)
            return False
        return True

    def _new_source(self, move: AssignedMove) -> "MoveSource":
        from worker.volumes.moves.source import MoveSource  # noqa: PLC0415 - rarely needed

        return MoveSource(move, self._volumes, self._clock)

    def _new_target(self, move: AssignedMove) -> "MoveTarget":
        from worker.volumes.moves.target import MoveTarget  # noqa: PLC0415 - rarely needed

        return MoveTarget(move, self._target_dependencies(), is_resumed=move.id in self._resumed)

    def _new_old_copy(self, assigned: AssignedComparison) -> "OldCopy":
        from worker.volumes.standbys.old_copy import OldCopy  # noqa: PLC0415 - rarely needed

        turn_off, boot_clock = self.standbys.tracker.turn_off, self.standbys.boot_clock
        return OldCopy(assigned, self._volumes, self._clock, boot_clock, self._comparing, turn_off)

    def _target_dependencies(self) -> "TargetDependencies":
        from worker.volumes.peers.dialing import TargetDependencies  # noqa: PLC0415 - rarely needed
        from worker.volumes.peers.loopback import LoopbackLinks  # noqa: PLC0415 - as above

        return TargetDependencies(
            volumes=self._volumes,
            links=LoopbackLinks(self._links, self._node_id, self.serve_node, lambda: self._group),
            pull=self._pull,
            has_image=self._images.has,
            settle=self._settle,
            await_archive=self.standbys.await_archive,
            clock=self._clock,
            copying=self._copying,
        )

    def _new_restore(self, assigned: AssignedRestore) -> "RestoreTarget":
        from worker.volumes.restores.target import RestoreTarget  # noqa: PLC0415 - rarely needed

        if assigned.source.clone is None:
            return RestoreTarget(assigned, self._volumes, self._clock)
        from worker.volumes.clones.copier import Copier  # noqa: PLC0415 - as above
        from worker.volumes.clones.target import CloneRestore  # noqa: PLC0415 - as above

        self._copier = self._copier or Copier(
            self._volumes, self._freezer(), self.standbys.kept, self._clock
        )
        return CloneRestore(
            assigned, assigned.source.clone, self._volumes, self._copier, self._clock
        )

    async def _pull(self, image: MoveImage) -> None:
        policy = next((one for one in PullPolicy if one.value == image.pull_policy), None)
        await self._images.ensure(
            image.image, policy=policy, auth=image.registry_auth, task_id=image.task_id
        )

    async def _remove_expired(self) -> Never:
        volumes = self._volumes
        while True:
            count, seconds = volumes.changed.count, None
            for name in volumes.assigned.expired() if self._is_reporting else ():
                remove = partial(volumes.remove, name, only_if=lambda one: self._is_due(one.name))
                try:
                    kind = "clone's" if volumes.assigned.removed_clone(name) else "expired stale"
                    what = f"the {kind} copy of volume {name}"
                    await delete_copy(what, remove, is_confirmed=self._is_due(name))
                except (NotFoundError, ConflictError):
                    continue  # it is gone, or a standalone container or a move still has it
                except SwarmdError as error:
                    _log.warning("cannot remove the expired volume %s: %s", name, error)
                    seconds = RETRY_SECONDS
            await volumes.changed.after(count, seconds)

    def _is_due(self, name: str) -> bool:
        """The order for a clone applies to its own volume only, whatever else the assignment says."""
        if clone_id := self._volumes.assigned.removed_clone(name):
            volume = self._volumes.find(name)
            return volume is not None and volume.clone_id == clone_id
        return self._volumes.assigned.is_expired(name)

    # ------------------------------------------------------------------------------ other nodes

    async def serve_node(self, stream: ByteStream, node_id: str) -> None:
        """Serves a stream of the node with this certificate."""
        await self._serve(stream, node_id=node_id, move_id=None)

    async def serve_relayed(self, stream: ByteStream, move_id: str) -> None:
        """Serves a stream that the leader relays for the target of this move or standby."""
        await self._serve(stream, node_id=None, move_id=move_id)

    async def _serve(self, stream: ByteStream, *, node_id: str | None, move_id: str | None) -> None:
        from worker.volumes.peers.serving import serve_stream  # noqa: PLC0415 - as above

        await serve_stream(
            stream,
            lambda key: (
                self._sources.by_id.get(key)
                or self.standbys.sources.by_id.get(key)
                or self.standbys.archives.by_id.get(key)
            ),
            self._volumes,
            node_id=node_id,
            move_id=move_id,
        )
