"""The file work of the source. The daemon calls each step, and freezes the writers for ``spool``."""

import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

from typing_extensions import override

from common.system.descriptors import closing_fd
from worker.volumes.rounds import Rounds
from worker.volumes.standbys.helper.compression import CompressingOutput
from worker.volumes.standbys.helper.index_exchange import match_index
from worker.volumes.standbys.helper.messages import CaughtUp, CommitRounds, Peer, Round
from worker.volumes.standbys.helper.results import Committed
from worker.volumes.standbys.helper.tracked import TrackedSender, Tracking
from worker.volumes.standbys.helper.trees import open_indexes
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.freeze_sender import FreezeSender
from worker.volumes.transfer.index import Index
from worker.volumes.transfer.snapshots import Snapshots
from worker.volumes.transfer.space import SpaceGuard

_PIECE_BYTES: Final = 256 * 1024


class SyncSender(Rounds):
    """One sync over the volumes at ``paths``. Each step raises as ``Sender.run_pass`` does."""

    def __init__(
        self,
        target: Peer,
        paths: Mapping[str, str],
        scratch: Path,
        cleanup: ExitStack,
        tracking: Tracking | None = None,
    ) -> None:
        """``scratch`` is the directory of the indexes, the snapshots and the spool."""
        self._target, self._scratch, self._cleanup = target, scratch, cleanup
        self._indexes = cleanup.enter_context(open_indexes(scratch, paths))
        directory = self._open(scratch)
        self._space, self._snapshots = SpaceGuard(directory), Snapshots(directory)
        cleanup.callback(self._snapshots.forget_reads)
        self._output = CompressingOutput(target.write)
        senders = {
            name: self._sender(paths[name], index, tracking)
            for name, index in self._indexes.items()
        }
        super().__init__(paths, senders)
        self._spool: IO[bytes] | None = None

    def _sender(self, path: str, index: Index, tracking: Tracking | None) -> FreezeSender:
        root, count = self._open(path), len(self._indexes)
        if not (tracking and tracking.cursor):
            index.forget_maps()
        if tracking:
            return TrackedSender(root, self._output, index, tracking, group_size=count)
        return FreezeSender(root, self._output, index, group_size=count, snapshots=self._snapshots)

    def _open(self, directory: str | Path) -> int:
        return self._cleanup.enter_context(closing_fd(os.open(directory, inodes.DIRECTORY)))

    def begin(self) -> None:
        """Finds out what the target has."""
        for index in self._indexes.values():
            match_index(self._target, index, self._space)

    def prepare(self) -> float:
        """Directly precedes the freeze; returns the seconds that it would take at least."""
        snapshots = self._snapshots.prepare()
        return sum(sender.forecast(snapshots) for sender in self._senders.values())

    def spool(self) -> None:
        """Writes the frozen round to an unlinked file. It does not use the connection."""
        spool = self._cleanup.enter_context(tempfile.TemporaryFile(dir=self._scratch))  # noqa: SIM115

        def write(data: bytes) -> None:
            self._space.spend(len(data))
            spool.write(data)

        self._spool, self._output.write = spool, write
        self._run_frozen_round()

    def try_spool(self) -> bool:
        """Like ``spool``, but the writers may be thawed meanwhile. Returns whether it has seen no change."""
        try:
            self.spool()
        except inodes.ChangedError:
            return False
        return True

    def resume(self) -> None:
        """Sends the spool. If the writers were thawed too early, ``copy`` follows."""
        if self._spool is not None:
            self._spool.seek(0)
            while data := self._spool.read(_PIECE_BYTES):
                self._target.write(data)
            self._spool.close()
        self._spool, self._output.write = None, self._target.write

    def pause(self) -> None:
        """Tells the target of a move that the users may stop."""
        self._target.send(CaughtUp())

    def finish(self) -> None:
        """Sends the final round of a move, whose users have stopped."""
        self._run_round(is_final=True)

    def commit(self) -> Committed:
        """Sends the spool and the snapshots. Until the target confirms it, the stored indexes are unchanged."""
        is_settled = self._spool is None and all(
            sender.is_settled for sender in self._senders.values()
        )
        if self._spool is not None:
            self.resume()
            self._run_thawed_round()
        self._target.send(CommitRounds())
        self._target.expect(wire.Confirm)
        return Committed(self._commit_indexes(), is_settled)

    def compare(self, digests: Mapping[str, str]) -> tuple[list[str], int]:
        """Reads the changes of idle volumes without a target; returns the volumes with other digests, and a cursor.

        If there are none, it stores the indexes: the target has these digests too.
        """
        self._output.write = len
        self._run_round(is_final=False)
        self._run_frozen_round()
        self._run_thawed_round()
        changed = [name for name, found in self._digests.items() if found.hex() != digests[name]]
        return changed, 0 if changed else self._commit_indexes()

    def _commit_indexes(self) -> int:
        for name, index in self._indexes.items():
            index.commit(self._digests[name])
        cursors = (
            sender.cursor for sender in self._senders.values() if isinstance(sender, TrackedSender)
        )
        return min(cursors, default=0)

    @override
    def _round(self) -> Iterator[tuple[str, FreezeSender]]:
        self._snapshots.forget_reads()
        for name, sender in self._senders.items():
            self._output.send(Round(name))
            yield name, sender
