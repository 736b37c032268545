"""Both ends of a standby with change tracking, in one process: the real sender, receiver and block trace."""

import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from common.errors import UnavailableError
from common.system.descriptors import closing_fd
from tests.support.file_trees import describe
from worker.kernel.fs import writers
from worker.volumes.standby_directory import Generation, StandbyDirectory, TreeRecord
from worker.volumes.standbys.helper.journal import replay
from worker.volumes.standbys.helper.messages import Peer
from worker.volumes.standbys.helper.receiving import SyncReceiver
from worker.volumes.standbys.helper.sending import SyncSender
from worker.volumes.standbys.helper.tracked import Tracking
from worker.volumes.standbys.helper.trees import Trees, open_indexes
from worker.volumes.tracking.comparison import Slices
from worker.volumes.tracking.tracker import TracedDisk
from worker.volumes.transfer.space import SpaceGuard


def own_writers(_volume):
    """Replaces ``find_writers``, which takes longer for all processes than a small sync does."""
    found = writers.Writers()
    writers._add_descriptors(found, b"/proc/self")
    return found


class TrackedPair:
    """``volumes`` are directories on the disk that it traces; ``scratch`` gets the indexes."""

    def __init__(self, volumes, target, scratch):
        self.volumes, self._scratch = {path.name: path for path in volumes}, scratch
        self.directory = StandbyDirectory(target / "standby")
        for path in (*volumes, self.directory.path):
            path.mkdir(exist_ok=True)
        self.source_slices = self.target_slices = Slices()
        self.started = self.confirmed = 0
        """The numbers of the latest such syncs."""
        self.start_trace()

    def start_trace(self):
        self.disk, self._cursor = TracedDisk(min(self.volumes.values()).parent), 0

    def close(self):
        self.disk.trace.close()

    def delete_index(self, role):
        """As a restart of the "source" or the "target" does."""
        shutil.rmtree(self._scratch / role)

    def original(self):
        return {name: describe(path) for name, path in self.volumes.items()}

    def copy(self):
        return {name: describe(self.directory.tree(name)) for name in self.volumes}

    @contextmanager
    def syncing(self, *, is_tracked=True):
        """Yields the sender of a sync, and commits it. Raises the error of the end that failed first."""
        self.started += 1
        tracking = Tracking(self.disk.excerpt, self._cursor, self.source_slices)
        if not is_tracked:
            tracking, self._cursor = None, 0
        ours, theirs = socket.socketpair()
        with ThreadPoolExecutor(1, "target") as pool, ours, ExitStack() as cleanup:
            received = pool.submit(self._receive, theirs)
            sender = SyncSender(
                Peer(ours, "target"), self.volumes, self._scratch / "source", cleanup, tracking
            )
            try:
                sender.begin()
                yield sender
                self._cursor, self.confirmed = sender.commit().cursor, self.started
            except UnavailableError:
                received.result()
                raise
            self.disk.log.forget(self._cursor)
            received.result()

    def sync(self, *, is_tracked=True):
        with self.syncing(is_tracked=is_tracked) as sender:
            if not sender.copy():
                sender.spool()

    def recover(self):
        """Returns the number of the sync that the target has."""
        with self._trees() as trees:
            replay(trees)
        return int(self.directory.generation().sync_id)

    @contextmanager
    def _trees(self):
        with open_indexes(self._scratch / "target", self.volumes) as indexes:
            yield Trees(self.directory, indexes)

    def _receive(self, connection):
        records = dict.fromkeys(self.volumes, TreeRecord(labels={}))
        draft = Generation(sync_id=str(self.started), started_at=0.0, trees=records)
        with (
            connection,
            self._trees() as trees,
            closing_fd(os.open(self.directory.path, os.O_RDONLY)) as disk,
        ):
            trees.slices = self.target_slices
            SyncReceiver(Peer(connection, "source"), trees, SpaceGuard(disk)).run(draft)
