"""Autolock: encrypts a manager's keys on disk with the swarm's unlock key (README.md)."""

import asyncio
import logging
import random  # noqa: TID251 - only named as a type
import threading
from collections.abc import Callable
from typing import Final, Never

from cli.swarmd.node.snapshot_directory import SnapshotDirectory, StagedSnapshot
from common.aio.backoff import delays
from common.errors import SwarmdError, SystemFailureError
from common.model.cluster import Cluster
from common.pki.files import NodeFiles
from common.pki.lock import Lock
from common.system.clock import Clock
from manager.raft.storage.key_file import KeyFile
from manager.store.store import Store
from manager.store.watch import Watch, WatchLaggedError

RETRY_SECONDS: Final = 0.2
RETRY_SECONDS_MAX: Final = 10.0
log = logging.getLogger("swarmd.node")


class NodeKeys:
    """The key of the Raft log and the key of the certificate: both locked, or neither. Blocks: run it in a thread.

    Only the log's key is encrypted with the unlock key; the certificate's key is encrypted with a key derived from the
    log's. So one file decides, and it is replaced atomically: after a crash at any moment both keys open with the old
    unlock key or with the new one. While the log's key is locked, the certificate's key is never on disk unencrypted.

    The keys of local snapshots are encrypted with the unlock key itself, so that they do not depend on the log's files.
    """

    def __init__(
        self, log_key: KeyFile, certificates: NodeFiles, snapshots: SnapshotDirectory
    ) -> None:
        self.log_key, self.snapshots = log_key, snapshots
        self._mutex = threading.RLock()
        self._certificates = certificates

    @property
    def lock(self) -> Lock | None:
        """The unlock key; None if the keys are not locked, or not unlocked yet."""
        return self.log_key.lock

    def is_locked(self) -> bool:
        """Whether the unlock key is needed first.

        Raises:
            SystemFailureError: the key of the log is damaged, or the machine refuses.
        """
        self.log_key.tidy()
        return self.log_key.lock is None and self.log_key.is_sealed()

    def begin(self, lock: Lock) -> None:
        """Creates the keys locked; there must be none yet.

        Raises:
            SystemFailureError: the machine refuses.
        """
        self.log_key.begin(lock)
        self._certificates.relock(self._certificate_lock())

    def open(self) -> None:
        """Loads both keys, and completes a change that a crash has interrupted.

        Raises:
            LockedError: they are locked.
            SystemFailureError: a key is damaged, or the machine refuses.
        """
        self.log_key.tidy()
        if not self.log_key.exists():
            return  # a log that was never started
        self.log_key.keeps_all = True
        self._find_certificate_lock()
        self._certificates.relock(self._certificate_lock() if self.log_key.is_sealed() else None)
        self.log_key.keeps_all = False

    def unlock(self, lock: Lock) -> None:
        """Unlocks and loads both keys.

        Raises:
            WrongKeyError: they are locked with another key; nothing was changed.
            SystemFailureError: a key is damaged, or the machine refuses.
        """
        self.log_key.unlock(lock)
        self.open()

    def relock(self, lock: Lock | None) -> None:
        """Locks both with another unlock key, or unlocks them for good (None).

        Raises:
            SystemFailureError: the machine refuses; they open with the lock from before or with this one.
        """
        with self._mutex:
            self.log_key.keeps_all = True
            # First: after a crash the log's lock still differs from the cluster's, so this is repeated.
            self.snapshots.relock(self.lock, lock)
            if lock is not None and self._certificates.lock is None:
                self._certificates.relock(self._certificate_lock())
            self.log_key.relock(lock)
            self._certificates.relock(self._certificate_lock() if lock is not None else None)
            self.log_key.keeps_all = False

    def publish_snapshot(self, staged: StagedSnapshot) -> None:
        """Completes a local snapshot under the current lock.

        Raises:
            OSError: the disk failed.
        """
        with self._mutex:
            self.snapshots.publish(staged, self.lock)

    def release(self) -> None:
        """Decrypts the certificate's key on disk: the node becomes a worker, and its log will be removed.

        Raises:
            SystemFailureError: the machine refuses.
        """
        self._certificates.relock(None)

    def is_locked_with(self, lock: Lock | None) -> bool:
        """Whether both are locked with this unlock key, and no change is incomplete."""
        return self.log_key.lock == lock and not self.log_key.keeps_all

    def forget(self) -> None:
        """Forgets the unlock key and the loaded keys."""
        self.log_key.forget()
        self.log_key.keeps_all = False
        self._certificates.lock = None

    def _certificate_lock(self) -> Lock:
        return _certificate_lock_of(self.log_key.load()[0])

    def _find_certificate_lock(self) -> None:
        """Finds the log key from which the certificate's lock is derived: after a crash it may be an old one."""
        *older, oldest = self.log_key.load()
        for key in older:
            self._certificates.lock = _certificate_lock_of(key)
            try:
                self._certificates.open()
            except SystemFailureError:
                continue
            return
        self._certificates.lock = _certificate_lock_of(oldest)


def _certificate_lock_of(key: bytes) -> Lock:
    return Lock(key).within()


async def follow_autolock(
    store: Store, node_keys: NodeKeys, clock: Clock, rng: random.Random
) -> Never:
    """Locks, relocks or unlocks the keys whenever the cluster's autolock setting or unlock key changes."""
    retry_delays = delays(RETRY_SECONDS, RETRY_SECONDS_MAX, rng)
    async with store.watch(Cluster) as watch:
        while True:
            try:
                seen = await apply_autolock(store, node_keys)
            except SwarmdError as error:
                log.warning("cannot apply the autolock setting yet", extra={"reason": error})
                await clock.sleep(next(retry_delays))
                continue
            retry_delays = delays(RETRY_SECONDS, RETRY_SECONDS_MAX, rng)
            await _until_changed(store, watch, seen)


async def apply_autolock(store: Store, node_keys: NodeKeys) -> Cluster | None:
    """Applies the cluster's autolock setting once; returns the cluster object that it was taken from.

    Raises:
        UnavailableError: the setting cannot be confirmed by a quorum.
        SystemFailureError: the machine refuses; the keys open as before.
    """
    cluster = store.state.cluster()
    if not _differs(cluster, node_keys):
        return cluster
    # The local state may be stale, and might say that the keys are to be unlocked: confirm it first.
    await store.up_to_date()
    cluster = store.state.cluster()
    if cluster is None or not _differs(cluster, node_keys):
        return cluster
    lock = lock_of(cluster)
    await finish_in_thread(lambda: node_keys.relock(lock))
    log.info("this manager's keys are %s", "locked" if lock is not None else "unlocked")
    return cluster


def _differs(cluster: Cluster | None, node_keys: NodeKeys) -> bool:
    return cluster is not None and not node_keys.is_locked_with(lock_of(cluster))


def lock_of(cluster: Cluster) -> Lock | None:
    """The unlock key of a cluster with autolock; None without.

    Raises:
        InvalidInputError: the cluster's unlock key is malformed.
    """
    if not cluster.spec.encryption_config.auto_lock_managers:
        return None
    return Lock.parse(cluster.unlock_key)


async def _until_changed(store: Store, watch: Watch, seen: Cluster | None) -> None:
    while store.state.cluster() is seen:
        try:
            await watch.take()
        except WatchLaggedError:
            return


async def finish_in_thread(work: Callable[[], None]) -> None:
    """Runs blocking work in a thread and waits for its end even if cancelled: the keys must not be used meanwhile."""
    future = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        await asyncio.shield(future)
    except asyncio.CancelledError:
        await asyncio.wait((future,))
        if not future.cancelled():
            future.exception()  # retrieved, so that asyncio does not log it
        raise
