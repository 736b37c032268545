"""An age never exceeds the time that has passed, and keeps growing across reboots."""

import pytest

from common.system.ages import SAVE_SECONDS, Ages
from tests.support.stepped_clock import YEAR, SteppedClock

DAY = 24 * 3600


async def test_time_counts_while_the_daemon_is_stopped_but_not_while_the_host_is_off(tmp_path):
    clock, path = SteppedClock(), tmp_path / "ages"
    for day in range(8):
        assert await Ages(path, clock).track([YEAR]) == {YEAR: day * DAY}
        clock.skip(DAY)
        assert await Ages(path, clock).track([YEAR]) == {YEAR: (day + 1) * DAY}
        clock.skip(3600)
        clock.reboot()


async def test_the_latest_event_is_not_the_one_with_the_greatest_timestamp(tmp_path):
    ages = Ages(tmp_path / "ages", clock := SteppedClock())
    for timestamp in (YEAR, 5.0):
        ages.of(timestamp)
        clock.skip(10)
    assert (ages.of(YEAR), ages.of(YEAR, 5.0)) == (20, 10)


async def test_the_file_is_written_rarely_and_goes_with_the_last_timestamp(tmp_path):
    ages = Ages(path := tmp_path / "ages", clock := SteppedClock())
    await ages.track([1.0])
    written = path.read_bytes()
    clock.skip(SAVE_SECONDS - 1)
    await ages.track([1.0, 2.0])
    assert path.read_bytes() == written
    await ages.track([])
    assert not path.exists()


@pytest.mark.parametrize(
    ("name", "warning"), [("damaged", "ignoring"), ("damaged/ages", "cannot write")]
)
async def test_without_its_file_it_counts_from_now(tmp_path, caplog, name, warning):
    (tmp_path / "damaged").write_bytes(b"\xc1")
    ages = Ages(tmp_path / name, clock := SteppedClock())
    await ages.track([1.0])
    clock.skip(DAY)
    assert ages.of(1.0) == DAY
    assert warning in caplog.text
