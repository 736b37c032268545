"""The file work on restore points, in helper processes. Each function raises ``SwarmdError`` or ``OSError``."""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO, Final, TypeVar

from common.errors import ConflictError, SystemFailureError
from common.system.descriptors import closing_fd
from common.system.files import make_directory
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.points.store import EvictingGuard, PointStore
from worker.volumes.standby_directory import Generation, StandbyDirectory, TreeRecord
from worker.volumes.standbys.helper.compression import Decompressor
from worker.volumes.standbys.helper.journal import JournalWriter, apply_rounds, invalidated
from worker.volumes.standbys.helper.messages import CommitRounds, Message, Peer, Round
from worker.volumes.standbys.helper.read_back import ReadBack, Written
from worker.volumes.standbys.helper.redo import Redo, digest_of
from worker.volumes.standbys.helper.steps import Overlay, check_step, write_step
from worker.volumes.standbys.helper.trees import Trees, open_indexes, open_tree
from worker.volumes.standbys.helper.undo import undo_records
from worker.volumes.tracking.comparison import Slices
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import ChangeChecker
from worker.volumes.transfer.index import Index
from worker.volumes.transfer.inodes import DIRECTORY
from worker.volumes.transfer.space import SpaceGuard, reserve_bytes

T = TypeVar("T")
_HEARTBEAT_ITEMS: Final = 4096


def save_undo(
    trees: Trees,
    journal: JournalWriter,
    older: Generation,
    newer: Generation,
    space: SpaceGuard,
    heartbeat: Callable[[], None] = lambda: None,
) -> None:
    """Saves the steps that undo a journal, before its commit. The trees have just been verified."""

    def beating(items: Iterable[T]) -> Iterator[T]:
        for count, item in enumerate(items, 1):
            if count % _HEARTBEAT_ITEMS == 0:
                heartbeat()
            yield item

    for name, digest in newer.digests.items():
        if (before := older.digests.get(name, digest)) == digest:
            continue
        # An existing step may belong to a point, and the new digest is only the claim of the source.
        if not (path := PointStore(trees.directory).step(name, before, digest)).exists():
            make_directory(path.parent)
            with open_tree(trees.directory, name) as root:
                records = undo_records(root, trees.indexes[name], beating(journal.changes(name)))
                write_step(path, beating(records), space)


@contextmanager
def space_guard(path: Path) -> Iterator[SpaceGuard]:
    """Guards the file system of a directory."""
    with closing_fd(os.open(path, DIRECTORY)) as disk:
        yield SpaceGuard(disk)


def merge(directory: StandbyDirectory, steps: Mapping[str, Sequence[str]]) -> None:
    """Creates each of these steps from the consecutive ones that it replaces."""
    for merged, parts in steps.items():
        with ExitStack() as cleanup, space_guard(directory.path) as space:
            files = [cleanup.enter_context(Path(part).open("rb")) for part in parts]
            with closing(Overlay(files)) as overlay:
                write_step(Path(merged), overlay.records(), space)


def scrub(directory: StandbyDirectory) -> None:
    """Deletes the newest step that is damaged, which drops all points that need it."""
    store = PointStore(directory)
    for path in reversed(store.steps(store.load().entries)):
        with suppress(FileNotFoundError):  # it has expired meanwhile
            check_step(path)


def stage(
    directory: StandbyDirectory, indexes: str, order_id: str, point_id: str, present_id: str
) -> None:
    """Stages the verified journal of a rewind on the target, and the steps that undo it."""
    store, present = PointStore(directory), directory.generation()
    with ExitStack() as cleanup:
        entries, steps = store.open_steps(point_id, cleanup)
        taken = store.load().since(present_id)
        if not (present and taken and taken[0].digests == entries[-1].digests == present.digests):
            raise ConflictError("the standby has changed since the writers were stopped")
        trees = Trees(directory, cleanup.enter_context(open_indexes(Path(indexes), present.trees)))
        if damage := trees.mismatch(present):
            raise invalidated(directory, damage)
        disk = cleanup.enter_context(closing_fd(os.open(directory.path, DIRECTORY)))
        # With less headroom, the points would have to give way right after the rewind.
        headroom, needed = reserve_bytes(os.fstatvfs(disk)), set(store.steps(entries))
        space = EvictingGuard(disk, [store], headroom, needed)
        journal, records = JournalWriter(directory, space), dict(present.trees)
        for name, digest in sorted(entries[0].digests.items()):
            if digest != present.digests[name]:
                with closing(Overlay(steps[name])) as overlay, open_tree(directory, name) as root:
                    check_digest(name, digest_of(trees.indexes[name], overlay), digest)
                    journal.add_round(name, Redo(root, overlay).changes())
                records[name] = replace(records[name], digest=digest)
        rewound = replace(present, sync_id=order_id, trees=records)
        journal.seal(rewound)
        save_undo(trees, journal, present, rewound, space)
        undoing = replace(entries[-1], digests=rewound.digests)
        if (
            len(store.restorable(replace(store.load(), entries=(entries[-1], undoing))).entries)
            == 1
        ):
            raise ConflictError("the present data exceeds the disk budget of restore points")
        journal.commit(directory.staged)


def check_digest(volume: str, found: bytes, expected: bytes) -> None:
    """Raises ``SystemFailureError`` unless the digests are equal."""
    if found != expected:
        raise SystemFailureError(f"the restore point of volume {volume} has a checksum mismatch")


def receive(
    directory: StandbyDirectory, target: Peer, digests: Mapping[str, Sequence[str]]
) -> None:
    """Stages the journal of a rewind on the source. Each volume has its present digest, and that of the point."""
    with space_guard(directory.path) as space:
        journal = JournalWriter(directory, space)
        for name in sorted(name for name, (present, point) in digests.items() if present != point):
            if target.expect(Round).volume != name:
                raise wire.protocol_error("changes of another volume", "target")
            journal.add_round(name, _received_changes(target))
        # Without it, the two answers of the source could reach the target as one piece.
        target.expect(CommitRounds)
        trees = {
            name: TreeRecord(labels={}, digest=bytes.fromhex(point))
            for name, (_, point) in digests.items()
        }
        journal.seal(Generation(sync_id="", started_at=0.0, trees=trees))
        journal.commit(directory.staged)


def _received_changes(target: Peer) -> Iterator[tuple[wire.Change, Message]]:
    checker, decompressor = ChangeChecker(), Decompressor()
    while not isinstance(message := target.receive(), wire.Confirm):
        yield checker.check(decompressor.expand(message)), message
    checker.check_end()


def apply(directory: StandbyDirectory, paths: Mapping[str, str | None]) -> None:
    """Replays a committed journal on the trees at these paths, and skips the volumes without one."""
    if damage := apply_rounds(directory.journal, paths):
        raise SystemFailureError(f"the rewind has failed: {damage}")


def restore_copy(
    volume: str, path: str, steps: Sequence[IO[bytes]], digest: bytes, scratch: Path
) -> None:
    """Takes a copy of a standby's tree back by these steps, and verifies it. It creates and removes ``scratch``."""
    directory = StandbyDirectory(scratch)
    scratch.mkdir(mode=0o700)
    with closing_fd(os.open(path, DIRECTORY)) as root, closing(Index()) as index:
        with closing(Overlay(steps)) as overlay:
            journal = JournalWriter(directory, SpaceGuard(root))
            journal.add_round(volume, Redo(root, overlay).changes())
        journal.seal(Generation(sync_id="", started_at=0.0, trees={}))
        journal.commit(directory.journal)
        apply(directory, {volume: path})
        remove_tree(str(scratch))
        found, _ = ReadBack(root, index, lambda: None, Written(), Slices()).walk()
        check_digest(volume, found, digest)
