"""The helper process of one sync: ``main.py send|receive|replay|points INDEX_DIRECTORY``. ``main.py serve`` forks them.

The daemon sends the job as a line of JSON. It then sends the source one line for each step, which that answers. The
other roles answer once they are done. See ``transfer.process`` for the sockets and errors.
"""

import json
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[4]))

from common.encoding.codec import decode
from common.system.files import make_directory
from worker.volumes.points.store import EvictingGuard, node_stores
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.standbys.helper import archive_jobs, point_jobs
from worker.volumes.standbys.helper.journal import apply_journal, replay
from worker.volumes.standbys.helper.messages import Peer
from worker.volumes.standbys.helper.read_back import Written
from worker.volumes.standbys.helper.receiving import SyncReceiver
from worker.volumes.standbys.helper.sending import SyncSender
from worker.volumes.standbys.helper.tracked import MissedWriteError, Tracking
from worker.volumes.standbys.helper.trees import Trees, open_indexes
from worker.volumes.tracking.comparison import Slices
from worker.volumes.tracking.write_log import Excerpt
from worker.volumes.transfer.fork_server import serve_forks
from worker.volumes.transfer.inodes import DIRECTORY
from worker.volumes.transfer.process import CONTROL, run_helper, say

Lines = Iterator[dict[str, Any]]


def _send(lines: Lines, scratch: Path, connection: socket.socket) -> None:
    def ask(cursor: int) -> Excerpt:
        say(written_after=cursor)
        return Excerpt(**next(lines))

    job = next(lines)
    tracking = Tracking(ask, job["cursor"], Slices(*job["slices"])) if "cursor" in job else None
    with ExitStack() as cleanup:
        sender = SyncSender(Peer(connection, "target"), job["paths"], scratch, cleanup, tracking)
        try:
            for line in lines:
                say(result=getattr(sender, line.pop("step"))(**line))
        except MissedWriteError as error:
            say(missed_write=error.message)
            raise


def _receive(lines: Lines, scratch: Path, connection: socket.socket) -> None:
    job = next(lines)
    directory = StandbyDirectory(Path(job["directory"]))
    draft = decode(Generation, bytes.fromhex(job["draft"]))
    for path in (directory.path.parent, directory.path):
        make_directory(path)
    with open_indexes(scratch, draft.trees) as indexes:
        trees = Trees(directory, indexes)
        trees.slices = Slices(*job["slices"])
        receiver = SyncReceiver(
            Peer(connection, "source"),
            trees,
            EvictingGuard(os.open(directory.path, DIRECTORY), node_stores(directory)),
            partial(say, is_done=False) if job["is_move"] else None,
        )
        receiver.run(draft)
    say(is_done=True, undo_error=receiver.undo_error)


def _replay(lines: Lines, scratch: Path, _connection: socket.socket) -> None:
    directory = StandbyDirectory(Path(next(lines)["directory"]))
    written = Written()
    # On a full disk, this frees the space for the indexes.
    generation = apply_journal(directory, written=written)
    with open_indexes(scratch, generation.trees if generation else ()) as indexes:
        trees = Trees(directory, indexes)
        trees.written = written
        replay(trees)
    say(is_done=True)


def _points(lines: Lines, _scratch: Path, connection: socket.socket) -> None:
    job = next(lines)
    if job["name"] == "receive":
        job["target"] = Peer(connection, "target")
    if role := {"send": "target", "fetch": "source"}.get(job["name"]):
        job["peer"] = Peer(connection, role)
    module = point_jobs if hasattr(point_jobs, job["name"]) else archive_jobs
    getattr(module, job.pop("name"))(StandbyDirectory(Path(job.pop("directory"))), **job)
    say(is_done=True)


def main() -> int:
    """Runs one role; returns the exit code."""
    role, scratch = sys.argv[1:]
    work = {"send": _send, "receive": _receive, "replay": _replay, "points": _points}[role]
    with os.fdopen(CONTROL, "rb", closefd=False) as control:
        return run_helper(
            partial(work, map(json.loads, control), Path(scratch)), is_source=role == "send"
        )


if __name__ == "__main__":
    sys.exit(serve_forks(main) if sys.argv[1:] == ["serve"] else main())
