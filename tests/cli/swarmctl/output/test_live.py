import contextlib
import io
import os
import pty
import sys
import termios
from collections.abc import Iterator

import click
import pytest
from typing_extensions import override

from cli.swarmctl.output.display import echo, protect_terminal
from cli.swarmctl.output.live import LiveLines
from tests.cli.swarmctl.images.test_progress import Screen


def test_progress_of_hostile_names_stays_on_its_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    window, program = pty.openpty()
    monkeypatch.setenv("TERM", "xterm")
    with os.fdopen(program, "w") as terminal:
        monkeypatch.setattr(sys, "stdout", terminal)
        live = LiveLines()
        live.draw(["1/2: failed (\x1b[2Jgone\nover\r)", "2/2: running"])
        live.close()
    shown = b""
    with os.fdopen(window, "rb", buffering=0) as screen, contextlib.suppress(OSError):
        while data := screen.read(65536):  # until the other end is closed
            shown += data
    assert "1/2: failed (gone over )" in shown.decode()
    assert "\x1b[2J" not in shown.decode()


class Window(Screen):
    """A terminal whose size can change."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor

    @override
    def fileno(self) -> int:
        return self._descriptor

    def resize(self, rows: int, columns: int) -> None:
        termios.tcsetwinsize(self._descriptor, (rows, columns))


@pytest.fixture
def window(monkeypatch: pytest.MonkeyPatch) -> Iterator[Window]:
    monkeypatch.setenv("TERM", "xterm")
    ours, its = pty.openpty()
    yield Window(its)
    os.close(ours)
    os.close(its)


def test_wide_characters_are_cut_by_columns(window: Window) -> None:
    window.resize(10, 8)
    LiveLines(window).draw(["日本語日本語", "1234567"])
    assert window.lines == ["日本語…", "1234567", ""]


@pytest.mark.parametrize(("rows", "expected"), [(4, ["0", "1", "… 7 more lines"]), (1, ["0"])])
def test_a_short_terminal_gets_all_lines_only_at_the_end(
    window: Window, rows: int, expected: list[str]
) -> None:
    window.resize(rows, 40)
    live = LiveLines(window)
    live.draw("012345678")
    assert window.lines == [*expected, ""]
    live.close()
    assert window.lines == [*"012345678", ""]


def test_resizing_never_erases_earlier_output(window: Window) -> None:
    live = LiveLines(window)
    live.say("earlier")
    live.draw(["a" * 30])
    window.resize(10, 40)
    live.draw(["b" * 30])
    assert window.lines == ["earlier", "b" * 30, ""]
    window.resize(10, 5)
    live.draw(["c" * 30])
    live.draw(["d" * 30])
    assert window.lines == ["earlier", "b" * 30, "ddd…", ""]


def test_raw_lines_keep_their_bytes_and_count_the_rows_they_wrap_to() -> None:
    out = io.StringIO()
    live = LiveLines(out, force=True)
    live.draw(["\x1b[31m" + "x" * 160, "y" * 81], raw=True)
    live.draw([])
    assert "\x1b[31m" + "x" * 160 in out.getvalue()
    assert "\x1b[4A" in out.getvalue()


def test_other_text_appears_above_the_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    ours, its = pty.openpty()
    with os.fdopen(its, "w") as terminal:
        monkeypatch.setattr(sys, "stdout", terminal)
        protect_terminal()
        live = LiveLines()
        live.draw(["1", "2"])
        click.echo("a warning")
        live.close()
        screen = Screen()
        with os.fdopen(ours, "rb", buffering=0) as shown:
            echo("end")
            while "end" not in screen.lines:
                screen.write(shown.readline().decode())
    assert screen.lines == ["a warning", "1", "2", "end", ""]


@pytest.mark.parametrize("out", [io.StringIO, Screen], ids=["a pipe", "a dumb terminal"])
def test_without_cursor_movement_changes_are_logged(
    out: type[io.StringIO], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", "dumb")
    stream = out()
    live = LiveLines(stream)
    for state in ("starting", "starting", "running"):
        live.show(["picture"], {"web": state}, ["failed"])
    live.close()
    text = "\n".join(stream.lines) if isinstance(stream, Screen) else stream.getvalue()
    assert text == "starting\nfailed\nrunning\n"
