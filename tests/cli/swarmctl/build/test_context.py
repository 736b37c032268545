"""What swarmctl sends of a directory."""

import io
import os
import tarfile
from dataclasses import replace
from pathlib import Path

import pytest

from cli.swarmctl.build.context import OUTSIDE, LocalContext, local_context
from common.errors import InvalidInputError


def write(root: Path, **texts: str) -> None:
    for name, text in texts.items():
        path = root / name.replace("__", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def sent(context: LocalContext) -> dict[str, tarfile.TarInfo]:
    with tarfile.open(fileobj=io.BytesIO(b"".join(context.packed()))) as archive:
        return {member.name: member for member in archive}


IGNORED = {
    "nothing": ("", {"Dockerfile", "a.log", "src", "src/b.log", "src/main"}),
    "files of one directory": ("*.log", {"Dockerfile", "src", "src/b.log", "src/main"}),
    "files of all": ("**/*.log", {"Dockerfile", "src", "src/main"}),
    "a directory": ("src", {"Dockerfile", "a.log"}),
    "all but one file": ("*\n!src/main", {"Dockerfile", "src", "src/main"}),
    "the Dockerfile is always sent": ("Dockerfile\n*.log\nsrc", {"Dockerfile"}),
}


@pytest.mark.parametrize("case", IGNORED)
def test_files_that_are_left_out(tmp_path, case):
    rules, names = IGNORED[case]
    write(tmp_path, Dockerfile="FROM x", src__main="1")
    (tmp_path / "a.log").touch()
    (tmp_path / "src/b.log").touch()
    (tmp_path / ".dockerignore").write_text(rules)

    assert set(sent(local_context(str(tmp_path)))) == names | {".dockerignore"}


def test_the_rules_beside_a_dockerfile_come_first(tmp_path):
    write(tmp_path, Dockerfile="FROM x", a="1", b="2")
    (tmp_path / ".dockerignore").write_text("a")
    (tmp_path / "dev.Dockerfile").write_text("FROM x")
    (tmp_path / "dev.Dockerfile.dockerignore").write_text("b\nDockerfile")

    found = local_context(str(tmp_path), str(tmp_path / "dev.Dockerfile"))

    assert found.dockerfile == "dev.Dockerfile"
    assert {"a", "dev.Dockerfile"} <= set(sent(found))
    assert not {"b", "Dockerfile"} & set(sent(found))


def test_entries_are_as_they_are_and_belong_to_root(tmp_path):
    write(tmp_path, Dockerfile="FROM x", run="#!/bin/sh")
    (tmp_path / "run").chmod(0o4755)
    os.utime(tmp_path / "run", (1, 1_700_000_000))
    (tmp_path / "link").symlink_to("../outside")
    (tmp_path / "empty").mkdir()
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / ("n" * 200)).write_text("long")
    (tmp_path / "ü€").write_text("unicode")
    (tmp_path / "old").touch()
    os.utime(tmp_path / "old", (-5, -5))

    found = sent(local_context(str(tmp_path)))

    assert (found["run"].mode, found["run"].mtime, found["run"].size) == (0o4755, 1_700_000_000, 9)
    assert {(member.uid, member.gid) for member in found.values()} == {(0, 0)}
    assert found["link"].linkname == "../outside"
    assert found["empty"].isdir()
    assert found["pipe"].isfifo()
    assert found["n" * 200].size == 4
    assert found["ü€"].size == 7
    assert found["old"].mtime == -5


def test_contents_arrive_whole(tmp_path):
    data = os.urandom(700_001)
    (tmp_path / "Dockerfile").write_text("FROM x")
    (tmp_path / "data").write_bytes(data)

    packed = b"".join(local_context(str(tmp_path)).packed())

    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        assert archive.extractfile("data").read() == data  # type: ignore[union-attr]
    assert len(packed) % 512 == 0


def test_a_dockerfile_from_elsewhere_goes_along(tmp_path):
    write(tmp_path, files__a="1", other="FROM y")

    outside = local_context(str(tmp_path / "files"), str(tmp_path / "other"))
    typed = local_context(str(tmp_path / "files"), dockerfile_text=b"FROM z")

    assert (outside.dockerfile, outside.dockerfile_text) == (OUTSIDE, b"FROM y")
    assert (typed.dockerfile, typed.dockerfile_text) == (OUTSIDE, b"FROM z")
    assert set(sent(typed)) == {OUTSIDE, "a"}


def test_a_small_dockerfile_serves_where_there_is_no_other(tmp_path):
    write(tmp_path, dockerfile="FROM x")

    assert local_context(str(tmp_path)).dockerfile == "dockerfile"


def test_what_cannot_be(tmp_path):
    with pytest.raises(InvalidInputError, match="path 'nowhere' not found"):
        local_context("nowhere")
    with pytest.raises(InvalidInputError, match=r"Dockerfile: no such file or directory"):
        local_context(str(tmp_path))
    write(tmp_path, Dockerfile="FROM x")
    (tmp_path / ".dockerignore").write_text("[")
    with pytest.raises(InvalidInputError, match=r"invalid pattern in \.dockerignore"):
        local_context(str(tmp_path))


def test_further_directories_go_along_without_what_they_ignore(tmp_path):
    write(tmp_path, main__Dockerfile="FROM x", lib__code="1", lib__notes="2")
    (tmp_path / "lib/.dockerignore").write_text("notes\n.dockerignore")

    found = replace(local_context(str(tmp_path / "main")), named={"lib": tmp_path / "lib"})

    names = {name.removeprefix(".swarmctl-contexts/") for name in sent(found)}
    assert names == {"Dockerfile", "lib", "lib/code"}


def test_a_dockerfile_in_an_ignored_directory_is_sent(tmp_path):
    write(tmp_path, deploy__web__Dockerfile="FROM x", deploy__key="1")
    (tmp_path / ".dockerignore").write_text("deploy")

    found = local_context(str(tmp_path), str(tmp_path / "deploy/web/Dockerfile"))

    assert set(sent(found)) == {".dockerignore", "deploy", "deploy/web", "deploy/web/Dockerfile"}


def test_a_dockerfile_from_elsewhere_brings_its_rules(tmp_path):
    write(tmp_path, files__a="1", files__b="2", other="FROM y")
    (tmp_path / "other.dockerignore").write_text("/a")

    found = local_context(str(tmp_path / "files"), str(tmp_path / "other"))

    assert set(sent(found)) == {OUTSIDE, f"{OUTSIDE}.dockerignore", "b"}
