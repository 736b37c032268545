"""The inventory of named volumes that the agent reports to the leader."""

from collections.abc import Iterator
from typing import Final

from common.model.stack import STACK_LABEL
from common.model.volume import VolumeFacts, options_digest
from common.protocol.volume_messages import INVENTORY_MAX, VolumeInventory
from worker.volumes.disk import Content
from worker.volumes.local import LocalVolumes, Volume

RECHECK_SECONDS: Final = 2.0
"""Between two checks of the empty and the missing volumes: nothing announces a write or a mount."""
RECHECKS_PER_SECOND_MAX: Final = 100
LISTED_PER_SECOND_MAX: Final = 1000
"""With more empty volumes, or more volumes with data, than these rates allow, the interval grows."""


class Inventory:
    """Builds the inventories of one session. A volume that has data is not read again until its record changes."""

    def __init__(self, volumes: LocalVolumes) -> None:
        self._volumes = volumes
        self._filled: dict[str, Volume] = {}
        self._empty: dict[str, Volume | None] = {}
        """None: the volume is missing."""

    @property
    def recheck_seconds(self) -> float | None:
        """The interval for ``take(recheck=True)``; None while no volume is empty or missing."""
        if not self._empty:
            return None
        return max(
            RECHECK_SECONDS,
            len(self._empty) / RECHECKS_PER_SECOND_MAX,
            len(self._filled) / LISTED_PER_SECOND_MAX,
        )

    async def take(self, *, recheck: bool) -> VolumeInventory:
        """The current inventory. ``recheck`` also reads the volumes that were empty or missing before.

        Raises:
            SystemFailureError: the disk failed.
        """
        if recheck:
            self._empty = {}
        while unread := {name: one for name, one in self._plain() if not self._knows(name, one)}:
            for name, content in (await self._volumes.contents(unread)).items():
                volume = unread[name]
                self._filled.pop(name, None)
                self._empty.pop(name, None)
                if volume is not None and content is Content.DATA:
                    self._filled[name] = volume
                else:
                    self._empty[name] = volume
        plain = dict(self._plain())
        self._filled = {name: one for name, one in self._filled.items() if name in plain}
        self._empty = {name: one for name, one in self._empty.items() if name in plain}
        facts = [*map(self._facts, self._named()), *self._missing()]
        if len(facts) <= INVENTORY_MAX:
            return VolumeInventory(volumes=tuple(facts))
        facts.sort(key=lambda one: not self._is_needed(one.name))
        return VolumeInventory(volumes=tuple(facts[:INVENTORY_MAX]), is_truncated=True)

    def _named(self) -> Iterator[Volume]:
        """A service may refer to an anonymous volume by its generated name."""
        assigned, failures = self._volumes.assigned, self._volumes.failures
        readable = (one for one in self._volumes.all() if one.name not in failures)
        return (one for one in readable if not one.is_anonymous or assigned.get(one.name))

    def _plain(self) -> Iterator[tuple[str, Volume | None]]:
        yield from ((volume.name, volume) for volume in self._named() if not volume.options)
        yield from ((facts.name, None) for facts in self._missing())

    def _knows(self, name: str, volume: Volume | None) -> bool:
        return any(name in known and known[name] is volume for known in (self._filled, self._empty))

    def _facts(self, volume: Volume) -> VolumeFacts:
        return VolumeFacts(
            name=volume.name,
            created_at=volume.created_at,
            has_data=volume.name in self._filled and not volume.options,
            options_digest=options_digest(volume.options),
            move_id=volume.move_id,
            was_stale=self._volumes.assigned.was_stale(volume.name),
            is_outdated=self._volumes.assigned.is_outdated(volume.name),
            stack=volume.labels.get(STACK_LABEL, ""),
            restore_id=volume.restore_id,
            is_imported=volume.is_imported,
            is_damaged=volume.is_damaged,
            clone_id=volume.clone_id,
            activated_digest=volume.activated_digest,
            is_unwritten=volume.name in self._volumes.assigned.unwritten,
            sealed_at=self._volumes.assigned.durable_seal(volume.name),
            history_note=self._volumes.assigned.history_note(volume.name, volume.created_at),
        )

    def _missing(self) -> Iterator[VolumeFacts]:
        for name, created_at in self._volumes.assigned.held.items():
            failure = self._volumes.failures.get(name, "")
            if failure or self._volumes.is_missing(name):
                yield VolumeFacts(
                    name=name,
                    created_at=created_at,
                    is_missing=True,
                    history_note=self._volumes.assigned.history_note(name, created_at),
                    failure=failure,
                )

    def _is_needed(self, name: str) -> bool:
        volumes = self._volumes
        return bool(
            volumes.assigned.get(name)
            or volumes.assigned.move_of(name)
            or any(map(volumes.is_task, volumes.users(name)))
        )
