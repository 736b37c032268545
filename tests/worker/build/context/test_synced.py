"""The files of one build, from a client that lists and sends what it likes."""

import stat

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from common.errors import InvalidInputError
from worker.build.context.synced import FileEntry, SyncedFiles

FILE, DIRECTORY, LINK = stat.S_IFREG | 0o644, stat.S_IFDIR | 0o755, stat.S_IFLNK | 0o777


def a_file(size=1, at=1, target=""):
    return FileEntry(mode=FILE, size=size, modified_ns=at, target=target)


def a_directory(at=1):
    return FileEntry(mode=DIRECTORY, modified_ns=at)


def a_link(target):
    return FileEntry(mode=LINK, modified_ns=1, target=target)


def synchronized(tree, listed, content=b"x"):
    """Gives the names of the files that had to be sent."""
    missing = tree.apply(listed)
    tree.write([(path, [content]) for path in missing])
    tree.finish()
    return missing


@pytest.fixture
def tree(tmp_path):
    return SyncedFiles(tmp_path)


def seen(place):
    found = {}
    for path in place.rglob("*"):
        what = path.lstat()
        text = str(path.readlink()) if path.is_symlink() else ""
        found[str(path.relative_to(place))] = (what.st_mode, what.st_mtime_ns, text)
    return found


def test_a_later_transfer_adds_files_and_leaves_those_that_a_step_may_have_read(tree):
    listed = [("a", a_file()), ("d", a_directory()), ("d/l", a_link("../../etc"))]
    assert synchronized(tree, listed) == ["a"]
    later = [("a", a_file(at=2)), ("d", a_directory()), ("d/b", a_file())]
    assert synchronized(tree, later, b"new") == ["d/b"]
    assert [(tree.root / name).read_bytes() for name in ("a", "d/b")] == [b"x", b"new"]
    assert (tree.root / "d/l").is_symlink()


def test_a_link_does_not_become_a_directory_in_a_later_transfer(tree):
    synchronized(tree, [("d", a_link("/etc"))])
    with pytest.raises(InvalidInputError, match="changed during the build"):
        tree.apply([("d", a_directory()), ("d/passwd", a_file())])


def test_hard_links(tree):
    listed = [("a", a_file()), ("b", a_file(target="a"))]
    assert synchronized(tree, listed) == ["a"]
    assert (tree.root / "a").samefile(tree.root / "b")
    assert synchronized(tree, listed) == []


HOSTILE = {
    "above the directory": [("../a", a_file())],
    "an absolute path": [("/a", a_file())],
    "through two dots": [("d", a_directory()), ("d/../../a", a_file())],
    "through a link": [("d", a_link("/etc")), ("d/passwd", a_file())],
    "through a file": [("d", a_file()), ("d/a", a_file())],
    "in a directory that is not listed": [("d/a", a_file())],
    "twice": [("d", a_link("/etc")), ("d", a_directory())],
    "no name": [("", a_file())],
    "a name with a NUL": [("a\0b", a_file())],
    "a hard link to a link": [("d", a_link("/etc/shadow")), ("a", a_file(target="d"))],
    "a hard link out of it": [("a", a_file(target="/etc/shadow"))],
}


@pytest.mark.parametrize("name", HOSTILE)
def test_paths_that_lead_elsewhere_are_refused(tree, name):
    with pytest.raises(InvalidInputError, match="build context"):
        tree.apply(HOSTILE[name])
    assert seen(tree.root) == {}


def test_devices_are_left_out(tree):
    device = FileEntry(mode=stat.S_IFBLK | 0o666)
    synchronized(tree, [("disk", device), ("a", a_file())])
    assert list(seen(tree.root)) == ["a"]


NAMES = st.lists(st.sampled_from(["a", "b", "c"]), min_size=1, max_size=3).map("/".join)
ENTRIES = st.one_of(
    st.builds(a_file, at=st.integers(1, 3)),
    st.builds(a_directory, at=st.integers(1, 3)),
    st.builds(a_link, st.sampled_from("ab")),
)


@st.composite
def trees(draw):
    """A list as a client makes it: what is in a directory after it."""
    found = {}
    for path, entry in sorted(draw(st.dictionaries(NAMES, ENTRIES, max_size=8)).items()):
        above = path.rpartition("/")[0]
        if not above or (above in found and stat.S_ISDIR(found[above].mode)):
            found[path] = entry
    return list(found.items())


@given(trees(), st.integers(0, 8))
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_it_becomes_what_is_listed_in_one_transfer_or_two(tmp_path_factory, listed, first):
    tree = SyncedFiles(tmp_path_factory.mktemp("synced"))
    synchronized(tree, listed[:first])
    synchronized(tree, listed)
    expected = {path: (entry.mode, entry.modified_ns, entry.target) for path, entry in listed}
    assert expected == seen(tree.root)
