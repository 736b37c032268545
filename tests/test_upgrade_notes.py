"""House rule: an upgrade note about changed behaviour names a test that runs before and after the change."""

import ast
import re
from collections.abc import Iterator, Mapping
from itertools import pairwise
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
LAST_RELEASE_WITHOUT_TESTS = "0.3.0"
EXEMPT_HEADING = "Installation and mixed versions"


def scenarios(source: str) -> Iterator[tuple[str, set[str]]]:
    """The tests that say why the old result was wrong, each with the releases that it runs on."""
    for node in ast.parse(source).body:
        if isinstance(node, ast.FunctionDef) and ast.get_docstring(node):
            for call in node.decorator_list:
                if isinstance(call, ast.Call) and ast.unparse(call.func) == "results":
                    yield node.name, {keyword.arg for keyword in call.keywords}


def sections(text: str, marker: str) -> dict[str, str]:
    """By heading. The text before the first one has the heading ""."""
    parts = ["", *re.split(rf"^{marker} (.*)\n", text, flags=re.MULTILINE)]
    return dict(zip(parts[::2], parts[1::2], strict=True))


def notes(changelog: str) -> Iterator[tuple[str, str]]:
    """Each note that needs a test, and the release before its own."""
    for (title, text), (previous, _) in pairwise(sections(changelog, "##").items()):
        if title.startswith(LAST_RELEASE_WITHOUT_TESTS):
            return
        groups = sections(sections(text, "###").get("Upgrade notes", ""), "####")
        groups.pop(EXEMPT_HEADING, None)
        for note in re.findall(r"^\S.*(?:\n .*)*", "".join(groups.values()), re.MULTILINE):
            yield note, "v" + previous.split()[0].replace(".", "_")


def violations(changelog: str, tests: Mapping[str, set[str]]) -> Iterator[str]:
    for note, previous in notes(changelog):
        names = " ".join(re.findall(r"<!--(.*?)-->", note)).split()
        if not names:
            yield f"add <!-- test_NAME --> to the note {note[:80]!r}"
        for name in names:
            if not tests.get(name, set()) >= {previous, "today"}:
                yield f"{name} needs a docstring and @results({previous}=..., today=...)"


def test_each_note_about_changed_behaviour_has_a_test() -> None:
    files = (ROOT / "integration/upgrades/notes").glob("test_*.py")
    tests = dict(test for file in files for test in scenarios(file.read_text()))
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert list(notes(changelog))
    assert list(violations(changelog, tests)) == []


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("- A.\n  <!-- test_both -->", 0),
        (f"#### {EXEMPT_HEADING}\n- A.", 0),
        (f"#### {EXEMPT_HEADING}\n- A.\n#### Other\n- B.", 1),
        ("- A.\n- B. <!-- test_both -->", 1),
        ("A paragraph.", 1),
        ("- A. <!-- test_both test_missing test_older test_unexplained -->", 3),
    ],
)
def test_a_note_without_a_suitable_test_is_noticed(text: str, count: int) -> None:
    source = (
        '@results(v0_4_0=1, today=2)\ndef test_both(): "Why."\n'
        '@results(v0_3_0=1, today=2)\ndef test_older(): "Why."\n'
        "@results(v0_4_0=1, today=2)\ndef test_unexplained(): pass\n"
    )
    changelog = f"## 0.5.0 (unreleased)\n### Upgrade notes\n{text}\n### Fixed\n- C.\n## 0.4.0\n"
    assert len(list(violations(changelog, dict(scenarios(source))))) == count
