"""The file work of the source. The daemon calls each step, and freezes the writers for ``spool``."""

import os
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Final

from common.system.descriptors import closing_fd
from worker.volumes.standbys.helper.compression import CompressingOutput
from worker.volumes.standbys.helper.index_exchange import match_index
from worker.volumes.standbys.helper.messages import CaughtUp, CommitRounds, Peer, Round
from worker.volumes.standbys.helper.trees import open_indexes
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.sender import Sender
from worker.volumes.transfer.space import SpaceGuard

_PIECE_BYTES: Final = 256 * 1024


class SyncSender:
    """One sync over the volumes at ``paths``. Each step raises as ``Sender.run_pass`` does."""

    def __init__(
        self, target: Peer, paths: Mapping[str, str], scratch: Path, cleanup: ExitStack
    ) -> None:
        """``scratch`` is the directory of the indexes and the spool."""
        self._target, self._scratch, self._cleanup = target, scratch, cleanup
        self._indexes = cleanup.enter_context(open_indexes(scratch, paths))
        self._space = SpaceGuard(self._open(scratch))
        self._output = CompressingOutput(target.write)
        self._senders = {
            name: Sender(self._open(paths[name]), self._output, index, sends_renames=True)
            for name, index in self._indexes.items()
        }
        self._with_rings: list[str] = []
        self._paths = paths
        self._digests: dict[str, bytes] = {}
        self._spool: IO[bytes] | None = None

    def _open(self, directory: str | Path) -> int:
        return self._cleanup.enter_context(closing_fd(os.open(directory, inodes.DIRECTORY)))

    def begin(self) -> None:
        """Finds out what the target has."""
        for index in self._indexes.values():
            match_index(self._target, index, self._space)

    def copy(self) -> bool:
        """Sends a round while the writers run; returns whether that has read the state of one instant.

        It has if no file changed between its read and its check, because all reads precede all checks.
        """
        self._run_round(is_final=False)
        if all(sender.is_unchanged() for sender in self._senders.values()):
            return True
        self._with_rings = [  # the freeze has no time to find out
            self._paths[name]
            for name, sender in self._senders.items()
            if sender.writes.writers().has_rings
        ]
        return False

    def spool(self) -> None:
        """Writes the final round to an unlinked file. It does not use the connection."""
        spool = self._cleanup.enter_context(tempfile.TemporaryFile(dir=self._scratch))  # noqa: SIM115

        def write(data: bytes) -> None:
            self._space.spend(len(data))
            spool.write(data)

        self._spool, self._output.write = spool, write
        if not self._with_rings:
            self._run_round(is_final=True, is_frozen=True)
            return
        from worker.volumes import linked_requests  # noqa: PLC0415 - few containers may use io_uring

        drained_ns = linked_requests.drain(self._with_rings)
        self._run_round(is_final=True, is_frozen=True)
        linked_requests.check_none_started(self._with_rings, drained_ns)

    def pause(self) -> None:
        """Tells the target of a move that the users may stop."""
        self._target.send(CaughtUp())

    def finish(self) -> None:
        """Sends the final round of a move, whose users have stopped."""
        self._run_round(is_final=True)

    def commit(self) -> None:
        """Sends the spool, and completes the sync. Until the target confirms it, the stored indexes are unchanged."""
        if self._spool is not None:
            self._spool.seek(0)
            while data := self._spool.read(_PIECE_BYTES):
                self._target.write(data)
            self._spool.close()
        self._target.send(CommitRounds())
        self._target.expect(wire.Confirm)
        for name, index in self._indexes.items():
            index.commit(self._digests[name])

    def _run_round(self, *, is_final: bool, is_frozen: bool = False) -> None:
        for name, sender in self._senders.items():
            self._output.send(Round(name))
            self._digests[name] = sender.run_pass(is_final=is_final, is_frozen=is_frozen)
