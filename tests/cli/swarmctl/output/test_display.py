"""What reaches a terminal, and what a file or a pipe gets, of text that users choose."""

import io
import sys
from collections.abc import Callable

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli.swarmctl.errors import FailureError, UsageError
from cli.swarmctl.output import display
from cli.swarmctl.output.columns import CUT, for_terminal
from cli.swarmctl.output.display import (
    cut,
    drawing,
    echo,
    echo_as_is,
    echo_bytes,
    protect_terminal,
    width,
)
from cli.swarmctl.output.table import show_list

CONTROLS = [chr(code) for code in (*range(32), *range(0x7F, 0xA0), *range(0x202A, 0x202F))]
ESCAPES = [
    "\x1b[2J",
    "\x1b]0;title\x07",
    "\x1b[31m",
    "\r\n",
    "\t",
    '"',
    "'",
    "{{.Name}}",
    "网",
    "é",
]
HOSTILE = st.lists(st.one_of(st.sampled_from(CONTROLS + ESCAPES), st.text(max_size=5))).map("".join)
"""Text that has what breaks rows, and what a terminal obeys, more often than chance has it."""


class Terminal(io.BytesIO):
    """Keeps what is written to a terminal."""

    def isatty(self) -> bool:
        return True


def written(to: type[io.BytesIO], act: Callable[[], object], name: str = "stdout") -> str:
    """What ``act`` writes to a terminal, or to a pipe."""
    stream = io.TextIOWrapper(to(), encoding="utf-8", newline="", write_through=True)
    before = getattr(sys, name)
    setattr(sys, name, stream)
    try:
        protect_terminal()
        act()
        getattr(sys, name).flush()
        return stream.buffer.getvalue().decode()
    finally:
        setattr(sys, name, before)


def is_harmless(text: str) -> bool:
    return not set(text) & (set(CONTROLS) - {"\n"})


@given(HOSTILE, HOSTILE, HOSTILE)
def test_a_row_on_a_terminal_is_one_line_whatever_its_text(
    name: str, error: str, node: str
) -> None:
    row = {"ID": "1", "Name": name, "Error": error, "Node": node}
    columns = {"ID": "ID", "Name": "NAME", "Error": "ERROR", "Node": "NODE"}
    shown = written(Terminal, lambda: show_list([row, row], columns, format_=None))
    assert is_harmless(shown)
    assert len(shown.splitlines()) == 3


@given(HOSTILE)
def test_no_control_character_reaches_a_terminal_by_a_message_or_an_error(text: str) -> None:
    assert is_harmless(written(Terminal, lambda: echo(text)).replace("\t", ""))
    for name, act in (
        ("stdout", lambda: click.echo(text)),
        ("stderr", lambda: echo(FailureError(text).report(), err=True)),
        ("stderr", lambda: echo(UsageError(text).report(), err=True)),
    ):
        assert is_harmless(written(Terminal, act, name).replace("\t", ""))


@given(HOSTILE)
def test_a_pipe_gets_the_text_as_it_is(text: str) -> None:
    assert written(io.BytesIO, lambda: echo(text)) == f"{text}\n"
    row = {"Name": text, "ID": "1"}
    shown = written(
        io.BytesIO, lambda: show_list([row], {"Name": "NAME", "ID": "ID"}, format_=None)
    )
    assert text in shown


@pytest.mark.parametrize("to", [Terminal, io.BytesIO])
def test_formats_and_containers_keep_their_bytes(to: type[io.BytesIO]) -> None:
    red = "\x1b[31mred\x1b[0m\r"
    assert written(to, lambda: echo_as_is(red)) == f"{red}\n"
    assert written(to, lambda: echo_bytes(red.encode())) == red
    assert written(to, lambda: drawing(sys.stdout).write(red)) == red
    row = {"Name": red}
    shown = written(to, lambda: show_list([row], {"Name": "NAME"}, format_="{{.Name}}"))
    assert shown == f"{red}\n"


def test_what_is_drawn_and_what_is_said_keep_their_order() -> None:
    def act() -> None:
        sys.stdout.write("one ")
        drawing(sys.stdout).write("\x1b[A")
        echo("two")
        echo_bytes(b"three")

    assert written(Terminal, act) == "one \x1b[Atwo\nthree"


CELLS = st.lists(
    st.tuples(
        st.text("ab ", max_size=60), st.text("ab网 ", max_size=60), st.text("x", max_size=40)
    ),
    min_size=1,
    max_size=4,
)


@given(CELLS, st.integers(30, 200))
def test_rows_fit_the_terminal_and_ids_stay_whole(
    rows: list[tuple[str, str, str]], columns: int
) -> None:
    lines = [["ID", "COMMAND", "ERROR"], *([last, first, second] for first, second, last in rows)]
    shown = list(for_terminal(lines, columns))
    assert all(cell in "\n".join(shown) for cell, *_ in lines)
    if not any(": " in line for line in shown):  # else each cell has a line of its own
        assert len(shown) == len(lines)
        assert max(map(width, shown)) <= columns


WIDE = [
    ["ID", "IMAGE", "COMMAND", "PORTS"],
    ["1234567890ab", "nginx:latest", '"/docker-entrypoint.sh"', ""],
]
NARROW = {
    "wide enough: as docker has it": (
        200,
        [
            "ID             IMAGE          COMMAND                   PORTS",
            '1234567890ab   nginx:latest   "/docker-entrypoint.sh"',
        ],
    ),
    "narrower: columns without a value go first": (
        60,
        [
            "ID            IMAGE         COMMAND",
            '1234567890ab  nginx:latest  "/docker-entrypoint.sh"',
        ],
    ),
    "then what nobody copies is cut": (
        40,
        ["ID            IMAGE         COMMAND", '1234567890ab  nginx:latest  "/docker-en…'],
    ),
    "at last each cell has its line": (
        30,
        ["ID: 1234567890ab", "IMAGE: nginx:latest", 'COMMAND: "/docker-entrypoint.sh"'],
    ),
}


@pytest.mark.parametrize(("columns", "expected"), NARROW.values(), ids=NARROW)
def test_a_table_fits_its_terminal(columns: int, expected: list[str]) -> None:
    assert list(for_terminal(WIDE, columns)) == expected


def test_ids_names_and_images_are_never_cut() -> None:
    assert not {"ID", "CONTAINER ID", "NAME", "NAMES", "IMAGE", "NODE", "REPOSITORY", "TAG"} & set(
        CUT
    )


def test_what_is_cut_is_seen_to_be_cut() -> None:
    assert (cut("abcdef", 6), cut("abcdef", 5), cut("网网网", 5)) == ("abcdef", "abcd…", "网网…")


def test_a_pipe_has_no_width() -> None:
    assert written(io.BytesIO, lambda: echo(str(display.columns()))) == "None\n"


@pytest.mark.parametrize("encoding", ["ascii", "cp1252", "utf-8"])
@pytest.mark.parametrize("write", [echo, echo_as_is])
@pytest.mark.parametrize("to", [io.BytesIO, Terminal])
def test_any_text_can_be_written_in_any_encoding(monkeypatch, encoding, write, to) -> None:
    stream = io.TextIOWrapper(to(), encoding=encoding)
    monkeypatch.setattr(sys, "stdout", stream)
    protect_terminal()
    write("Łódź \ud800")
    if to is Terminal:
        assert stream.buffer.getvalue().startswith("Łódź".encode(encoding, "replace"))
    else:
        assert stream.buffer.getvalue().decode() == "Łódź \\ud800\n"
