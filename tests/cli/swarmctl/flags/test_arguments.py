import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import boolean

CASES: dict[str, tuple[Callable[[str], Any], str, Any]] = {
    "seconds": (arguments.duration, "10s", 10 * 10**9),
    "a compound duration": (arguments.duration, "1h30m0.5s", 5400 * 10**9 + 5 * 10**8),
    "no duration": (arguments.duration, "0", 0),
    "mebibytes": (arguments.size, "64m", 64 * 2**20),
    "the unit in full": (arguments.size, "1.5GiB", 3 * 2**29),
    "plain bytes": (arguments.size, "512", 512),
    "half a CPU": (arguments.cpus, "0.5", 5 * 10**8),
    "a host line": (arguments.host_line, "db:10.0.0.7", "10.0.0.7 db"),
    "a host line in IPv6": (arguments.host_line, "db:fd00::1", "fd00::1 db"),
    "one ulimit for both": (
        arguments.ulimit,
        "nofile=64",
        {"Name": "nofile", "Soft": 64, "Hard": 64},
    ),
    "a size with a blank": (arguments.size, "64 mb", 64 * 2**20),
    "a size without its zero": (arguments.size, ".5g", 2**29),
    "half a CPU as a fraction": (arguments.cpus, "1/2", 5 * 10**8),
    "a negative number": (arguments.whole, "-500", -500),
    "a hexadecimal number": (arguments.whole, "0x10", 16),
    "an octal number": (arguments.whole, "020", 16),
    "a round number": (arguments.whole, "100", 100),
    "a number in groups": (arguments.whole, "1_000", 1000),
    "an unlimited ulimit": (
        arguments.ulimit,
        "core=-1",
        {"Name": "core", "Soft": -1, "Hard": -1},
    ),
    "a label": (arguments.label, "a.b=c d ", ("a.b", "c d ")),
    "a label without a value": (arguments.label, "a.b", ("a.b", "")),
}


@pytest.mark.parametrize(("read", "text", "expected"), CASES.values(), ids=CASES)
def test_reads(read: Callable[[str], Any], text: str, expected: object) -> None:
    assert read(text) == expected


def test_a_variable_by_its_name_has_our_value(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HERE", "a=b ")
    monkeypatch.delenv("NOWHERE", raising=False)
    names = ("HERE", "NOWHERE", "HERE=", "NOWHERE=x")
    assert [*map(arguments.environment, names)] == ["HERE=a=b ", "NOWHERE", "HERE=", "NOWHERE=x"]


def test_a_variable_in_another_encoding_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LATIN", os.fsdecode(b"\xe9"))
    with pytest.raises(ValueError, match=r"'LATIN=.*' is not valid UTF-8"):
        arguments.environment("LATIN")


def test_a_path_with_a_dot_starts_here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    here = tmp_path / "here"
    here.mkdir()
    monkeypatch.chdir(here)
    paths = {".": f"{here}", "./a/": f"{here}/a", "../b": f"{tmp_path}/b", ".c": f"{here}/.c"}
    assert {path: arguments.local_path(path) for path in paths} == paths
    assert [*map(arguments.local_path, ("/a/./b", "name"))] == ["/a/./b", "name"]


REFUSED: dict[str, tuple[Callable[[str], Any], str]] = {
    "a duration without unit": (arguments.duration, "10"),
    "a duration with rubbish": (arguments.duration, "10s!"),
    "a size of words": (arguments.size, "much"),
    "negative CPUs": (arguments.cpus, "-1"),
    "a size after a blank": (arguments.size, " 64m"),
    "a size in digits of another script": (
        arguments.size,
        "\N{FULLWIDTH DIGIT SIX}\N{FULLWIDTH DIGIT FOUR}m",
    ),
    "a number after a blank": (arguments.whole, " 5"),
    "a number in digits of another script": (arguments.whole, "\N{FULLWIDTH DIGIT FIVE}"),
    "a number beyond 64 bits": (arguments.whole, "9223372036854775808"),
    "a number of letters": (arguments.whole, "5a"),
    "a negative count": (arguments.count, "-1"),
    "CPUs after a blank": (arguments.cpus, " 0.5"),
    "CPUs in digits of another script": (arguments.cpus, "\N{FULLWIDTH DIGIT ZERO}.5"),
    "CPUs too small to be told": (arguments.cpus, "0.0000000001"),
    "CPUs of no number": (arguments.cpus, "nan"),
    "CPUs by none": (arguments.cpus, "1/0"),
    "a ratio after a blank": (arguments.ratio, " 0.5"),
    "a ulimit in digits of another script": (arguments.ulimit, "nofile=\N{FULLWIDTH DIGIT TWO}"),
    "a ulimit without its second number": (arguments.ulimit, "nofile=1:"),
    "a switch in letters of all kinds": (boolean, "tRUE"),
    "a label with a blank": (arguments.label, "a b=c"),
    "a variable without a name": (arguments.environment, "=1"),
    "an open quote": (arguments.command, "a 'b"),
    "a preference of no kind": (arguments.preference, "pack=node.labels.x"),
}


@pytest.mark.parametrize(("read", "text"), REFUSED.values(), ids=REFUSED)
def test_refuses(read: Callable[[str], Any], text: str) -> None:
    with pytest.raises(ValueError, match="invalid"):
        read(text)
