"""Overlay mounts on a host whose kernel enables metacopy, redirect_dir and index by default."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from common.errors import SystemFailureError
from tests.support.privileges import needs_root
from worker.containerfs.layer import LayerRules, pack_layer
from worker.kernel import syscalls
from worker.kernel.fs import overlay, overlay_features
from worker.kernel.fs.private_mounts import in_private_mounts

pytestmark = needs_root
DEFAULTS = "index=on,metacopy=on,redirect_dir=on"


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("lower/directory", "upper", "work", "merged", "parameters"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("script", "linked", "directory/file"):
        (tmp_path / "lower" / name).write_text("content")
    (tmp_path / "lower/link").hardlink_to(tmp_path / "lower/linked")
    for name in ("index", "metacopy", "redirect_dir"):
        (tmp_path / "parameters" / name).write_text("Y\n")

    def mount(source: str, target: str, kind: str, flags: int, options: str) -> None:
        named = {option.partition("=")[0] for option in options.split(",")}
        defaults = [one for one in DEFAULTS.split(",") if one.partition("=")[0] not in named]
        syscalls.mount(source, target, kind, flags, ",".join([options, *defaults]))

    monkeypatch.setattr(overlay_features, "PARAMETERS", str(tmp_path / "parameters"))
    monkeypatch.setattr(overlay, "mount", mount)
    return tmp_path


def mounted(root: Path, work: Callable[[Path], object], *, is_writable: bool = True) -> object:
    def run() -> object:
        lower, upper, merged = (str(root / name) for name in ("lower", "upper", "merged"))
        if is_writable:
            overlay.mount_overlay([lower], merged, upper=upper, work=str(root / "work"))
        else:
            overlay.mount_overlay([upper, lower], merged)
        try:
            return work(root / "merged")
        finally:
            syscalls.umount(merged)

    return in_private_mounts(run)


def written_by_0_1_0(root: Path, work: Callable[[Path], object]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(overlay, "feature_options", lambda *_: DEFAULTS)
        mounted(root, work)


def chmod(merged: Path) -> None:
    (merged / "script").chmod(0o755)


def rename(merged: Path) -> None:
    (merged / "directory").rename(merged / "renamed")


def test_a_new_layer_holds_complete_files(root: Path) -> None:
    mounted(root, chmod)
    assert (root / "upper/script").read_text() == "content"
    with pytest.raises(OSError, match="cross-device"):
        mounted(root, rename)
    assert not (root / "work/index").exists()


@pytest.mark.parametrize("is_writable", [True, False])
@pytest.mark.parametrize(("change", "path"), [(chmod, "script"), (rename, "renamed/file")])
def test_an_existing_layer_stays_readable(
    root: Path, change: Callable[[Path], None], path: str, *, is_writable: bool
) -> None:
    written_by_0_1_0(root, change)
    for _ in ("scanned", "cached"):
        read = mounted(root, lambda merged: (merged / path).read_text(), is_writable=is_writable)
        assert read == "content"


def test_an_existing_layer_keeps_its_hard_links(root: Path) -> None:
    written_by_0_1_0(root, lambda merged: (merged / "linked").write_text("new"))
    assert mounted(root, lambda merged: (merged / "link").read_text()) == "new"


def test_a_metadata_only_copy_is_never_packed(root: Path) -> None:
    written_by_0_1_0(root, chmod)
    rules = LayerRules(exists_below=lambda _: True, leave_out=lambda *_: None)
    upper = os.open(root / "upper", os.O_RDONLY)
    try:
        with pytest.raises(SystemFailureError, match="'script' is a metadata-only"):
            pack_layer(upper, lambda _: None, rules)
    finally:
        os.close(upper)
