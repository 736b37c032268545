"""The volume assignments of this node: what the swarm last said about its volumes and their moves.

They are stored outside the volumes' directory, which may be a disk of its own that is not mounted.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from common.aio.isolated_task import run_whole
from common.encoding.codec import CodecError, decode, encode
from common.errors import ConflictError
from common.model.history import HistoryNote, merge_history_note
from common.model.volume import MovePhase
from common.protocol.volume_messages import (
    AssignedMove,
    AssignedVolume,
    SleepingService,
    VolumeAssignments,
)
from common.system.files import replace_durably, sync_directory
from common.system.quarantine import Quarantine
from worker.volumes.volume import Volume

NODE_REMOVED = "this node was removed from the swarm"
OUTDATED = "it was moved or replaced before the swarm's state was rolled back"
SET_ASIDE = "a restore replaced its data"
KEPT = "it was kept because it may be the last copy of its data"
REPLACED_MAX = 1000
"""How many stale copies are remembered beyond their assignment."""
VANISHED_MAX = 1000
"""How many history notes are remembered for volumes whose directories have disappeared."""
_FROZEN = ".frozen"
"""The suffix that the file gets when a full disk has no room to record a freeze: a rename needs none. After a restart
all volumes that such a file lists are frozen, until a manager sends assignments."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _State:
    """The content of the file."""

    node_id: str = ""
    volumes: Mapping[str, AssignedVolume] = field(default_factory=dict)
    """Without their history notes."""
    moves: Mapping[str, AssignedMove] = field(default_factory=dict)
    """Without their images, which have registry credentials."""
    held: Mapping[str, float] = field(default_factory=dict)
    """The creation time of each claimed or stale volume that this node has had. Only these can be missing."""
    recreated: tuple[str, ...] = ()
    """Volumes that were created or became current after the record that calls them stale, which is about other data."""
    left_behind: Mapping[str, AssignedVolume] = field(default_factory=dict)
    """Stale copies of an earlier membership, and data that was set aside, until a manager assigns them."""
    replaced: Mapping[str, float] = field(default_factory=dict)
    """``restated_at`` of the last stale assignment of each name, oldest first. It outlasts the copy."""
    history_notes: Mapping[str, HistoryNote] = field(default_factory=dict)
    """They outlast assignments and memberships."""
    sleeping_services: tuple[SleepingService, ...] = ()
    unwritten: Mapping[str, float] = field(default_factory=dict)
    """The activated standbys on which no writer has started, each with the date of its seal or 0.0.

    ``manager.data.recovery.failback`` relies on it. Earlier releases, which would not keep it true, drop it.
    """


class AssignedVolumes:
    """Changes take effect in memory at once; ``save`` makes them durable."""

    def __init__(self) -> None:
        self.path: Path | None = None
        self._state = self._saved = _State()
        self._moving: dict[str, AssignedMove] = {}
        self._sleeping_service_of: dict[str, str] = {}  # by the name of a volume
        self._sleeping_service_names: dict[str, str] = {}  # by service id
        self._saving = asyncio.Lock()
        self._is_all_frozen = False
        self._needs_write = False
        """The last write has failed, and may have renamed the file."""
        self._newly_written: set[str] = set()
        """The volumes that the file may still call unwritten."""

    def load(self, path: Path | None) -> None:
        """Reads the file; without one nothing is stored. Blocks.

        Raises:
            OSError: the disk failed.
        """
        self.path = path
        if path is None:
            return
        self._is_all_frozen = not path.exists() and path.with_suffix(_FROZEN).exists()
        found = path.with_suffix(_FROZEN) if self._is_all_frozen else path
        try:
            self._set(decode(_State, found.read_bytes()))
        except FileNotFoundError:
            return
        except CodecError as error:
            _log.warning("cannot read %s: %s", found, error)
            reason = "the volume assignments were damaged: stale copies are unknown until a manager answers"
            Quarantine(path.parent.parent).add(reason, found)
        self._saved, self._needs_write = self._state, self._is_all_frozen

    async def save(self) -> None:
        """Writes the file if anything has changed.

        Raises:
            OSError: the disk is full or failed.
        """
        async with self._saving:
            state, path = self._state, self.path
            if (
                self._is_all_frozen
            ):  # nothing is known about the freeze that the file's name stands for
                return
            is_frozen = any(map(self.is_frozen, self._moving))
            if path is not None and (self._needs_write or state != self._saved):
                self._needs_write = True
                await run_whole(asyncio.to_thread(_write, path, state, is_frozen=is_frozen))
            self._saved, self._needs_write = state, False
            self._newly_written.intersection_update(state.unwritten)

    async def save_freeze(self, names: Iterable[str]) -> None:
        """Makes sure that these frozen volumes are still frozen after a restart, even on a full disk.

        Raises:
            OSError: the disk failed.
        """
        try:
            await self.save()
        except OSError:
            is_renamed = self.path is not None and not self.path.exists()
            if not (is_renamed and all(name in self._saved.volumes for name in names)):
                raise

    # -------------------------------------------------------------------------------- queries

    @property
    def node_id(self) -> str:
        """The id of this node; "" before the first assignments of a membership."""
        return self._state.node_id

    @property
    def moves(self) -> Mapping[str, AssignedMove]:
        """The moves by id, without their images."""
        return self._state.moves

    @property
    def held(self) -> Mapping[str, float]:
        """The creation time of each claimed or stale volume that this node has had."""
        return self._state.held

    @property
    def sleeping_services(self) -> Sequence[SleepingService]:
        """The sleeping services that use an image or volumes of this node."""
        return self._state.sleeping_services

    def sleeping_service_of(self, volume: Volume) -> str:
        """The name of a sleeping service that uses the volume; "" if none does."""
        return self._sleeping_service_of.get(volume.name) or self._sleeping_service_names.get(
            volume.service_id, ""
        )

    def get(self, name: str) -> AssignedVolume | None:
        """The assignment of a volume."""
        found = self._state.volumes.get(name) or self._state.left_behind.get(name)
        if found is not None and found.stale and name in self._state.recreated:
            return AssignedVolume(name=name, services=found.services)
        return found

    def is_needed(self, name: str) -> bool:
        """Whether the swarm keeps the volume from a prune. That it has had a standby does not."""
        found = self.get(name)
        return found is not None and (bool(found.services) or not found.is_claimed)

    def stale(self, name: str) -> str:
        """Why the volume is stale; "" if it is not."""
        found = self.get(name)
        return found.stale if found else ""

    def admits_readers(self, name: str) -> bool:
        """Whether tasks may mount the volume read-only although it is stale."""
        found = self.get(name)
        return found is not None and found.admits_readers

    def history_note(self, name: str, created_at: float) -> HistoryNote | None:
        """What this node remembers about the volume with this name and creation time."""
        found = self._state.history_notes.get(name)
        return found if found is not None and found.created_at == created_at else None

    @property
    def unwritten(self) -> Mapping[str, float]:
        """The volumes on which no writer has started, each with the date of its seal or 0.0."""
        return self._state.unwritten

    def durable_seal(self, name: str) -> float:
        """The date of the volume's seal, if that outlasts a crash; otherwise 0.0."""
        sealed_at = self.unwritten.get(name, 0.0)
        return sealed_at if self._saved.unwritten.get(name) == sealed_at else 0.0

    def was_stale(self, name: str) -> bool:
        """Whether managers of an earlier membership have called the volume stale."""
        found = self._state.left_behind.get(name)
        return found is not None and found.stale not in (NODE_REMOVED, SET_ASIDE, KEPT)

    def is_outdated(self, name: str) -> bool:
        """Whether the volume is stale, although the swarm's state no longer says so."""
        return self.stale(name) == OUTDATED and name in self._state.volumes

    def is_expired(self, name: str) -> bool:
        """Whether the volume is a stale copy that is to be removed."""
        found = self.get(name)
        return found is not None and bool(found.stale) and found.is_expired

    def expired(self) -> list[str]:
        """The stale copies and the volumes of clones that are to be removed."""
        return [
            name
            for name, one in self._state.volumes.items()
            if one.removed_clone_id or (one.is_expired and self.is_expired(name))
        ]

    def removed_clone(self, name: str) -> str:
        """The clone with which the volume is to be deleted, if it carries that id; "" without such an order."""
        found = self._state.volumes.get(name)
        return found.removed_clone_id if found else ""

    def is_replaceable(self, name: str) -> bool:
        """Whether a move may replace the volume's data."""
        found = self.get(name)
        return found is not None and bool(found.stale) and found.is_replaceable

    def move_of(self, name: str) -> AssignedMove | None:
        """The active move of a volume, from or to this node."""
        return self._moving.get(name)

    def is_frozen(self, name: str) -> bool:
        """Whether a move copies the final state of the volume from this node."""
        if self._is_all_frozen:
            return name in self._state.volumes or name in self.unwritten  # nothing can be saved
        move = self._moving.get(name)
        return (
            move is not None and move.phase is MovePhase.SYNCING and move.source_id == self.node_id
        )

    # -------------------------------------------------------------------------------- changes

    def assign(
        self, node_id: str, assignments: VolumeAssignments, existing: Mapping[str, Volume]
    ) -> None:
        """Replaces the assignments."""
        before, self._is_all_frozen = self._state, False
        volumes = {one.name: replace(one, history_note=None) for one in assignments.volumes}
        replaced = _replaced(before.replaced, volumes.values())
        held = {
            name: existing[name].created_at if name in existing else before.held[name]
            for name, volume in volumes.items()
            if (volume.is_claimed or volume.stale) and (name in existing or name in before.held)
        }
        for one in volumes.values():
            is_outdated = _is_outdated(one, before.replaced)
            if is_outdated and one.name in existing:
                volumes[one.name] = replace(one, stale=OUTDATED)
            elif one.is_claimed and (is_outdated or one.is_unconfirmed):
                held.setdefault(one.name, 0.0)  # if it is missing, no task creates an empty one
        recreated = tuple(
            name
            for name, one in volumes.items()
            if one.stale and (name in before.recreated or _has_returned(one, before))
        )
        self._set(
            _State(
                node_id=node_id,
                volumes=volumes,
                moves={move.id: replace(move, images=()) for move in assignments.moves},
                held=held,
                recreated=recreated,
                left_behind={
                    name: one for name, one in before.left_behind.items() if name not in volumes
                },
                replaced=replaced,
                history_notes=_history_notes(
                    before.history_notes, assignments.volumes, existing, recreated
                ),
                sleeping_services=assignments.sleeping_services,
                unwritten={
                    name: _seal(at, volumes.get(name)) for name, at in before.unwritten.items()
                },
            )
        )

    def note_created(self, volume: Volume) -> None:
        """Records that a volume was created or installed."""
        self.note_removed(volume.name)
        state, name = self._state, volume.name
        assigned = state.volumes.get(name)
        if assigned is not None and assigned.is_claimed:
            self._state = state = replace(state, held={**state.held, name: volume.created_at})
        if assigned is not None and assigned.stale and name not in state.recreated:
            self._state = replace(state, recreated=(*state.recreated, name))

    def note_activated(self, name: str) -> None:
        """Records that a standby has just become this volume."""
        self._state = replace(self._state, unwritten={**self.unwritten, name: 0.0})

    def note_writer(self, name: str) -> bool:
        """Records that a writer is about to start; returns whether it has to wait for ``save``.

        Raises:
            ConflictError: the volume is sealed.
        """
        if self.unwritten.get(name):
            raise ConflictError(
                f"volume {name} on this node cannot be written: its failover was cancelled",
                hint="mount it read-only, or select it with 'swarmctl volume use'",
            )
        if name in self.unwritten:
            self._newly_written.add(name)
            self._drop_unwritten(name)
        return name in self._newly_written

    def _drop_unwritten(self, name: str) -> None:
        others = {key: at for key, at in self.unwritten.items() if key != name}
        self._state = replace(self._state, unwritten=others)

    def note_removed(self, name: str) -> None:
        """Records that a volume was removed on purpose."""
        self._drop_unwritten(name)
        state = self._state
        if name in state.held or name in state.left_behind or name in state.history_notes:
            self._state = replace(
                state,
                held={key: one for key, one in state.held.items() if key != name},
                left_behind={key: one for key, one in state.left_behind.items() if key != name},
                history_notes={key: one for key, one in state.history_notes.items() if key != name},
            )

    def note_set_aside(self, name: str, reason: str = SET_ASIDE) -> None:
        """Protects replaced or kept data from a prune until a manager knows of it."""
        mark = AssignedVolume(name=name, stale=reason)
        self._state = replace(self._state, left_behind={**self._state.left_behind, name: mark})

    def leave(self, existing: Mapping[str, Volume], *, is_removed: bool) -> None:
        """Ends the membership; stale marks and history notes stay. A removed node's claimed volumes become stale."""
        reasons = {
            name: self.stale(name)
            or (NODE_REMOVED if is_removed and name in self._state.held else "")
            for name in (*self._state.volumes, *self._state.left_behind)
            if name in existing or name in self._state.left_behind
        }
        stale = {name: AssignedVolume(name=name, stale=why) for name, why in reasons.items() if why}
        self._set(_State(left_behind=stale, history_notes=self._state.history_notes))
        self._is_all_frozen = False

    def _set(self, state: _State) -> None:
        self._state = state
        self._moving = {
            name: move
            for move in state.moves.values()
            if move.phase.is_active
            for name in move.volumes
        }
        self._sleeping_service_of = {
            name: one.name for one in state.sleeping_services for name in one.volumes
        }
        self._sleeping_service_names = {one.service_id: one.name for one in state.sleeping_services}


def _seal(sealed_at: float, assigned: AssignedVolume | None) -> float:
    """The seal of an unwritten volume after an assignment, which may be a delayed one."""
    if assigned is None or assigned.stale:
        return sealed_at
    if assigned.sealed_at:
        return max(sealed_at, assigned.sealed_at)
    return sealed_at if assigned.restated_at < sealed_at else 0.0


def _is_outdated(assigned: AssignedVolume, replaced: Mapping[str, float]) -> bool:
    """Whether the assignment calls a copy current by a record that is older than its replacement."""
    is_rolled_back = assigned.restated_at < replaced.get(assigned.name, 0.0)
    return not assigned.stale and (assigned.is_outdated or is_rolled_back)


def _has_returned(assigned: AssignedVolume, before: _State) -> bool:
    """Whether the volume became current after this record, as when a move back is lost. It must not expire."""
    last = before.volumes.get(assigned.name)
    return last is not None and not last.stale and assigned.restated_at < last.restated_at


def _replaced(before: Mapping[str, float], assigned: Iterable[AssignedVolume]) -> dict[str, float]:
    times = dict(before)
    for one in assigned:
        if one.stale:
            times[one.name] = one.restated_at
        elif not _is_outdated(one, before):
            times.pop(one.name, None)
    return dict(sorted(times.items(), key=lambda item: item[1])[-REPLACED_MAX:])


def _history_notes(
    before: Mapping[str, HistoryNote],
    assigned: Iterable[AssignedVolume],
    existing: Mapping[str, Volume],
    recreated: tuple[str, ...],
) -> dict[str, HistoryNote]:
    found = dict(before)
    for name in [name for name in before if name not in existing][:-VANISHED_MAX]:
        del found[name]
    for one in assigned:
        if (volume := existing.get(one.name)) is None:
            continue
        is_stale = bool(one.stale) and one.name not in recreated
        remembered = found.pop(one.name, None)
        if merged := merge_history_note(
            remembered, one.history_note, volume.created_at, is_stale=is_stale
        ):
            found[one.name] = merged
    return found


def _write(path: Path, state: _State, *, is_frozen: bool) -> None:
    """Replaces the file; if that fails, its name still says whether a volume is frozen."""
    frozen = path.with_suffix(_FROZEN)
    try:
        replace_durably(path, encode(state))
    except OSError:
        old, new = (path, frozen) if is_frozen else (frozen, path)
        if old.exists() and (is_frozen or not new.exists()):
            old.replace(new)
            sync_directory(path.parent)
        raise
    frozen.unlink(missing_ok=True)
