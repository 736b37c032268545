from pathlib import Path

import pytest

from common.system.files import replace_durably, replacing


def test_replaces_whole_with_the_mode_asked_for(tmp_path: Path) -> None:
    path = tmp_path / "a" / "file"
    replace_durably(path, b"one")
    replace_durably(path, b"two", mode=0o600)
    assert path.read_bytes() == b"two"
    assert path.stat().st_mode & 0o777 == 0o600
    assert [found.name for found in path.parent.iterdir()] == ["file"]


def test_a_leftover_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / "file.new").write_bytes(b"left over and longer")
    replace_durably(tmp_path / "file", b"x")
    assert (tmp_path / "file").read_bytes() == b"x"


def test_a_file_is_replaced_when_the_block_ends(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_text("old")
    path.chmod(0o644)
    with replacing(path) as file:
        file.write(b"new")
        assert path.read_text() == "old"
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("new", 0o600)
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_stands_when_its_replacement_fails(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_text("old")

    def write_half() -> None:
        with replacing(path) as file:
            file.write(b"half")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write_half()
    assert [(entry, entry.read_text()) for entry in tmp_path.iterdir()] == [(path, "old")]
