"""What a pull or push leaves on a terminal, and in a pipe."""

import io
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from typing_extensions import override

from cli.swarmctl.images.progress import FailedError, WatchedFile, show_progress
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.images.test_layers import layer

DIGEST = {"status": "Digest: sha256:1"}
PULL = [
    {"status": "Pulling from team/app", "id": "1.4"},
    layer("a1", "Pulling fs layer"),
    layer("b2", "Already exists"),
    layer("a1", "Waiting"),
    layer("a1", "Waiting"),
    layer("a1", "Downloading", 1, 9),
    layer("a1", "Downloading", 9, 9),
    layer("a1", "Pull complete"),
    DIGEST,
    {"progressDetail": {}, "aux": {"Tag": "1.4"}},
    {"status": "Status: Downloaded newer image for reg:5000/team/app:1.4"},
]


@pytest.fixture(autouse=True)
def _capable_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")


class Time(Stopwatch):
    """A second passes with each look."""

    def __init__(self, step: float = 1.0) -> None:
        self._step, self._now = step, 0.0

    @override
    def read(self) -> float:
        self._now += self._step
        return self._now


class Screen(io.StringIO):
    """A terminal that knows what is written to it: what stands on it, and how often it was drawn."""

    def __init__(self) -> None:
        super().__init__()
        self.lines, self.row, self.draws = [""], 0, 0

    @override
    def isatty(self) -> bool:
        return True

    @override
    def write(self, text: str) -> int:
        self.draws += 1
        for part in re.findall(r"\x1b\[\d*[A-Z]|[\r\n]|[^\x1b\r\n]+", text):
            if part == "\n":
                self.row += 1
                self.lines += [""] * (self.row + 1 - len(self.lines))
            elif part.endswith("A") and part[0] == "\x1b":
                self.row -= int(part[2:-1])
                assert self.row >= 0, "drew over what was there before"
            elif part == "\x1b[J":
                self.lines[self.row :] = [""]
            elif part == "\x1b[2K":
                self.lines[self.row] = ""
            elif part != "\r":
                self.lines[self.row] += part
        return len(text)


def test_into_a_pipe_only_what_is_new_is_written() -> None:
    out = io.StringIO()
    show_progress(PULL, out, Time())
    assert out.getvalue().splitlines() == [
        "1.4: Pulling from team/app",
        "a1: Pulling fs layer",
        "b2: Already exists",
        "a1: Waiting",
        "a1: Pull complete",
        "Digest: sha256:1",
        "Status: Downloaded newer image for reg:5000/team/app:1.4",
    ]


def test_on_a_terminal_each_layer_keeps_its_line() -> None:
    screen = Screen()
    show_progress(PULL, screen, Time())
    assert screen.lines == [
        "1.4: Pulling from team/app",
        "a1: Pull complete",
        "b2: Already exists",
        "Digest: sha256:1",
        "Status: Downloaded newer image for reg:5000/team/app:1.4",
        "",
    ]


def test_layers_of_the_next_image_begin_anew() -> None:
    screen = Screen()
    show_progress([layer("a1", "Waiting"), DIGEST, layer("a1", "Already exists")], screen, Time())
    assert screen.lines == ["a1: Waiting", "Digest: sha256:1", "a1: Already exists", ""]


def test_more_layers_than_lines_stay_on_the_screen_until_all_are_told() -> None:
    screen = Screen()

    def messages() -> Iterator[dict[str, Any]]:
        for number in range(60):
            yield layer(f"l{number}", "Waiting")
        assert len(screen.lines) == 24
        assert screen.lines[-2] == "38 more waiting"

    show_progress(messages(), screen, Time())
    assert screen.lines == [*(f"l{number}: Waiting" for number in range(60)), ""]


def test_numbers_alone_are_drawn_ten_times_a_second() -> None:
    screen = Screen()
    numbers = [layer("a1", "Downloading", count, 10_000) for count in range(1, 1001)]
    show_progress([*numbers, layer("a1", "Pull complete")], screen, Time(0.001))
    assert 10 <= screen.draws <= 13
    assert screen.lines == ["a1: Pull complete", ""]


ERRORS = {
    "Docker's": {"errorDetail": {"message": "no \x1b[31mspace"}, "error": "x"},
    "an old one": {"error": "no space"},
}


@pytest.mark.parametrize("error", ERRORS.values(), ids=ERRORS)
def test_an_error_ends_it_below_the_layers(error: dict[str, Any]) -> None:
    screen = Screen()
    with pytest.raises(FailedError, match=r"^no space$"):
        show_progress([layer("a1", "Downloading", 1, 2), error, DIGEST], screen, Time())
    assert (len(screen.lines), screen.lines[-1], screen.row) == (2, "", 1)


def test_an_interrupt_leaves_the_cursor_below_the_layers() -> None:
    def interrupted() -> Iterator[dict[str, Any]]:
        yield layer("a1", "Waiting")
        raise KeyboardInterrupt

    screen = Screen()
    with pytest.raises(KeyboardInterrupt):
        show_progress(interrupted(), screen, Time())
    assert screen.lines == ["a1: Waiting", ""]


def test_streams_of_text_are_written_as_they_come() -> None:
    out = io.StringIO()
    show_progress([{"stream": "Loaded "}, {"stream": "x\x07\n"}], out, Time())
    assert out.getvalue() == "Loaded x\n"


def test_a_file_is_watched_while_it_is_uploaded(tmp_path: Path) -> None:
    archive = tmp_path / "web.tar"
    archive.write_bytes(b"x" * 3000)
    screen = Screen()
    with archive.open("rb") as file:
        watched = WatchedFile(file, screen)
        assert watched.read(1500) == b"x" * 1500
        assert screen.lines[0].startswith("web.tar: Loading [====")
        assert "1.5kB/3kB" in screen.lines[0]
        assert watched.read(1500) + watched.read(1500) == b"x" * 1500
    assert "3kB/3kB" in screen.lines[0]
    assert screen.lines[1:] == [""]


def test_a_pipe_has_no_size_to_fill_a_bar() -> None:
    read, write = os.pipe()
    os.write(write, b"x" * 3000)
    os.close(write)
    screen = Screen()
    with os.fdopen(read, "rb") as pipe:
        assert len(WatchedFile(pipe, screen).read(4000)) == 3000
    assert screen.lines[0] == "STDIN: Loading  3kB"
