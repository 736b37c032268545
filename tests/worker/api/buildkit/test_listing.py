"""What is taken from the list of files that a BuildKit client sends."""

import stat

import pytest

from common.images.dockerignore import IgnoreRules
from worker.api.buildkit.listing import bounded_excludes, resolve, without_ignored
from worker.build.context.synced import FileEntry

FILE, DIRECTORY = FileEntry(mode=stat.S_IFREG), FileEntry(mode=stat.S_IFDIR)


def link(target: str, kind: int = stat.S_IFLNK) -> FileEntry:
    return FileEntry(mode=kind, target=target)


def test_ignored_files_are_dropped_even_if_the_client_lists_them():
    listing = [
        (".env", FILE),
        ("a", DIRECTORY),
        ("a/b", DIRECTORY),
        ("a/b/keep", FILE),
        ("a/c", DIRECTORY),
        ("hard", link(".env", stat.S_IFREG)),
    ]

    assert without_ignored(listing, IgnoreRules(["/.env", "a", "!a/b/keep"])) == [
        ("a", DIRECTORY),
        ("a/b", DIRECTORY),
        ("a/b/keep", FILE),
        ("hard", FILE),
    ]


def test_a_huge_ignore_file_is_not_sent_to_the_client():
    assert bounded_excludes(["a", "!a/b"]) == ["a", "!a/b"]
    assert bounded_excludes(["a" * 100] * 10_000) == ()


ENTRIES = {
    "absolute": link("/d/file"),
    "above": link("../../d/file"),
    "cycle": link("cycle"),
    "d": DIRECTORY,
    "d/file": FILE,
    "dangling": link("missing"),
    "e": link("d"),
    "through": link("./e/file"),
}


@pytest.mark.parametrize("name", ["d/file", "absolute", "above", "through"])
def test_links_are_followed_inside_the_directory(name):
    assert resolve(name, ENTRIES) == "d/file"


@pytest.mark.parametrize("name", ["cycle", "dangling", "d", "missing"])
def test_names_that_lead_to_no_file(name):
    assert resolve(name, ENTRIES) is None
