"""Moves, clones and the old copy of a handover, when a block differs and no stamp shows it."""

import asyncio
import os
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from common.model.volume import Comparison
from common.protocol.volume_messages import AssignedComparison, VolumeAssignments
from tests.support.volume_nodes import eventually, volume_nodes
from tests.worker.volumes.standbys.test_standbys import LARGE_BYTES, NAMES, swarm
from tests.worker.volumes.test_clones import clone, sync, with_standby
from tests.worker.volumes.test_deletion import reports
from worker.volumes.change_times import next_tick
from worker.volumes.inventory import Inventory
from worker.volumes.standbys import old_copy
from worker.volumes.transfer.inodes import stamp_of


def change_unnoticed(node, file):
    """Only its change time differs, and the node's indexes have the new one."""
    before = file.stat()
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), os.urandom(16), LARGE_BYTES // 2)
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    update, count = "UPDATE entries SET stamp = ?, is_settled = 1 WHERE name = ?", 0
    for path in node.volumes.root.glob(".index-*/" + "?" * 32):
        with closing(sqlite3.connect(path, isolation_level=None)) as index:
            count += index.execute(update, (stamp_of(file.stat()), file.name.encode())).rowcount
    assert count == 1


@pytest.mark.parametrize("fault", ["missed write", "damaged standby"])
async def test_a_move_into_a_standby_reads_both_copies_in_full(tmp_path, fault):
    async with swarm(tmp_path) as leader:
        source = Path(leader.a.volumes.path("db"), "large")
        if fault == "missed write":
            change_unnoticed(leader.a, source)
        else:
            change_unnoticed(leader.b, leader.directory.tree("db") / "large")
        await leader.move_until_installed()
        assert Path(leader.b.volumes.path("db"), "large").read_bytes() == source.read_bytes()
        assert bool(leader.b.volumes.get("db").standby_id) == (fault == "missed write")


async def test_a_clone_does_not_trust_the_index_of_its_standby(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        standby, assigned = await with_standby(a, b)
        name = min(standby.volumes)
        Path(a.volumes.path(name), "table").write_bytes(os.urandom(LARGE_BYTES))
        await sync(a, b, standby, "2")
        change_unnoticed(b, b.volumes.standbys.directory("s").tree(name) / "table")
        (error,) = await clone(b, assigned, standby)
        assert "checksum mismatch" in error


async def hand_over(leader):
    """Both nodes restart afterwards. Returns the comparisons."""
    assert (await leader.activate()).error == ""
    for node in (leader.a, leader.b):
        await node.restart()
    inventory = await Inventory(leader.b.volumes).take(recheck=True)
    return {
        facts.name: AssignedComparison(
            name=facts.name,
            created_at=leader.standby.volumes[facts.name],
            digest=facts.activated_digest,
            synced_at=next_tick() / 1e9,
        )
        for facts in inventory.volumes
    }


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ("kill reboot", Comparison.EQUAL),
        ("", Comparison.WRITTEN_LATER),
        ("differ kill", Comparison.UNEXPLAINED),
        ("differ reboot", Comparison.UNEXPLAINED),
        ("differ kill reboot", Comparison.AFTER_CRASH),
    ],
)
async def test_the_old_copy_is_compared_with_what_was_activated(tmp_path, events, expected):
    async with swarm(tmp_path) as leader:
        a = leader.a
        if "differ" in events:
            change_unnoticed(a, Path(a.volumes.path("db"), "large"))
        if "kill" in events:
            a.sync.standbys.sources.by_id["s1"]._remove_indexes = lambda: asyncio.sleep(0)
        comparisons = await hand_over(leader)
        if "reboot" in events:
            a.sync.standbys.boot_clock = SimpleNamespace(seconds=lambda: 0.0)
        next_tick()
        leader.b.write("db", "the service continues")
        data = Path(a.volumes.path("db"))
        data.rename(data.with_name("set-aside")).rename(data)
        if expected is Comparison.WRITTEN_LATER:
            a.write("db", "two")
        a.sync.handle(VolumeAssignments(comparisons=comparisons))
        await eventually(lambda: len(reports(a).comparisons) == len(NAMES))
        assert reports(a).comparisons == {"db": expected, "wal": Comparison.EQUAL}
        assert bool(a.sync.standbys.tracker.why_off) == (expected is Comparison.UNEXPLAINED)


async def test_an_unreadable_or_replaced_copy_has_no_result(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(old_copy, "RETRY_SECONDS", 0.1)
    async with swarm(tmp_path) as leader:
        a, comparisons = leader.a, await hand_over(leader)
        comparisons["wal"] = replace(comparisons["wal"], created_at=1.0)
        data = Path(a.volumes.path("db"))
        data.symlink_to(elsewhere := data.rename(data.with_name("elsewhere")))
        a.sync.handle(VolumeAssignments(comparisons=comparisons))
        await eventually(lambda: all(f"volume {name} failed" in caplog.text for name in NAMES))
        assert reports(a).comparisons == {}
        data.unlink()
        elsewhere.rename(data)
        await eventually(lambda: reports(a).comparisons == {"db": Comparison.EQUAL})
