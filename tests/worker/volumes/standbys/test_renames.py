"""A renamed file is renamed on the target too, and that survives an interrupted replay."""

import os
import random
from contextlib import suppress
from itertools import count

import pytest

from common.errors import InvalidInputError
from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.support.crashes import CrashedError
from tests.worker.volumes.standbys import test_helper as helper
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer import renames, sender

pair = helper.pair
SIZE = 50_000


def fill(pair, names):
    for name in names:
        (pair.db / name).write_bytes(os.urandom(SIZE))
    os.utime(pair.db, (1, 1))  # the next change must not fall into the same tick of the clock
    pair.run_sync()


def check_crashes(pair, sent):
    """The target crashes at each step of the sync."""
    pair.rewind()
    states = {"old": pair.copy(), "new": pair.original()}
    for step in count():
        pair.rewind()
        with suppress(CrashedError), helper.failing_from(step, CrashedError()):
            pair.receive(helper.playing(sent))
            break
        expected = states[pair.recover()]
        assert pair.copy() == expected
    assert pair.copy() == states["new"]


@pytest.mark.parametrize("name", ["a", "z", "\udcff"], ids=ascii)
def test_only_the_changes_of_a_renamed_file_are_sent(pair, name):
    fill(pair, "m")
    helper.overwrite((pair.db / "m").rename(pair.db / name), b"changed")
    pair.run_sync()
    assert (len(pair.sent) < SIZE / 2, pair.copy()) == (True, pair.original())


def test_a_new_hard_link_is_no_rename(pair):
    fill(pair, "a")
    (pair.db / "b").hardlink_to(pair.db / "a")
    pair.run_sync()
    assert (len(pair.sent) < SIZE / 2, pair.copy()) == (True, pair.original())


def test_files_beyond_the_limit_are_sent_again(pair, monkeypatch):
    monkeypatch.setattr(renames, "FILES_MAX", 1)
    fill(pair, "ab")
    for name in "ab":
        (pair.db / name).rename(pair.db / f"{name}.1")
    pair.run_sync()
    assert (len(pair.sent) // SIZE, pair.copy()) == (1, pair.original())


@pytest.mark.parametrize("is_reused", [False, True], ids=["old name free", "old name reused"])
@pytest.mark.parametrize("is_removed", [False, True], ids=["kept", "removed during the walk"])
def test_the_replay_of_a_rename_can_be_repeated(pair, monkeypatch, is_reused, is_removed):
    fill(pair, "ab")
    helper.overwrite((pair.db / "b").rename(pair.db / "c"), b"changed")
    if is_reused:
        (pair.db / "a").rename(pair.db / "b")

    def find(*arguments):
        found = renames.find_renames(*arguments)
        is_source = os.path.samestat(os.fstat(arguments[2]), pair.db.stat())
        if found and is_removed and is_source:
            (pair.db / "c").unlink()
        return found

    monkeypatch.setattr(sender, "find_renames", find)
    sent = pair.record_sync(lambda: None)
    assert sent.count(b"Rename") == 1
    check_crashes(pair, sent)


@pytest.mark.parametrize("seed", range(60 if IS_EXHAUSTIVE else 1))
def test_random_renames_and_links_survive_a_crash_at_any_step(pair, seed):
    rng = random.Random(seed)
    changes = (
        *(os.rename, os.link) * 3,
        lambda path, _: helper.overwrite(path, rng.randbytes(9)),
        lambda path, _: path.write_bytes(rng.randbytes(rng.choice((9, SIZE)))),
        lambda path, other: path.unlink() or other.mkdir(),
    )

    def change():
        for _ in range(8):
            with suppress(OSError):
                rng.choice(changes)(*(pair.db / name for name in rng.sample("abcdefgh", 2)))

    fill(pair, "bdf")
    pair.run_sync(change)
    change()
    check_crashes(pair, pair.record_sync(change))


@pytest.mark.parametrize("names", [(b"../out", b"a"), (b"in", b"../../wal"), (b"in", b"..")])
def test_a_rename_cannot_leave_its_directory(pair, names):
    fill(pair, "a")
    sent = (*helper.OPENING, *helper.BEGIN, wire.Enter(wire.ROOT), wire.Rename(*names))
    with pytest.raises(InvalidInputError, match="the file name"):
        pair.receive(helper.scripted(*sent))
    assert (pair.recover(), pair.copy()) == ("old", pair.original())
