"""The files of the audit log."""

import asyncio
import json
import threading

from common.engine_api.filters import Filters
from manager.security.audit import log, partitions, segments
from manager.security.audit.log import AuditLog
from manager.security.audit.partitions import Partitions
from manager.security.audit.reading import Reader, Selection
from manager.security.audit.record import Client, Record, Result
from tests.support.fake_clock import FakeClock

ALL = Selection(since=b"0", until=b"9", tail=None, filters=Filters())


def record(who="ci", action="service update", result=Result.OK):
    return Record(1.0, Client(who, "192.0.2.1"), action, result, 200, "web")


def stored(directory):
    return [json.loads(line) for line in Reader(directory, ALL).lines()]


def test_floods_are_bounded_and_evict_no_other_records(tmp_path, monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_BYTES", 2000)
    monkeypatch.setattr(partitions, "QUOTA_BYTES", 1000)
    monkeypatch.setattr(partitions, "BYTES_MAX", dict.fromkeys(partitions.BYTES_MAX, 6000))
    directory = tmp_path / "audit"
    files = Partitions(directory)
    early = [record("anna"), record(action="exec start"), record("bob", result=Result.REFUSED)]
    files.write(early, 0.0)
    for _ in range(300):
        files.write([record(), record("anonymous", result=Result.REFUSED)], 0.0)
    files.sync()

    assert {(one["Who"], one["Action"]) for one in stored(directory)} >= {
        ("anna", "service update"),
        ("ci", "exec start"),
        ("bob", "service update"),
        ("ci", "audit overflow"),
    }
    assert sum(path.stat().st_size for path in directory.iterdir()) < 4 * 6000
    assert {path.stat().st_mode & 0o777 for path in directory.iterdir()} == {0o600}


def test_a_torn_line_costs_no_other_record(tmp_path):
    Partitions(tmp_path).write([record("first"), record("torn")], 0.0)
    (path,) = tmp_path.iterdir()
    path.write_bytes(path.read_bytes()[:-20])
    assert [one["Who"] for one in stored(tmp_path)] == ["first"]

    Partitions(tmp_path).write([record("next")], 0.0)
    reader = Reader(tmp_path, ALL)
    assert [json.loads(line)["Who"] for line in reader.lines()] == ["first", "next"]
    assert reader.damaged == 1


async def test_a_stalled_disk_is_a_fault_and_dropped_records_are_counted(tmp_path, monkeypatch):
    responds, append = threading.Event(), segments.Partition.append
    monkeypatch.setattr(
        segments.Partition, "append", lambda *given: responds.wait(10) and append(*given)
    )
    monkeypatch.setattr(log, "QUEUE_MAX", 4)
    clock = FakeClock()
    audit = AuditLog(tmp_path, clock)
    async with audit.running():
        audit.add(record("first"))
        assert not await audit.flush(0.02)
        await clock.advance(log.STALL_SECONDS + 1)
        assert audit.fault == "the disk does not respond"
        for result in (Result.REFUSED, Result.OK):
            for _ in range(3):
                audit.add(record(result=result))
        responds.set()

    found = stored(tmp_path)
    assert sorted(one["Result"] for one in found) == ["ok", "ok", "ok", "refused", "unknown"]
    assert [one["Detail"] for one in found if "Detail" in one] == ["3 records were dropped"]


async def test_a_fault_and_its_end_are_reported(tmp_path, monkeypatch):
    responds, append = threading.Event(), segments.Partition.append
    monkeypatch.setattr(
        segments.Partition, "append", lambda *given: responds.wait(10) and append(*given)
    )
    directory, faults = tmp_path / "audit", asyncio.Queue()
    audit = AuditLog(directory, FakeClock())
    audit.on_fault = faults.put_nowait

    async def reported(*wanted):
        while await faults.get() not in wanted:
            pass

    directory.touch()
    responds.set()
    async with asyncio.timeout(10), audit.running():
        audit.add(record())
        await reported("File exists", "Not a directory")
        responds.clear()
        monkeypatch.setattr(log, "STALL_SECONDS", 0.01)
        directory.unlink()
        await reported("the disk does not respond")
        responds.set()
        await reported("")
