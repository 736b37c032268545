"""The tables of volume copies and moves, with their indexes."""

from collections.abc import Collection, Mapping

from common.model.service import Service
from common.model.volume import VolumeCopy, VolumeMove, VolumeUser, copy_id
from common.services.service_volumes import slot_keys, slot_of_volume, volume_keys
from manager.store.indexes import ObjectsByKey, ObjectsByKeys


class VolumeTables:
    """Part of ``State``. Returned collections are live: read them without awaiting in between."""

    def __init__(self, copies: Mapping[str, VolumeCopy]) -> None:
        self._copies = copies
        self._by_name: ObjectsByKey[VolumeCopy] = ObjectsByKey(lambda copy: copy.name)
        self._by_node: ObjectsByKey[VolumeCopy] = ObjectsByKey(lambda copy: copy.node_id)
        self._by_host: ObjectsByKey[VolumeCopy] = ObjectsByKey(_host_key)
        self._by_service: ObjectsByKeys[str, VolumeCopy] = ObjectsByKeys(
            lambda copy: {user.service for user in copy.users}
        )
        self._claims: dict[tuple[str, VolumeUser], str] = {}
        self._moves_by_node: ObjectsByKeys[str, VolumeMove] = ObjectsByKeys(
            lambda move: (move.source_id, move.target_id)
        )
        self._moves_by_name: ObjectsByKeys[str, VolumeMove] = ObjectsByKeys(
            lambda move: move.volumes
        )
        self._mounting: ObjectsByKeys[str, Service] = ObjectsByKeys(volume_keys)

    def copy(self, name: str, node_id: str) -> VolumeCopy | None:
        """The copy of a volume on a node."""
        return self._copies.get(copy_id(name, node_id))

    def named(self, name: str) -> Collection[VolumeCopy]:
        """The copies of a volume."""
        return self._by_name.of(name)

    def on_node(self, node_id: str) -> Collection[VolumeCopy]:
        """The copies on a node, which may be removed already."""
        return self._by_node.of(node_id)

    def on_same_host(self, copy: VolumeCopy) -> list[VolumeCopy]:
        """The other copies of the volume on nodes with the same name."""
        return [other for other in self._by_host.of(_host_key(copy)) if other.id != copy.id]

    def of_service(self, name: str) -> Collection[VolumeCopy]:
        """The copies that a service has claimed; it may be removed already."""
        return self._by_service.of(name)

    def claimed(self, name: str, user: VolumeUser) -> VolumeCopy | None:
        """The copy of a volume that a slot has claimed."""
        return self._copies.get(self._claims.get((name, user), ""))

    def services_mounting(self, name: str) -> list[Service]:
        """The services whose specs refer to a volume."""
        per_slot = (service for key in slot_keys(name) for service in self._mounting.of(key))
        return [
            *self._mounting.of(name),
            *(service for service in per_slot if slot_of_volume(service, name) is not None),
        ]

    def moves_of_node(self, node_id: str) -> Collection[VolumeMove]:
        """The moves from and to a node, including those that have ended."""
        return self._moves_by_node.of(node_id)

    def moves_of(self, name: str) -> Collection[VolumeMove]:
        """The moves of a volume, including those that have ended."""
        return self._moves_by_name.of(name)

    def copy_claims(self, source: "VolumeTables", service_name: str) -> None:
        """Copies what ``claimed`` and, for one service, ``of_service`` read."""
        self._claims = source._claims.copy()  # noqa: SLF001 - the same class
        self._by_service.copy_group(source._by_service, service_name)  # noqa: SLF001

    def note_copy(self, old: VolumeCopy | None, new: VolumeCopy | None) -> None:
        """Takes in a created, changed or deleted copy."""
        for index in (self._by_name, self._by_node, self._by_host, self._by_service):
            index.note(old, new)
        if old and new and old.users is new.users:
            return
        if old:
            for user in old.users:
                if self._claims.get((old.name, user)) == old.id:  # else another copy has it already
                    del self._claims[old.name, user]
        if new:
            self._claims.update({(new.name, user): new.id for user in new.users})

    def note_move(self, old: VolumeMove | None, new: VolumeMove | None) -> None:
        """Takes in a created, changed or deleted move."""
        self._moves_by_node.note(old, new)
        self._moves_by_name.note(old, new)

    def note_service(self, old: Service | None, new: Service | None) -> None:
        """Takes in a created, changed or deleted service."""
        self._mounting.note(old, new)


def _host_key(copy: VolumeCopy) -> str:
    return f"{copy.name}@{copy.node_name}"
