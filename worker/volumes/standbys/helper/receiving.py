"""The file work of the target: receives one sync from an untrusted source."""

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from typing import Final

from common.errors import SwarmdError, SystemFailureError, UnavailableError
from common.system.descriptors import closing_fd
from common.system.files import sync_directory
from worker.volumes.points.store import EvictingGuard, PointStore
from worker.volumes.standby_directory import Generation
from worker.volumes.standbys.helper.compression import Decompressor
from worker.volumes.standbys.helper.index_exchange import offer_index
from worker.volumes.standbys.helper.journal import JournalWriter, invalidated, replay
from worker.volumes.standbys.helper.messages import CaughtUp, CommitRounds, Message, Peer, Round
from worker.volumes.standbys.helper.point_jobs import save_undo
from worker.volumes.standbys.helper.results import ROUNDS_MAX
from worker.volumes.standbys.helper.trees import Trees, open_tree
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import ChangeChecker, check_counts
from worker.volumes.transfer.inodes import DIGEST_BYTES, DIRECTORY
from worker.volumes.transfer.process import as_swarmd_errors
from worker.volumes.transfer.space import SpaceGuard
from worker.volumes.transfer.tree_sync import sync_tree
from worker.volumes.transfer.writer import TreeWriter

PACED_SECONDS_MAX: Final = 10.0
"""Of a replay. On a disk with high latency, pacing all of it would make the standby late."""


class SyncReceiver:
    """One sync. Only that of a move has ``on_caught_up``."""

    def __init__(
        self,
        source: Peer,
        trees: Trees,
        space: SpaceGuard,
        on_caught_up: Callable[[], None] | None = None,
    ) -> None:
        self._source, self._trees, self._space = source, trees, space
        self._directory, self._on_caught_up = trees.directory, on_caught_up
        self._digests: dict[str, bytes] = {}
        self.undo_error = ""
        """Why the undo data of this sync could not be saved."""
        # The service is down until a move has ended.
        self._paced_seconds = 0.0 if on_caught_up else PACED_SECONDS_MAX

    def run(self, draft: Generation) -> None:
        """Makes the sync the standby's generation, durably; ``draft`` lacks its digests and size.

        Raises:
            SwarmdError: the source is faulty, the connection was lost, the disk is full, or the standby is damaged.
            OSError: the disk failed.
        """
        replay(self._trees)
        self._directory.remember(draft)
        if self._on_caught_up:  # the source of a move expires, so this disk must show every block
            for index in self._trees.indexes.values():
                index.clear()
        if previous := self._directory.generation():
            kept = {name: one for name, one in previous.trees.items() if name in draft.trees}
            if damage := self._trees.mismatch(replace(previous, trees=kept), self._heartbeat):
                raise invalidated(self._directory, damage)
            self._add_trees(sorted(draft.trees.keys() - kept.keys()))
            self._update(draft, previous)
        elif self._directory.was_complete():
            # Not in place: if the source is lost meanwhile, what is intact must still be of one instant.
            self._scan(draft)
            sync_tree(self._directory.path, self._heartbeat)
            self._update(draft)
        else:
            self._build(draft)

    def _scan(self, draft: Generation) -> None:
        for name in draft.trees:
            self._directory.tree(name).mkdir(parents=True, exist_ok=True)
            self._trees.scan(name, self._heartbeat)

    def _add_trees(self, names: Iterable[str]) -> None:
        """They stay outside the generation until the journal fills them, which needs them to be durable."""
        for name in names:
            tree = self._directory.tree(name)
            tree.mkdir(parents=True, exist_ok=True)
            sync_tree(tree.parent, self._heartbeat)
            sync_directory(self._directory.trees)
            self._trees.scan(name, self._heartbeat)

    def _update(self, draft: Generation, previous: Generation | None = None) -> None:
        journal = JournalWriter(self._directory, self._space)
        for name in self._rounds():
            journal.add_round(name, self._changes(name))
        journal.seal(generation := self._completed(draft))
        if previous and self._directory.points.exists():
            self._save_undo(journal, previous, generation)
        journal.commit(self._directory.journal)
        self._source.send(wire.Confirm())
        replay(self._trees, self._paced_seconds)

    def _save_undo(self, journal: JournalWriter, older: Generation, newer: Generation) -> None:
        """A step that may never fit must not displace the points of other standbys."""
        try:
            with as_swarmd_errors(), closing_fd(os.open(self._directory.path, DIRECTORY)) as disk:
                space = EvictingGuard(disk, [PointStore(self._directory)])
                save_undo(self._trees, journal, older, newer, space, self._heartbeat)
        except UnavailableError:
            raise  # the source is gone, so the points need not be given up
        except SwarmdError as error:
            self.undo_error = str(error)

    def _build(self, draft: Generation) -> None:
        """There is no generation to protect, so it writes in place, and continues where an earlier sync ended."""
        self._scan(draft)
        for name in self._rounds():
            with (
                open_tree(self._directory, name) as root,
                closing(TreeWriter(root, self._space.spend)) as writer,
            ):
                for change, _ in self._changes(name):
                    writer.apply(change)
        generation = self._completed(draft)
        self._source.send(wire.Confirm())
        # First: an inode that was evicted has lost its write error, but is then verified on the disk.
        sync_tree(self._directory.path)
        if mismatch := self._trees.mismatch(generation):
            raise SystemFailureError(f"verification failed: {mismatch}")
        self._trees.record(generation)

    def _heartbeat(self) -> None:
        self._source.send(wire.Scanned(0, 0))

    def _rounds(self) -> Iterator[str]:
        """Yields the volume of each round, until the source commits."""
        indexes, rounds = self._trees.indexes, Counter[str]()
        for index in indexes.values():
            offer_index(self._source, index)
        while True:
            match message := self._source.receive():
                case Round(name) if name in indexes and rounds[name] < ROUNDS_MAX:
                    rounds[name] += 1
                    yield name
                case CaughtUp() if self._on_caught_up is not None:
                    self._source.allow_stalls()  # the control stream of the move has the limits
                    self._on_caught_up()
                    self._on_caught_up = None
                case CommitRounds() if rounds.keys() == indexes.keys() and not self._on_caught_up:
                    return
                case _:
                    raise wire.protocol_error(f"unexpected {type(message).__name__}")

    def _changes(self, name: str) -> Iterator[tuple[wire.Change, Message]]:
        """Yields the checked changes of one round, each with the message that it came in."""
        if name not in self._digests:
            self._check_room(self._source.expect(wire.Totals), self._trees.sizes[name])
        checker, decompressor = ChangeChecker(), Decompressor()
        while not isinstance(message := self._source.receive(), wire.End):
            yield checker.check(decompressor.expand(message)), message
        checker.check_end()
        self._digests[name] = message.digest[:DIGEST_BYTES]
        self._source.expect(wire.Confirm)

    def _check_room(self, totals: wire.Totals, present: wire.Scanned) -> None:
        check_counts(totals)
        self._space.require(
            max(0, totals.data_bytes - present.data_bytes), max(0, totals.files - present.files)
        )

    def _completed(self, draft: Generation) -> Generation:
        trees = {
            name: replace(one, digest=self._digests[name]) for name, one in draft.trees.items()
        }
        return replace(draft, trees=trees, size_bytes=self._trees.size_bytes)
