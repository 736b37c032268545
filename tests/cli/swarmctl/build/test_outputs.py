"""``swarmctl build --output``."""

import io
import os

import pytest

from cli.swarmctl.build.outputs import Output, extract, parse_output, receiving
from common.errors import InvalidInputError
from tests.support.archives import directory, entry, file, hardlink, symlink, tar

PARSED = {
    "out": Output(type="local", destination="out"),
    "-": Output(type="tar", destination="-"),
    "type=tar,dest=a.tar": Output(type="tar", destination="a.tar"),
    "type=registry": Output(type="image", pushes=True),
    'type=image,"name=a:1,b:2",push=true': Output(type="image", names=("a:1", "b:2"), pushes=True),
    "type=docker": Output(type="image"),
}


@pytest.mark.parametrize("text", PARSED)
def test_parsed(text):
    assert parse_output(text) == PARSED[text]


@pytest.mark.parametrize(
    "text", ["type=oci", "type=local", "type=docker,dest=a", "type=image,push=1x", "dest=a"]
)
def test_refused(text):
    with pytest.raises(ValueError, match=text):
        parse_output(text)


HOSTILE = {
    "a path above": [file("../evil")],
    "an absolute path": [file("/evil")],
    "a file below a link": [symlink("a", ".."), file("a/evil")],
    "a directory that becomes a link": [directory("a"), symlink("a", ".."), file("a/evil")],
    "a hard link to another file": [hardlink("evil", "../other")],
}


@pytest.mark.parametrize("case", HOSTILE)
def test_an_archive_cannot_write_outside_of_the_directory(tmp_path, case):
    (tmp_path / "out").mkdir()
    (tmp_path / "other").touch()

    with pytest.raises(InvalidInputError, match="invalid entry"):
        extract(io.BytesIO(tar(*HOSTILE[case])), tmp_path / "out")

    assert not list(tmp_path.rglob("evil"))


def test_links_of_an_earlier_output_are_replaced_and_not_followed(tmp_path):
    out = tmp_path / "out"
    out.mkdir()
    extract(io.BytesIO(tar(symlink("a", ".."), symlink("b", "../b"))), out)

    extract(io.BytesIO(tar(directory("a"), file("a/c", b"1"), file("b", b"2"))), out)

    assert list(tmp_path.iterdir()) == [out]
    assert ((out / "a/c").read_bytes(), (out / "b").read_bytes()) == (b"1", b"2")


def test_a_failed_build_leaves_the_earlier_archive(tmp_path):
    path = tmp_path / "a.tar"
    path.write_bytes(b"earlier")

    with pytest.raises(KeyboardInterrupt), receiving(Output(type="tar", destination=str(path))):
        raise KeyboardInterrupt

    assert path.read_bytes() == b"earlier"


@pytest.mark.parametrize(
    ("other_user", "other_group", "mode"), [(0, 0, 0o6755), (1, 0, 0o2755), (0, 1, 0o4755)]
)
def test_setuid_and_setgid_do_not_pass_to_another_owner(tmp_path, other_user, other_group, mode):
    owner = {"uid": os.geteuid() + other_user, "gid": os.getegid() + other_group}

    extract(io.BytesIO(tar(entry("program", data=b"x", mode=0o6755, **owner))), tmp_path)

    assert (tmp_path / "program").stat().st_mode & 0o7777 == mode
