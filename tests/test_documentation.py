"""Links and pointers to the documentation lead somewhere, the index is complete, and the guides stay short."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
FOLDERS = ("cli", "common", "docs", "examples", "integration", "manager", "tests", "worker")
PAGES = sorted(
    [*ROOT.glob("*.md"), *(page for name in FOLDERS for page in (ROOT / name).rglob("*.md"))]
)
INDEX = ROOT / "docs/README.md"
GUIDE_WORDS_MAX = 35_000
_CODE = re.compile(r"^ *```.*?^ *```|`[^`\n]*`", re.DOTALL | re.MULTILINE)
_LINK = re.compile(r"\]\((?!https?:)([^()\s]+)\)")
_POINTER = re.compile(r'(?:\bdocs|share/doc/swarmd)/([\w/-]+\.md)(?:#([\w-]+)|, "([^"\n]+)")?')
"""``docs/guides/install.md``, optionally followed by ``#an-anchor`` or ``, "A heading"``."""
NOT_TEXT = {".pyc", ".png"}


def anchor_of(heading: str) -> str:
    """As GitHub makes it."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def anchors(page: Path) -> Iterator[str]:
    text = re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    for heading in re.findall(r"^#+ +(.*)", text, re.MULTILINE):
        yield anchor_of(heading)


def broken_pointers(text: str) -> Iterator[str]:
    for match in _POINTER.finditer(text):
        page, anchor = ROOT / "docs" / match[1], match[2] or anchor_of(match[3] or "")
        if not page.exists() or (anchor and anchor not in anchors(page)):
            yield match[0]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    broken = []
    for link in _LINK.findall(_CODE.sub("", page.read_text())):
        name, _, anchor = link.partition("#")
        target = (page.parent / name).resolve() if name else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(link)
    assert broken == []


def test_every_page_is_in_the_index() -> None:
    pages = {str(page.relative_to(INDEX.parent)) for page in INDEX.parent.rglob("*.md")}
    assert pages - set(_LINK.findall(INDEX.read_text())) == {INDEX.name}


def test_the_guides_stay_short() -> None:
    words = sum(len(page.read_text().split()) for page in (ROOT / "docs/guides").rglob("*.md"))
    assert words <= GUIDE_WORDS_MAX, "move exceptions and exact rules to docs/reference"


def test_pointers_in_the_source_lead_somewhere() -> None:
    # Unit tests are left out: they use paths such as docs/a.md as data.
    folders = [ROOT / name for name in (*FOLDERS, "scripts") if name != "tests"]
    files = [*ROOT.glob("*.sh"), *(path for folder in folders for path in folder.rglob("*"))]
    broken = {
        str(path.relative_to(ROOT)): list(broken_pointers(path.read_text(errors="replace")))
        for path in files
        if path.is_file() and path.suffix not in NOT_TEXT
    }
    assert {name: pointers for name, pointers in broken.items() if pointers} == {}


def test_a_pointer_to_a_missing_page_or_heading_is_noticed() -> None:
    good = [
        "docs/guides/install.md",
        "docs/guides/install.md#ports",
        'docs/guides/install.md, "Without systemd"',
    ]
    bad = [
        "docs/none.md",
        "docs/guides/install.md#none",
        'docs/guides/install.md, "No such heading"',
    ]
    assert list(broken_pointers("; ".join(good + bad))) == bad
