"""docs/reference/commands.md is what scripts/command_reference.py makes of swarmctl's declarations."""

import re
import runpy
from pathlib import Path

from cli.swarmctl.command_table import ALIASES
from tests.support.swarmctl_commands import COMMANDS

SCRIPT = runpy.run_path(str(Path(__file__).parents[2] / "scripts/command_reference.py"))
PAGE = SCRIPT["PAGE"].read_text()


def test_the_page_is_current():
    is_current = SCRIPT["page"]() == PAGE  # pytest's diff of two such texts takes too long
    assert is_current, "run: .venv/bin/python scripts/command_reference.py"


def test_the_page_gives_each_command_exactly_its_flags():
    parts = re.split(r"^#{2,3} (.*)\n", PAGE, flags=re.MULTILINE)[1:]
    sections = dict(zip(parts[::2], parts[1::2], strict=True))

    def flags(title):
        text = sections[title]
        listed = re.findall(r"^\| `[^`]*`|Common flags: .*?`\.", text, re.MULTILINE)
        found = set(re.findall(r"--[\w-]+", " ".join(listed)))
        if model := re.search(r"Takes the flags of \[(.*?)\]\(.*?\)(.*?)\.", text):
            found |= flags(model[1]) - set(re.findall(r"--[\w-]+", model[2]))
        return found

    for name, command in COMMANDS.items():
        if name not in ALIASES and not command.hidden:
            declared = {flag for one in command.parameters if not one.hidden for flag in one.flags}
            assert flags(name or "swarmctl") == {flag for flag in declared if flag[1] == "-"}, name
