"""The wake-ups and connections of a pair at rest, which make up most of its CPU time."""

import asyncio
import inspect
from collections import Counter

import pytest

from tests.simulation.twin import hosts
from tests.simulation.twin.faults import Setup
from tests.simulation.twin.run import run
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys.pair_target import PairTarget

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def test_the_work_of_a_minute(tmp_path, monkeypatch):
    calls = []

    def record(owner, name):
        real = getattr(owner, name)

        def recorded(self, *arguments):
            caller = inspect.currentframe().f_back.f_code.co_name
            at = asyncio.get_running_loop().time()
            calls.append((at, caller if name == "sleep" else f"{owner.__name__}.{name}", self))
            return real(self, *arguments)

        monkeypatch.setattr(owner, name, recorded)

    record(hosts.HostClock, "sleep")
    record(hosts.Daemon, "direct")
    record(PairTarget, "end_sync")
    record(StandbyDirectory, "note_unchanged")
    monkeypatch.setattr(hosts, "digest_of", lambda _trees: b"at rest")
    run(Setup(()), tmp_path, quiet_seconds=150)
    counts = Counter(name for at, name, _ in calls if at > calls[-1][0] - 60)
    expected = {"_end_leases": 60, "serve_link": 60, "_link": 0, "Daemon.direct": 0}
    expected |= {"PairTarget.end_sync": 6, "StandbyDirectory.note_unchanged": 2}
    assert {name: counts[name] for name in expected} == pytest.approx(expected, rel=0.02)
    (pair,) = {owner for *_, owner in calls if isinstance(owner, PairTarget)}
    assert pair._synced_at % 30 < 0.1, "other pairs of the node would have other moments"
