import pytest

from common.system.stopwatch import Stopwatch


@pytest.fixture
def virtual_time(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Commands wait without sleeping; the one item is the time that has passed."""
    passed = [0.0]

    def sleep(_: Stopwatch, seconds: float) -> None:
        passed[0] += max(seconds, 0.5)
        assert passed[0] < 400, "waited forever"

    monkeypatch.setattr(Stopwatch, "read", lambda _: passed[0])
    monkeypatch.setattr(Stopwatch, "sleep", sleep)
    return passed
