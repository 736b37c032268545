import time

import pytest

from cli.swarmctl.errors import UsageError
from cli.swarmctl.flags.moments import moment

MOMENTS = {
    "nanoseconds are kept": ("2024-01-01T00:00:00.123456789Z", "1704067200.123456789"),
    "another zone": ("2024-01-01T02:00:00.5+02:00", "1704067200.500000000"),
    "a day": ("2024-01-01Z", "1704067200.000000000"),
    "an hour": ("2024-01-01T10Z", "1704103200.000000000"),
    "seconds since the epoch": ("1704067200.123456789", "1704067200.123456789"),
    "the epoch": ("0", "0"),
}


@pytest.mark.parametrize(("text", "expected"), MOMENTS.values(), ids=MOMENTS)
def test_moments(text: str, expected: str) -> None:
    assert moment(text) == expected


def test_a_duration_goes_back() -> None:
    before = time.time() - 600
    assert before - 1 < float(moment("10m")) < time.time() - 599


@pytest.mark.parametrize(
    "text",
    ["x", "2024-13-01", "2024-1-1", "2024-W01", " 5", "\uff15", "1_0", "2024-01-01T24:00", "5."],
)
def test_refuses(text: str) -> None:
    with pytest.raises(UsageError, match="invalid time"):
        moment(text)
