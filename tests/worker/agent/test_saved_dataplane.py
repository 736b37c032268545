"""The data path of a node whose agent does not run yet."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from common.errors import SystemFailureError
from common.protocol.network_records import NodeRecord
from tests.support.fake_clock import FakeClock
from worker.agent.saved_dataplane import DELAY_SECONDS, SavedDataplane
from worker.agent.state_file import StateFile

RECORDS = {"node/n1": NodeRecord(node_id="n1", number=1, address="192.0.2.1")}


class FakeDataplane:
    def __init__(self, *, fails=False):
        self.steps, self.applied, self._fails = [], asyncio.Event(), fails

    @asynccontextmanager
    async def running(self, node_id):
        self.steps.append(f"start {node_id}")
        try:
            yield self
        finally:
            self.steps.append("stop")

    async def apply(self, records, changed):
        self.steps.append((records, set(changed)))
        self.applied.set()
        if self._fails:
            raise SystemFailureError("refused")


@pytest.fixture
def state_path(tmp_path):
    file = StateFile(tmp_path / "assignments")
    list(file.load())
    file.note_records(RECORDS)
    list(file.save_records(RECORDS))
    file.close()
    return tmp_path / "assignments"


@pytest.mark.parametrize("fails", [False, True])
async def test_it_runs_with_the_saved_records_until_it_is_stopped(state_path, fails):
    clock, dataplane = FakeClock(), FakeDataplane(fails=fails)
    saved = SavedDataplane(state_path, dataplane.running, clock)
    async with saved.opened():
        saved.start("n1")
        await clock.advance(DELAY_SECONDS + 1)
        await dataplane.applied.wait()
        assert dataplane.steps == ["start n1", (RECORDS, {"node/n1"})]
        await saved.stop()
        assert dataplane.steps[2:] == ["stop"]


async def test_it_does_nothing_if_the_agent_starts_soon(state_path):
    clock, dataplane = FakeClock(), FakeDataplane()
    saved = SavedDataplane(state_path, dataplane.running, clock)
    async with saved.opened():
        saved.start("n1")
        await clock.advance(DELAY_SECONDS / 2)
        await saved.stop()
        await clock.advance(DELAY_SECONDS)
    assert dataplane.steps == []
