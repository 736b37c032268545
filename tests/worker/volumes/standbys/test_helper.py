"""The file work of a sync, in one process: crashes at every step, full disks, missed writes and hostile peers."""

import errno
import io
import mmap
import os
import random
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from itertools import count, groupby
from types import SimpleNamespace

import pytest
import zstandard

from common.errors import InvalidInputError, SwarmdError, UnavailableError
from common.system.descriptors import closing_fd
from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.support.crashes import CrashedError
from tests.support.file_trees import describe, fill_with_every_kind, mutate
from tests.worker.volumes.transfer import test_receiver as hostile
from worker.kernel.fs.filesystems import tracks_mapped_writes
from worker.volumes.standby_directory import Generation, StandbyDirectory, TreeRecord
from worker.volumes.standbys.helper import journal, messages, receiving
from worker.volumes.standbys.helper.journal import replay
from worker.volumes.standbys.helper.messages import (
    CommitRounds,
    IndexedEntry,
    Peer,
    Round,
    TreeDigest,
)
from worker.volumes.standbys.helper.sending import SyncSender
from worker.volumes.standbys.helper.trees import Trees, open_indexes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer import sender, writer
from worker.volumes.transfer.space import DiskFullError, SpaceGuard

NAMES = ("db", "wal")
STEPS = (
    "pwrite", "ftruncate", "fsync", "mkdir", "rmdir", "unlink", "link", "symlink",
    "rename", "replace", "utime", "posix_fallocate",
)  # fmt: skip
CLOCK_REALTIME_COARSE = 5


class Pair:
    """The disks of a source and a target."""

    def __init__(self, path):
        self.path, self.target = path, path / "target"
        self.volumes = {name: path / name for name in NAMES}
        self.db = self.volumes["db"]
        self.directory = StandbyDirectory(self.target / "standby")
        for directory in (*self.volumes.values(), self.directory.path):
            directory.mkdir(parents=True)
        self.sent, self.answered = bytearray(), bytearray()
        self.on_caught_up = None

    def original(self):
        return [describe(path) for path in self.volumes.values()]

    def copy(self):
        return [describe(self.directory.tree(name)) for name in NAMES]

    @contextmanager
    def sender(self, connection):
        with ExitStack() as cleanup:
            source = SyncSender(
                Peer(connection, "target"), self.volumes, self.path / "index", cleanup
            )
            source.begin()
            yield source

    def receive(self, connection, sync_id="new"):
        trees = dict.fromkeys(self.volumes, TreeRecord(labels={}))
        with self._trees() as found, closing_fd(os.open(self.path, os.O_RDONLY)) as disk:
            receiver = receiving.SyncReceiver(
                Peer(connection, "source"), found, SpaceGuard(disk), self.on_caught_up
            )
            receiver.run(Generation(sync_id=sync_id, started_at=0.0, trees=trees))

    @contextmanager
    def _trees(self):
        with open_indexes(self.target / "index", self.volumes) as indexes:
            yield Trees(self.directory, indexes)

    def recover(self):
        """Returns the sync that the target has."""
        with self._trees() as trees:
            replay(trees)
        generation = self.directory.generation()
        return generation and generation.sync_id

    @contextmanager
    def connected(self):
        """Yields the source of a sync, and commits it."""

        def receive(end):
            with end:
                self.receive(recording(end, self.answered), "old")

        ours, theirs = socket.socketpair()
        with ThreadPoolExecutor(1) as pool, ours:
            received = pool.submit(receive, theirs)
            with (
                suppress(UnavailableError, ConnectionError),
                self.sender(recording(ours, self.sent)) as source,
            ):
                yield source
                source.commit()
            received.result()

    def run_sync(self, before_freeze=lambda: None):
        with self.connected() as source:
            source.copy()
            before_freeze()
            source.spool()

    def record_sync(self, before_freeze):
        """Returns what the source sends in a sync; ``rewind`` returns the target to its state before."""
        subprocess.run(["cp", "-a", self.directory.path, self.path / "saved"], check=True)
        self.run_sync(before_freeze)
        return bytes(self.sent)

    def rewind(self):
        shutil.rmtree(self.directory.path)
        subprocess.run(["cp", "-a", self.path / "saved", self.directory.path], check=True)


def recording(end, log):
    log.clear()
    return SimpleNamespace(
        recv=end.recv,
        setsockopt=end.setsockopt,
        sendall=lambda data: log.extend(data) or end.sendall(data),
    )


def playing(data):
    read = io.BytesIO(data).read
    return SimpleNamespace(recv=lambda size, _: read(size), setsockopt=lambda *_: None, sendall=len)


def scripted(*sent):
    data = bytearray()
    output = wire.Output(data.extend)
    for message in sent:
        output.send(message)
    output.flush()
    return playing(data)


@contextmanager
def failing_from(step, error):
    """That change to the disk fails, and so do all later ones."""
    numbers = count()

    def guarded(call):
        def run(*arguments, **options):
            if next(numbers) >= step:
                raise error
            return call(*arguments, **options)

        return run

    with pytest.MonkeyPatch.context() as patch:
        for name in STEPS:
            patch.setattr(os, name, guarded(getattr(os, name)))
        yield


def overwrite(path, data):
    with path.open("r+b") as file:
        file.write(data)


@pytest.fixture
def pair(tmp_path, monkeypatch):
    monkeypatch.setattr(receiving, "sync_tree", lambda *_: None)
    monkeypatch.setattr(sender, "now", lambda: time.time() - sender.FUTURE_SECONDS / 2)
    return Pair(tmp_path)


@pytest.fixture
def settle(pair, monkeypatch):
    """Makes all changes so far count as old."""
    with closing_fd(os.open(pair.path, os.O_RDONLY)) as disk:
        if not tracks_mapped_writes(disk):
            pytest.skip("the temporary directory is not on ext4, XFS or Btrfs")

    def run():
        moment = time.time() + 0.001
        while time.clock_gettime(CLOCK_REALTIME_COARSE) <= moment:
            pass
        monkeypatch.setattr(sender, "now", lambda: moment + sender.SETTLE_SECONDS)

    return run


def awkward_sync(pair):
    """Returns the old state and a sync whose first round cannot be replayed after its second."""
    (pair.db / "large").write_bytes(os.urandom(40_000))
    (pair.db / "kind").mkdir()
    pair.run_sync()
    old = pair.original()
    overwrite(pair.db / "large", b"changed" * 100)
    (pair.db / "kind/link").hardlink_to(pair.db / "large")
    (pair.db / "zlink").hardlink_to(pair.db / "large")

    def second_round():
        shutil.rmtree(pair.db / "kind")
        (pair.db / "kind").symlink_to("large")
        (pair.volumes["wal"] / "log").write_text("entry")

    return old, pair.record_sync(second_round)


def random_sync(pair, rng):
    def change():
        for _ in range(25):
            mutate(pair.volumes[rng.choice(NAMES)], rng)

    change()
    pair.run_sync(change)
    old = pair.original()
    change()
    return old, pair.record_sync(change)


@pytest.mark.parametrize("seed", range(20 if IS_EXHAUSTIVE else 1))
@pytest.mark.parametrize(
    "error", [CrashedError(), OSError(errno.ENOSPC, "full")], ids=["crash", "full"]
)
def test_a_failure_at_any_step_of_the_target_leaves_one_generation(pair, error, seed):
    old, sent = random_sync(pair, random.Random(seed)) if seed else awkward_sync(pair)
    states, outcomes, is_done = {"old": old, "new": pair.original()}, [], False
    while not is_done:
        pair.rewind()
        with suppress(type(error), SwarmdError), failing_from(len(outcomes), error):
            pair.receive(playing(sent))
            is_done = True
        with suppress(type(error), SwarmdError), failing_from(len(outcomes) % 17, error):
            pair.recover()
        outcomes.append(pair.recover())
        assert pair.copy() == states[outcomes[-1]]
    assert [key for key, _ in groupby(outcomes)] == ["old", "new"]


def test_a_crash_at_any_step_of_a_join_leaves_one_generation(pair):
    wal = pair.volumes.pop("wal")
    (pair.db / "rows").write_text("old")
    pair.run_sync()
    states = {"old": {"db": describe(pair.db)}}
    pair.volumes["wal"] = wal
    (pair.db / "rows").write_text("new")
    sent = pair.record_sync(lambda: (wal / "log").write_text("entry"))
    states["new"] = dict(zip(NAMES, pair.original(), strict=True))
    outcomes, is_done = [], False
    while not is_done:
        pair.rewind()
        with suppress(CrashedError, SwarmdError), failing_from(len(outcomes), CrashedError()):
            pair.receive(playing(sent))
            is_done = True
        outcomes.append(pair.recover())
        names = pair.directory.tree_names(pair.directory.generation().trees)
        assert {one: describe(pair.directory.tree(one)) for one in names} == states[outcomes[-1]]
    assert [key for key, _ in groupby(outcomes)] == ["old", "new"]


def test_a_source_that_dies_at_any_point_changes_nothing(pair):
    old, sent = awkward_sync(pair)
    pair.rewind()
    end = 0
    while end < len(sent):
        with pytest.raises(UnavailableError):
            pair.receive(playing(sent[: end + 5]))
        assert (pair.recover(), pair.copy()) == ("old", old)
        end += 4 + int.from_bytes(sent[end : end + 4], "big")


def test_whatever_a_step_relies_on_is_synced_before_it(pair, monkeypatch):
    _, sent = awkward_sync(pair)
    pair.rewind()
    directory, unsynced, synced, rounds = pair.directory, set(), set(), []

    def spy(name, before):
        call = getattr(os, name)
        monkeypatch.setattr(
            os, name, lambda first, *rest, **more: before(first) or call(first, *rest, **more)
        )

    def on_sync(file):
        synced.add(os.fstat(file).st_ino)
        unsynced.discard(os.fstat(file).st_ino)

    def on_commit(path):
        assert {one.stat().st_ino for one in (path, *path.iterdir())} <= synced
        unsynced.add(directory.path.stat().st_ino)

    def on_change(file):
        assert unsynced.isdisjoint(one.stat().st_ino for one in (directory.path, directory.journal))
        if isinstance(file, int):
            unsynced.add(os.fstat(file).st_ino)

    def on_unlink(path):
        if "round-" in str(path):
            assert not unsynced
            unsynced.add(directory.journal.stat().st_ino)
            rounds.append(path)

    for name, before in {
        "fsync": on_sync,
        "rename": on_commit,
        "pwrite": on_change,
        "utime": on_change,
        "unlink": on_unlink,
    }.items():
        spy(name, before)
    pair.receive(playing(sent))
    assert (len(rounds), unsynced) == (3, set())


@pytest.mark.parametrize("seed", range(200 if IS_EXHAUSTIVE else 3))
def test_random_changes_survive_lost_indexes_and_failed_syncs(pair, settle, seed):
    rng = random.Random(seed)

    def change():
        for _ in range(rng.choice((1, 5, 30))):
            mutate(pair.volumes[rng.choice(NAMES)], rng)

    for _ in range(8):
        if rng.random() < 0.3:
            with suppress(CrashedError), pair.connected() as source:
                change()
                source.copy()
                raise CrashedError
        change()
        settle()
        pair.run_sync(change)
        assert pair.copy() == pair.original()
        if rng.random() < 0.5:
            shutil.rmtree(rng.choice((pair.path, pair.target)) / "index")


def test_every_kind_of_file_passes_through_the_journal(pair):
    pair.run_sync()
    pair.run_sync(lambda: fill_with_every_kind(pair.db))
    assert pair.copy() == pair.original()


def test_a_first_sync_resumes_and_a_failed_one_keeps_the_index(pair):
    (pair.db / "large").write_bytes(os.urandom(2_000_000))
    for expected in (None, "old"):
        with suppress(CrashedError), pair.connected() as source:
            source.copy()
            raise CrashedError
        assert pair.recover() == expected
        overwrite(pair.db / "large", os.urandom(8))
        pair.run_sync()
        assert len(pair.sent) < 20_000
    assert b"IndexEnd" not in pair.answered


def test_writes_are_compressed_on_the_network_and_in_the_journal(pair, monkeypatch):
    (pair.db / "table").write_bytes(b"first" * 400_000)
    pair.run_sync()
    assert (len(pair.sent) < 20_000, pair.copy()) == (True, pair.original())
    monkeypatch.setattr(receiving, "replay", lambda *_: None)
    overwrite(pair.db / "table", b"later" * 400_000)
    pair.run_sync()
    assert sum(one.stat().st_size for one in pair.directory.journal.glob("round-*")) < 20_000
    assert (pair.directory.journal / "reserve").stat().st_size > 2_000_000
    assert (pair.recover(), pair.copy()) == ("old", pair.original())


@pytest.fixture
def disk_waits(pair, monkeypatch):
    """The target's waits for its disk. The next sync has eight times ``PACED_BYTES`` to write."""
    pair.run_sync()
    (pair.db / "table").write_bytes(b"x" * 8 * writer.PACED_BYTES)
    waits = []
    monkeypatch.setattr(writer, "write_back", waits.append)
    return waits


@pytest.mark.parametrize(("latency", "expected"), [(0.001, 8), (4, 3)])
def test_a_replay_is_paced_for_a_limited_time(pair, disk_waits, monkeypatch, latency, expected):
    watch = SimpleNamespace(read=lambda: 5000 + latency * len(disk_waits))
    monkeypatch.setattr(journal, "Stopwatch", lambda: watch)
    pair.run_sync()
    assert (len(disk_waits), pair.copy()) == (expected, pair.original())


def test_the_replay_of_a_move_is_not_paced(pair, disk_waits):
    pair.on_caught_up = lambda: None
    with pair.connected() as source:
        source.pause()
        source.finish()
    assert (disk_waits, pair.copy()) == ([], pair.original())


def test_the_replay_of_a_recovery_is_not_paced(pair, disk_waits, monkeypatch):
    monkeypatch.setattr(receiving, "replay", lambda *_: None)
    pair.run_sync()
    pair.recover()
    assert (disk_waits, pair.copy()) == ([], pair.original())


def test_only_a_quiet_volume_needs_no_freeze(pair, settle):
    (pair.db / "file").write_text("one")
    with pair.connected() as source:
        assert not source.copy()
        settle()
        assert source.copy()
        (pair.db / "file").unlink()
        assert not source.copy()


def test_a_write_to_one_volume_while_the_next_is_read_needs_a_freeze(pair, settle, monkeypatch):
    for path in pair.volumes.values():
        (path / "file").write_text("one")
    settle()
    steps = iter([lambda: None, lambda: overwrite(pair.db / "file", b"two")])
    monkeypatch.setattr(sender.PendingWrites, "settle", lambda *_: next(steps)() or True)
    with pair.connected() as source:
        assert not source.copy()


def test_a_write_to_a_dirty_page_of_a_mapping_is_not_missed(pair, settle):
    (pair.db / "mapped").write_bytes(bytes(40_000))
    with (pair.db / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[0] = 1
        settle()
        pair.run_sync(lambda: mapping.write(b"\2"))
    assert pair.copy() == pair.original()


def test_the_frozen_round_uses_no_network_and_keeps_a_reserve(pair, monkeypatch):
    with pair.connected() as source:
        source.copy()
        (pair.db / "large").write_bytes(os.urandom(500_000))
        before = len(pair.sent)
        source.spool()
        assert len(pair.sent) == before
    nearly_full = SimpleNamespace(f_bavail=4, f_blocks=100, f_frsize=2**20)
    with pair.sender(scripted(*[TreeDigest(b"x"), messages.IndexEnd()] * 2)) as source:
        monkeypatch.setattr(os, "fstatvfs", lambda _: nearly_full)
        with pytest.raises(DiskFullError):
            source.spool()


@pytest.mark.parametrize("damage", [lambda path: path.write_bytes(b""), os.unlink])
def test_a_damaged_journal_invalidates_the_standby(pair, monkeypatch, damage):
    pair.run_sync()
    monkeypatch.setattr(receiving, "replay", lambda *_: None)
    pair.run_sync((pair.db / "file").touch)
    damage(max(pair.directory.journal.glob("round-*")))
    with pytest.raises(SwarmdError, match="is damaged"):
        pair.recover()
    assert pair.recover() is None


def test_a_repair_that_loses_its_source_changes_nothing(pair):
    (pair.db / "file").write_text("old")
    pair.run_sync()
    pair.directory.record.write_bytes(b"")
    (pair.db / "file").write_text("new")
    before, sent = pair.copy(), pair.record_sync(lambda: None)
    assert (pair.copy(), pair.directory.damaged.exists()) == (pair.original(), False)
    pair.rewind()
    with pytest.raises(SwarmdError):
        pair.receive(playing(sent[:-1]))
    assert (pair.recover(), pair.directory.was_complete(), pair.copy()) == (None, True, before)


OPENING = (TreeDigest(b""), TreeDigest(b""))
BEGIN, END = (Round("db"), wire.Totals(0, 0)), (wire.End(b""), wire.Confirm())
UNSTORABLE = wire.Leave(replace(hostile.LEAVE.metadata, xattrs={b"unknown.name": b""}))


def compressed_write(data):
    file = wire.Open(b"file", 2**30, is_new=True)
    return [*BEGIN, wire.Enter(wire.ROOT), file, messages.CompressedWrite(0, data, b"")]


UNSIZED = zstandard.ZstdCompressor(write_content_size=False).compress(bytes(2**20))
SOURCES = {
    "a compression bomb": (compressed_write(zstandard.compress(bytes(2**20))), "valid size"),
    "a compression bomb without a size": (compressed_write(UNSIZED), "valid size"),
    "data that is not compressed": (compressed_write(b"plain text"), "a compressed write: "),
    "truncated data": (
        compressed_write(zstandard.compress(bytes(99))[:-1]),
        "a compressed write: ",
    ),
    "data with another checksum": (compressed_write(zstandard.compress(b"x")), "checksum mismatch"),
    "another volume": ([Round("../db")], "unexpected Round"),
    "a commit without all volumes": ([*BEGIN, *END, CommitRounds()], "unexpected Commit"),
    "endless rounds": ([*BEGIN, *[*END, Round("db")] * 20], "unexpected Round"),
    "an unlimited wait": ([messages.CaughtUp()], "unexpected CaughtUp"),
    "more than the disk holds": ([Round("db"), wire.Totals(2**61, 1)], "not enough space"),
    "an attribute that cannot be stored": (
        [*BEGIN, wire.Enter(wire.ROOT), UNSTORABLE],
        "cannot store",
    ),
}


@pytest.mark.parametrize("case", SOURCES)
def test_an_invalid_sync_is_refused_before_the_commit(pair, case):
    sent, message = SOURCES[case]
    pair.run_sync()
    with pytest.raises(SwarmdError, match=message):
        pair.receive(scripted(*OPENING, *sent))
    assert pair.recover() == "old"


@pytest.mark.parametrize("case", hostile.CASES)
def test_a_hostile_journal_changes_nothing_outside(pair, case):
    pair.run_sync()
    (outside := pair.directory.tree("db").with_name("outside")).mkdir()
    (outside / "file").write_text("host")
    before, changes = describe(outside), [wire.Enter(wire.ROOT), *hostile.CASES[case][0]]
    for change in changes[::-1]:
        changes += {
            wire.Enter: [hostile.LEAVE],
            wire.Open: [wire.Close(hostile.metadata(), b"")],
        }.get(type(change), [])
    rest = (Round("wal"), wire.Totals(0, 0), *END, CommitRounds())
    with pytest.raises(SwarmdError):
        pair.receive(scripted(*OPENING, *BEGIN, *changes, *END, *rest))
    assert (describe(outside), (outside / "file").stat().st_nlink) == (before, 1)
    assert pair.recover() in ("old", None)


ROWS = {
    "the parent directory": IndexedEntry(1, b"..", 2, b"l", b""),
    "a path": IndexedEntry(1, b"../wal", 2, b"l", b""),
    "a long name": IndexedEntry(1, b"n" * 256, 2, b"l", b""),
    "an invalid stamp": IndexedEntry(1, b"file", 2, b"x", b""),
    "an id out of range": IndexedEntry(1, b"file", 2**63, b"l", b""),
    "a huge segment": messages.IndexedSegment(1, 0, b"", bytes(100_000)),
    "a change": wire.Remove(b"file"),
}


@pytest.mark.parametrize("case", ROWS)
def test_the_index_of_a_hostile_target_is_refused(pair, case):
    with (
        pytest.raises(InvalidInputError, match="from the target"),
        pair.sender(scripted(TreeDigest(b"x"), ROWS[case])),
    ):
        pass
