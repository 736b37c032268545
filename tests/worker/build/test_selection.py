"""Which files COPY and ADD name, and when they count as the same."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from common.errors import InvalidInputError, NotFoundError
from worker.build.copy_files import mode_change
from worker.build.selection import FileDigests, digest_of_sources, find_sources


@pytest.fixture
def root(tmp_path: Path) -> Iterator[int]:
    for name in ("a.txt", "b.txt", "[x]", "d/e/f.txt", "d/g.c"):
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
    (tmp_path / "out").symlink_to("/etc")
    (tmp_path / "in").symlink_to("/d/e")
    held = os.open(tmp_path, os.O_PATH | os.O_DIRECTORY)
    yield held
    os.close(held)


FOUND = {
    "a file": ("a.txt", False, [("a.txt", "a.txt")]),
    "a directory, whose content it is": ("d", False, [("d", "")]),
    "all": (".", False, [("", "")]),
    "not above the root": ("../../a.txt", False, [("a.txt", "a.txt")]),
    "a star": ("*.txt", False, [("a.txt", "a.txt"), ("b.txt", "b.txt")]),
    "a range": ("[a-a].tx?", False, [("a.txt", "a.txt")]),
    "not a range": ("[^a].txt", False, [("b.txt", "b.txt")]),
    "an escaped bracket": (r"\[x]", False, [("[x]", "[x]")]),
    "any depth": ("**/*.txt", False, [(n, n.split("/")[-1]) for n in ("a.txt", "b.txt", "d/e/f.txt")]),
    "with its parents": ("d/e/f.txt", True, [("d/e/f.txt", "d/e/f.txt")]),
    "with those after the pivot": ("d/./e/f.txt", True, [("d/e/f.txt", "e/f.txt")]),
    "below a link inside": ("in/f.txt", False, [("in/f.txt", "f.txt")]),
    "nothing": ("*.none", False, []),
}  # fmt: skip


@pytest.mark.parametrize("case", FOUND)
def test_finds(root: int, case: str) -> None:
    pattern, parents, wanted = FOUND[case]
    found = find_sources(root, [pattern], parents=parents)
    assert wanted == [(os.fsdecode(one.path), os.fsdecode(one.name)) for one in found]


@pytest.mark.parametrize("path", ["none", "out/passwd", "a.txt/b"])
def test_does_not_find(root: int, path: str) -> None:
    with pytest.raises(NotFoundError, match=f'"/{path}": not found'):
        find_sources(root, [path], parents=False)


def test_refuses_a_range_without_an_end(root: int) -> None:
    with pytest.raises(InvalidInputError, match="syntax error in pattern"):
        find_sources(root, ["[a"], parents=False)


def digest(root: int) -> str:
    sources = find_sources(root, ["."], parents=False)
    return digest_of_sources(root, sources, lambda _: False, FileDigests(), with_owners=False)


def test_content_names_and_rights_count_and_times_do_not(root: int, tmp_path: Path) -> None:
    first = digest(root)
    os.utime(tmp_path / "a.txt", (1, 1))
    assert digest(root) == first
    (tmp_path / "a.txt").chmod(0o600)
    second = digest(root)
    assert second != first
    (tmp_path / "a.txt").write_text("other")
    third = digest(root)
    assert third != second
    (tmp_path / "a.txt").rename(tmp_path / "c.txt")
    assert digest(root) != third


MODES = {
    ("755", 0o600, False): 0o755,
    ("4711", 0o600, False): 0o4711,
    ("u=rwX,go=rX", 0o600, False): 0o644,
    ("u=rwX,go=rX", 0o700, False): 0o755,
    ("u=rwX,go=rX", 0o600, True): 0o755,
    ("a-w", 0o666, False): 0o444,
    ("+x", 0o644, False): 0o755,
    ("g+s,+t", 0o755, True): 0o3755,
    ("u+x-r", 0o600, False): 0o300,
}


@pytest.mark.parametrize("case", MODES, ids=str)
def test_changes_rights(case: tuple[str, int, bool]) -> None:
    text, mode, is_directory = case
    assert MODES[case] == mode_change(text)(mode, is_directory)


@pytest.mark.parametrize("text", ["", "999", "77777", "u~x", "rw"])
def test_refuses_rights_that_are_none(text: str) -> None:
    with pytest.raises(InvalidInputError, match="invalid chmod parameter"):
        mode_change(text)


def test_a_pattern_with_many_stars_does_not_backtrack(root: int, tmp_path: Path) -> None:
    (tmp_path / ("a" * 200)).touch()
    assert find_sources(root, ["*a" * 30 + "b"], parents=False) == []


def test_an_extended_attribute_is_part_of_the_digest(root: int, tmp_path: Path) -> None:
    def digest() -> str:
        sources = find_sources(root, ["a.txt"], parents=False)
        return digest_of_sources(root, sources, lambda _: False, FileDigests(), with_owners=True)

    before = digest()
    try:
        os.setxattr(tmp_path / "a.txt", "user.mark", b"1")
    except OSError:
        pytest.skip("this file system has no extended attributes")
    assert digest() != before
