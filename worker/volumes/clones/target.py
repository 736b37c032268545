"""The restore of a clone's volume: its source, its labels, and which volume it may replace."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

from typing_extensions import override

from common.errors import ConflictError, InvalidInputError
from common.model.clone import CLONE_LABEL
from common.model.restore import AssignedRestore, CloneTarget, RestoreStage
from common.model.stack import STACK_LABEL
from common.model.volume import SET_ASIDE_LABEL
from common.system.clock import Clock
from worker.volumes.clones.copier import Copier, headroom_bytes
from worker.volumes.deletion import OWNER_LABELS
from worker.volumes.disk import SyncedTree
from worker.volumes.local import LocalVolumes
from worker.volumes.records import on_disk
from worker.volumes.restores.fetch import fetch
from worker.volumes.restores.target import RestoreTarget

_NOT_COPIED: Final = (*OWNER_LABELS, "com.docker.swarm.", "swarmd.", SET_ASIDE_LABEL)


class CloneRestore(RestoreTarget):
    """One attempt, from a backup or from this node."""

    def __init__(
        self,
        assigned: AssignedRestore,
        clone: CloneTarget,
        volumes: LocalVolumes,
        copier: Copier,
        clock: Clock,
    ) -> None:
        super().__init__(assigned, volumes, clock)
        self._clone, self._copier = clone, copier
        self._source_labels = assigned.source.labels

    @override
    async def _stage(self, staged: str) -> str | SyncedTree:
        source = self.assigned.source
        if source.local is None:
            headroom = await on_disk(headroom_bytes, self._volumes.standbys)
            self._fetch = partial(fetch, headroom_bytes=headroom)
            return await super()._stage(staged)
        if source.volume not in source.local.volumes or self.assigned.name in source.local.volumes:
            raise InvalidInputError(f"cannot copy volume {source.volume} to {self.assigned.name}")
        copied = await self._copier.copy(
            self._clone.id, source.local, source.volume, staged, self._report_counts
        )
        self._source_labels = copied.labels[source.volume]
        self._report(stage=RestoreStage.STAGED, data_at=copied.data_at)
        return SyncedTree(path=Path(staged))

    @override
    def _check_owner(self) -> None:
        existing, clone = self._volumes.find(self.assigned.name), self._clone
        if existing is None:
            return
        if existing.clone_id:
            is_own = existing.clone_id in (clone.id, *clone.replaced_ids)
        else:  # a task of the earlier clone may have created it
            is_own = self.assigned.replaces and existing.labels.get(STACK_LABEL) == clone.stack
        if not is_own:
            raise ConflictError(
                f"volume {existing.name} already exists, and was not copied for this clone",
                hint="remove it, or choose another name for the clone",
            )

    @override
    def _labels(self) -> Mapping[str, str]:
        labels = {
            key: value
            for key, value in self._source_labels.items()
            if not key.startswith(_NOT_COPIED)
        }
        return labels | {STACK_LABEL: self._clone.stack, CLONE_LABEL: self._clone.id}
