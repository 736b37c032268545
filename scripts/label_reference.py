"""Rewrites the tables of docs/reference/labels.md from common/labels/table.py. Run it with ``.venv/bin/python``."""

import re
from pathlib import Path

from common.labels.rollback import Rollback
from common.labels.table import LABELS, Label, Target

PAGE = Path(__file__).resolve().parent.parent / "docs/reference/labels.md"
_TABLE = re.compile(r"(<!-- generated: ([a-z ]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def updated(page: str) -> str:
    """The page with the current table of each kind of object between its markers."""
    return _TABLE.sub(lambda match: f"{match[1]}{_table(Target(match[2]))}{match[3]}", page)


def _table(target: Target) -> str:
    rows = [_cells(label, target) for label in LABELS if target in label.targets]
    columns = [column for column in rows[0] if any(row[column] for row in rows)]
    lines = [
        columns,
        ["---"] * len(columns),
        *([row[column] for column in columns] for row in rows),
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def _cells(label: Label, target: Target) -> dict[str, str]:
    has_flag = label.flag and target is label.targets[0]
    return {
        "label": f"`{label.name}`",
        "value": label.type.name,
        "default": label.default,
        "flag": f"`--{label.flag}`" if has_flag else "",
        "compose key": ", ".join(f"`{key}`" for key in label.compose),
        "needs": ", ".join(need.condition.value.format(**need._asdict()) for need in label.needs),
        "rollback": _rollback(label),
        "effect": label.description + (f" ([details](../{label.manual}))" if label.manual else ""),
    }


def _rollback(label: Label) -> str:
    return "" if label.rollback is Rollback.RESTORED else label.rollback.value


if __name__ == "__main__":
    PAGE.write_text(updated(PAGE.read_text()))
