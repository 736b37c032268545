"""The indexes of the volumes of restores."""

from collections.abc import Collection

from common.model.restore import VolumeRestore
from manager.store.indexes import ObjectsByKey, ObjectsByKeys


class RestoreTables:
    """Part of ``State``. Returned collections are live: read them without awaiting in between."""

    def __init__(self) -> None:
        self._by_restore: ObjectsByKey[VolumeRestore] = ObjectsByKey(lambda one: one.restore_id)
        self._by_name: ObjectsByKey[VolumeRestore] = ObjectsByKey(lambda one: one.name)
        self._assigned: ObjectsByKey[VolumeRestore] = ObjectsByKey(
            lambda one: one.node_id if one.is_assigned else ""
        )
        self._by_service: ObjectsByKeys[str, VolumeRestore] = ObjectsByKeys(
            lambda one: one.services
        )

    def volumes_of(self, restore_id: str) -> Collection[VolumeRestore]:
        """The volumes of a restore."""
        return self._by_restore.of(restore_id)

    def named(self, name: str) -> Collection[VolumeRestore]:
        """The restores into volumes of this name, including those that have ended."""
        return self._by_name.of(name)

    def assigned_to(self, node_id: str) -> Collection[VolumeRestore]:
        """The volumes on which the agent of a node works now."""
        return self._assigned.of(node_id)

    def of_service(self, name: str) -> Collection[VolumeRestore]:
        """The restores of a service's volumes, including those that have ended."""
        return self._by_service.of(name)

    def note(self, old: VolumeRestore | None, new: VolumeRestore | None) -> None:
        """Takes in a created, changed or deleted volume."""
        for index in (self._by_restore, self._by_name, self._assigned, self._by_service):
            index.note(old, new)
