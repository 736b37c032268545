"""The copy of a standby on its target: updates it, and turns its trees into volumes."""

from collections.abc import Callable, Collection, Mapping

from common.aio.isolated_task import run_whole
from common.errors import ConflictError
from common.protocol.byte_stream import ByteStream
from common.system.clock import Clock
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.disk import SyncedTree
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.peers.messages import VolumeRecord
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import Generation, TreeRecord
from worker.volumes.standbys.session import receive_sync, replay_journal
from worker.volumes.tracking.comparison import Schedule
from worker.volumes.volume import check_name


class StandbyCopy:
    """The caller holds the standby's lock. A failure of the disk raises ``SwarmdError``."""

    def __init__(self, standby_id: str, volumes: LocalVolumes, clock: Clock) -> None:
        self.id, self._volumes, self._clock = standby_id, volumes, clock
        self._directory = volumes.standbys.directory(standby_id)
        self._indexes = volumes.standbys.indexes(standby_id)
        self._comparison = Schedule(clock.monotonic())

    def is_installed(self, name: str) -> bool:
        """Whether an activation has installed this volume, or a move that returns it if it fails."""
        volume = self._volumes.find(name)
        return volume is not None and self.id in (volume.restore_id, volume.standby_id)

    async def has_tree(self, name: str) -> bool:
        """Whether this volume is still in the standby's directory."""
        return await on_disk(self._directory.tree(name).is_dir)

    async def generation(self, names: Collection[str] = ()) -> Generation | None:
        """The last committed generation, provided that each of these volumes is present or installed."""
        found = await on_disk(self._directory.generation)
        for name in names:
            # In this order: a failed move returns the tree before its volume is forgotten.
            if not (
                found
                and name in found.trees
                and (self.is_installed(name) or await self.has_tree(name))
            ):
                return None
        return found

    async def is_damaged(self, volumes: Mapping[str, float]) -> bool:
        """For a standby without a ``generation``: whether it has had one that no move has turned into volumes."""
        found = ((self._volumes.find(name), at) for name, at in volumes.items())
        is_moved = any(one is not None and one.created_at == at for one, at in found)
        if is_moved and await self.generation() is not None:
            return False
        return await on_disk(self._directory.was_complete)

    async def check_updatable(
        self, names: Collection[str], kept: Collection[str] | None = None
    ) -> None:
        """Raises ``ConflictError`` if a sync over these volumes would destroy the standby.

        With ``kept``, it must have only those: the sync adds the other names, and leaves any further tree alone.
        """
        for name in names:
            check_name(name)
            if self.is_installed(name):
                raise ConflictError(f"the standby has already been installed as volume {name}")
        found = await self.generation()
        if found is None:
            return
        present = found.trees.keys()
        if not (present == set(names) if kept is None else present >= set(kept)):
            raise ConflictError("the standby is a copy of other volumes")

    async def forget_departed(self, kept: Collection[str]) -> None:
        """Removes the volumes without a tree from the generation, except these. Their names may join again."""
        await self.recover()
        await run_whole(on_disk(self._directory.forget_departed, kept))

    async def receive(
        self,
        stream: ByteStream,
        sync_id: str,
        records: Mapping[str, VolumeRecord],
        on_caught_up: Callable[[], None] | None = None,
        pair_record: bytes = b"",
    ) -> None:
        """Receives a sync, after ``check_updatable``. If it fails, the standby is the old generation or the new one."""
        if await on_disk(self._directory.staged.exists):
            raise ConflictError("the standby is being rewound")
        draft = Generation(
            sync_id=sync_id,
            started_at=self._clock.now(),
            trees={name: TreeRecord(labels=one.labels) for name, one in records.items()},
            pair_record=pair_record,
        )
        slices = self._comparison.due(self._clock.monotonic(), is_pair=bool(pair_record))
        await receive_sync(stream, self._directory, self._indexes, draft, on_caught_up, slices)
        self._comparison.note_done(slices)

    async def recover(self) -> None:
        """Finishes a committed journal. Trees may be installed only after this."""
        if await on_disk(self._directory.journal.exists):
            await replay_journal(self._directory, self._indexes)

    async def tidy(self) -> None:
        """Deletes an uncommitted journal, and the volumes that were replaced."""
        for path in (self._directory.incoming, self._directory.replaced):
            await run_whole(on_disk(remove_tree, str(path)))

    async def install(
        self, name: str, volume: Volume, *, replaces: bool = False, keeps_as: str = ""
    ) -> None:
        """Renames a tree into place, as ``Staging.install`` does."""
        tree = SyncedTree(path=self._directory.tree(name), trash=self._directory.replaced / name)
        await self._volumes.staging.install(tree, volume, replaces=replaces, keeps_as=keeps_as)

    async def activate(self, keeps_as: Mapping[str, str]) -> None:
        """Installs those of these volumes that are not installed yet; none if one of them would be refused."""
        await self.recover()
        generation, staging = await self.generation(keeps_as), self._volumes.staging
        if generation is None:
            raise ConflictError("the standby has no complete copy of the volumes")
        pending = [
            Volume(
                name=name,
                created_at=self._clock.now(),
                labels=generation.trees[name].labels,
                restore_id=self.id,
                activated_digest=generation.trees[name].digest.hex(),
            )
            for name in keeps_as
            if (existing := self._volumes.find(name)) is None or existing.restore_id != self.id
        ]
        for volume in pending:
            await staging.check_install(volume, replaces=True)
            await staging.kept_record(volume.name, keeps_as[volume.name])
        for volume in pending:
            await self.install(volume.name, volume, replaces=True, keeps_as=keeps_as[volume.name])
