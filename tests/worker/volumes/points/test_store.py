"""When restore points give way."""

import os

import pytest

from worker.volumes.points.store import lacking_bytes


@pytest.mark.parametrize(
    ("journal", "free", "lacking"),
    [
        ("", 100, 0),
        ("", 70, 30),
        (".standbys/b/incoming", 70, 0),
        (".rewinds/a.1/staged", 70, 0),
        (".standbys/a/journal", 40, 10),
    ],
)
def test_a_journal_that_fits_costs_no_point(tmp_path, monkeypatch, journal, free, lacking):
    for name in (".standbys/a", journal):
        (tmp_path / name).mkdir(parents=True, exist_ok=True)
    disk = os.statvfs_result((1 << 20, 1 << 20, 1000, free, free, 0, 0, 0, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    assert lacking_bytes(tmp_path / ".standbys/a") == lacking << 20
