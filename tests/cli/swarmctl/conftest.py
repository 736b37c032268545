from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cli.swarmctl.main import main
from common.system.stopwatch import Stopwatch
from tests.support.unix_api import UnixApi, unix_api

Run = Callable[..., tuple[int, str, str]]


@pytest.fixture
def api(tmp_path: Path) -> Iterator[UnixApi]:
    """An Engine API with chosen answers."""
    with unix_api(tmp_path) as made:
        yield made


@pytest.fixture(autouse=True)
def docker_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Docker's config.json of a user who has none yet."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    return tmp_path / "docker" / "config.json"


@pytest.fixture
def run(api: UnixApi, capsys: pytest.CaptureFixture[str]) -> Run:
    """Runs swarmctl on it; gives the exit code, stdout and stderr."""

    def run_swarmctl(*words: str) -> tuple[int, str, str]:
        with pytest.raises(SystemExit) as ended:
            main(["-H", api.host, *words])
        out, err = capsys.readouterr()
        return int(ended.value.code or 0), out, err

    return run_swarmctl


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
