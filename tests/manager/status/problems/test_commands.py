"""The commands that problems suggest."""

import ast
import shlex
from pathlib import Path

import pytest

import manager.status.problems
from cli.swarmctl.parser import bind, split
from manager.cluster.reasons import swarmctl

SOURCES = [*Path(manager.status.problems.__file__).parent.glob("*.py")]
NAMES = ["web", "a b", "$(reboot)", "it's", "`x`; y", "--force", "-"]


def suggested():
    """The fixed words of each call of ``swarmctl()``, and its number of names.

    Where the words are a variable, they are the strings of that file that start with "service ".
    """
    found = set()
    for source in SOURCES:
        nodes = list(ast.walk(ast.parse(source.read_text())))
        texts = [one.value for one in nodes if isinstance(one, ast.Constant)]
        of_services = [one for one in texts if str(one).startswith("service ")]
        for call in nodes:
            if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "swarmctl":
                words, *names = call.args
                choices = [words.value] if isinstance(words, ast.Constant) else of_services
                assert choices, f"{source.name}:{call.lineno}"
                found |= {(one, len(names)) for one in choices}
    return sorted(found)


@pytest.mark.parametrize(("words", "names"), suggested())
def test_every_suggested_command_parses(words, names):
    _, *arguments = shlex.split(swarmctl(words, *["x"] * names))
    levels = split(arguments)
    assert not levels[-1].command.subcommands
    assert all(callable(bind(level)) for level in levels)


@pytest.mark.parametrize("name", NAMES)
def test_a_name_stays_one_argument(name):
    line = swarmctl("stack rollback", name)
    level = split(shlex.split(line)[1:])[-1]
    assert (level.arguments, level.flags) == ([name], [])
    assert line.endswith(shlex.quote(name))


@pytest.mark.parametrize("name", ["a\nreboot", "\x1b[2J", "a\u202eb", "x" * 1000])
def test_a_name_that_cannot_be_shown_intact_is_left_out(name):
    assert swarmctl("volume inspect", name) == "swarmctl status"
