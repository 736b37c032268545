"""``--format`` of lists: a template for each row, a table of a template, or JSON."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from typing_extensions import override

from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.output.template import TemplateError, render

Row = Mapping[str, Any]
_TABLE = "table "


def as_json(rows: Sequence[Row]) -> list[str]:
    """A line of JSON for each row."""
    return [render("{{json .}}", {**row, "__strict__": True}) for row in rows]


def as_text(rows: Sequence[Row], template: str) -> list[str]:
    """What the template gives for each row.

    Raises:
        UsageError: the template is wrong, or names a field that there is not.
    """
    text = template.replace("\\t", "\t").replace("\\n", "\n")
    try:
        return [render(text, {**row, "__strict__": True}) for row in rows]
    except TemplateError as error:
        raise wrong_usage(str(error)) from None


def as_table(rows: Sequence[Row], columns: Mapping[str, str], template: str) -> list[list[str]]:
    """The cells of ``table TEMPLATE`` below their headings; tabs separate them."""
    text = template.removeprefix(_TABLE)
    lines = as_text(rows, text)
    head = render(text.replace("\\t", "\t").replace("\\n", "\n"), _Headings(columns))
    return [line.split("\t") for line in (head, *lines)]


class _Headings(dict[str, str]):
    """The heading of any field: the default table's, else its name in words."""

    @override
    def get(self, key: str, default: Any = None) -> Any:
        if key == "__strict__":
            return default
        if key == "Label":  # of "com.example.some-key": some key
            return lambda name: re.sub("[-_]", " ", name.rpartition(".")[2])
        words = "".join(
            f" {c}" if c.isupper() and i and not key[i - 1].isupper() else c
            for i, c in enumerate(key)
        )
        return super().get(key) or super().get(f"_{key}") or words.upper()
