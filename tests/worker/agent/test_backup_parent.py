"""Which snapshot an incremental backup builds on when the clock was set back."""

import time
from types import SimpleNamespace

from common.model.backup import PartPhase
from tests.support.fake_clock import FakeClock
from worker.agent.backups import part
from worker.volumes import change_times


class FakeRestic:
    """Lists its snapshots by the time of their host."""

    def __init__(self):
        self.error_ns, self.saved = 0, []

    def time_ns(self):
        return time.time_ns() + self.error_ns

    async def ensure(self, **_):
        return sorted(self.saved, key=lambda snapshot: snapshot.time)

    async def backup(self, *_, tags, parent, **__):
        key = str(len(self.saved))
        self.saved.append(SimpleNamespace(id=key, tags=tags, parent=parent, time=self.time_ns()))
        return SimpleNamespace(snapshot_id=key, added_bytes=0)


async def test_no_snapshot_from_before_a_step_back_is_a_parent(tmp_path, monkeypatch):
    restic = FakeRestic()
    monkeypatch.setattr(
        change_times, "time", SimpleNamespace(**vars(time) | {"time_ns": restic.time_ns})
    )
    monkeypatch.setattr(part, "Restic", lambda *_: restic)
    monkeypatch.setattr(part, "state_directory", lambda _: None)
    monkeypatch.setattr(part, "settle", lambda *_: restic.time_ns())
    monkeypatch.setattr(part, "touch_suspects", lambda *_: True)
    assigned = SimpleNamespace(
        id="p", backup_id="b", repositories={"data": None}, phase=PartPhase.COPYING
    )
    volumes = SimpleNamespace(path=lambda _: str(tmp_path))
    saver = part.PartSaver(assigned, SimpleNamespace(volumes=volumes, clock=FakeClock()))

    async def existing(name):
        return SimpleNamespace(name=name)

    monkeypatch.setattr(saver, "_existing", existing)
    for seconds in (0, 30_000_000, 0, 0, -5):
        restic.error_ns = seconds * 10**9
        source = await saver._first_passes("data", tmp_path)
    assert [snapshot.parent for snapshot in restic.saved] == [None, "0", "0", "2", None]

    restic.error_ns *= 2
    await saver._prepare(source)
    assert source.parent is None, "also between two passes"
