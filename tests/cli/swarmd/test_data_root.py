"""The rules for the files below the data root."""

import re
from pathlib import Path

import pytest

from cli.swarmd.data_root import RULES, rule_of

MANUAL = Path(__file__).parents[3] / "docs/reference/data-root.md"


@pytest.mark.parametrize(
    ("path", "pattern"),
    [
        ("images/index", "images/index"),
        ("images/index.new", "images/index"),
        ("images/layers/ab/fs/etc/size", "images/layers/*/fs/**"),
        ("volumes/db/_data/record", "volumes/*/_data/**"),
        ("containers/ab/ab-json.log.1", "containers/*/*.log*"),
        ("images/layers/ab/other", None),
        ("images/blobs/ab/cd", None),
        ("volumes/db/_data", None),
    ],
)
def test_finds_the_rule_of_a_path(path: str, pattern: str | None) -> None:
    rule = rule_of(path)
    assert (rule and rule.pattern) == pattern


def test_the_manual_has_the_same_rules() -> None:
    table = MANUAL.read_text().partition("## Files")[2]
    rows = [line.strip("| ").split(" | ") for line in table.splitlines() if line.startswith("| `")]
    documented = [(one, *row[2:]) for row in rows for one in re.findall(r"`(.+?)`", row[0])]
    assert sorted(documented) == sorted((it.pattern, it.kind, it.if_damaged) for it in RULES)
