"""Layers that containerd accepts are accepted, give the same files, and write nothing outside of the image."""

import gzip
import os
import stat
import tarfile
from pathlib import Path

import pytest
import zstandard

from common.errors import InvalidInputError
from common.events import EventLog
from common.images.reference import parse_reference
from common.system.clock import SystemClock
from tests.support.archives import (
    chunks,
    digest,
    directory,
    docker_archive,
    entry,
    file,
    hardlink,
    symlink,
    tar,
)
from tests.support.fake_registries import FakeRegistries
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.inheritance import write_inherited
from worker.images.limits import Limits
from worker.images.manifest import own_platform
from worker.images.pull import Puller
from worker.images.store import ImageStore
from worker.images.unpack import unpack


def folder(name: str, mode: int, uid: int = 0, gid: int = 0, **xattrs: str):
    headers = {f"SCHILY.xattr.user.{key}": value for key, value in xattrs.items()}
    return entry(name, kind=tarfile.DIRTYPE, mode=mode, uid=uid, gid=gid, pax_headers=headers)


def with_global_header(**records: str) -> bytes:
    return tarfile.TarInfo.create_pax_global_header(records) + tar(file("f"))


def with_large_window(data: bytes) -> bytes:
    settings = zstandard.ZstdCompressionParameters(window_log=28)
    compressor = zstandard.ZstdCompressor(compression_params=settings).compressobj()
    return compressor.compress(data) + compressor.flush()


def described(root: Path) -> dict[str, str]:
    """Each file's content, link target or type."""

    def one(path: Path) -> str:
        if path.is_symlink():
            return f"-> {os.readlink(path)}"  # noqa: PTH115 - unchanged
        return (
            path.read_text("latin-1") if path.is_file() else stat.filemode(path.lstat().st_mode)[0]
        )

    return {str(path.relative_to(root)): one(path) for path in root.rglob("*")}


def unpacked(layer: bytes, place: Path) -> Path:
    root = place / "a/b/root"
    root.mkdir(parents=True)
    (place / "layer").write_bytes(layer)
    with (place / "layer").open("rb") as source:
        unpack(source, str(root), Limits(), marked_end=False)
    return root


F = {"f": "content"}
LONG = "d" * 99 + "/file"
DEVICE = entry("f", kind=tarfile.CHRTYPE, devmajor=1, devminor=3)
ACCEPTED = {
    "zero bytes": (b"", {}),
    "zero bytes in gzip": (gzip.compress(b""), {}),
    "no padding": (tar(file("f"))[:519], F),
    "a part of the padding": (tar(file("f"))[:600], F),
    "no padding after a whiteout with content": (tar(file(".wh.f"))[:519], {"f": "c"}),
    "no closing blocks": (tar(file("f"))[:1024], F),
    "one closing block": (tar(file("f"))[:1536], F),
    "a large zstd window": (with_large_window(tar(file("f"))), F),
    "a name like the start of bzip2": (tar(file("BZh9")), {"BZh9": "content"}),
    "a name above the root": (tar(file("../../f")), F),
    "a name with .. in the middle": (tar(file("x/../f")), F),
    "a file named like the root": (tar(file("."), file("x/.."), file("f")), F),
    "a hard link above the root": (tar(file("f"), hardlink("g", "../../f")), F | {"g": "content"}),
    "a symlink above the root": (tar(symlink("l", "../../bin")), {"l": "-> ../../bin"}),
    "a write through a symlink above the root": (tar(symlink("l", "../.."), file("l/f")), F | {"l": "-> ../.."}),
    "a write through a dangling symlink": (
        tar(symlink("l", "/../out/x"), file("l/f")),
        {"l": "-> /../out/x", "out": "d", "out/x": "d", "out/x/f": "content"},
    ),
    "a whiteout through a symlink": (tar(symlink("l", ".."), file("l/.wh.f")), {"l": "-> ..", "f": "c"}),
    "a file that replaces the symlink in its own path": (tar(symlink("f", "."), file("f/f")), F),
    "a directory replaced by a loop": (tar(directory("l"), symlink("l", "l")), {"l": "-> l"}),
    "a whiteout as a device": (tar(entry("f", kind=tarfile.CHRTYPE)), {"f": "c"}),
    "a hard link to a device": (tar(DEVICE, hardlink("g", "f")), {}),
    "a device that replaces a file": (tar(file("f"), DEVICE), {}),
    "a global header": (with_global_header(path="other"), F),
    "an empty pax record": (tar(entry("f", data=b"content", pax_headers={"path": ""})), F),
    "a directory of an old tar": (tar(entry("d/", kind=tarfile.AREGTYPE)), {"d": "d"}),
    "an old file whose long name is cut at a slash": (
        tar(entry(LONG, kind=tarfile.AREGTYPE, data=b"content")),
        {LONG[:99]: "d", LONG: "content"},
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", ACCEPTED)
def test_a_layer_is_accepted_with(tmp_path: Path, case: str) -> None:
    layer, expected = ACCEPTED[case]

    root = unpacked(layer, tmp_path)

    assert described(root) == expected
    outside = {name for name in described(tmp_path) if not name.startswith("a/b/root")}
    assert outside == {"a", "a/b", "layer"}


@pytest.mark.parametrize("size", [100, 512, 518, 1100])
def test_a_layer_that_ends_within_a_header_or_a_file_is_refused(tmp_path: Path, size: int) -> None:
    with pytest.raises(InvalidInputError, match="invalid archive"):
        unpacked(tar(file("f"), file("g"))[:size], tmp_path)


@pytest.mark.parametrize("name", ["long-name-{}/f", "long-name-{}/.wh..wh..opq"])
def test_lists_of_directories_are_bounded(tmp_path: Path, monkeypatch, name: str) -> None:
    monkeypatch.setattr("worker.images.unpack.LIST_BYTES_MAX", 100)
    is_opaque = "opq" in name
    folders = [directory(f"long-name-{number}") for number in range(9) if is_opaque]

    with pytest.raises(InvalidInputError, match="too many opaque" if is_opaque else "too many dir"):
        unpacked(tar(*folders, *(file(name.format(number)) for number in range(9))), tmp_path)


@needs_root
def test_a_symlink_to_a_directory_of_the_host_does_not_reach_it(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.mkdir(mode=0o700)
    (victim / "secret").write_text("secret")
    layer = tar(
        symlink("l", str(victim)),
        file("l/secret"),
        folder("l/.", 0o777),
        symlink("s", str(victim / "secret")),
        entry("h", kind=tarfile.LNKTYPE, link="s", mode=0o4777, uid=7),
    )
    before = victim.stat(), (victim / "secret").stat()

    unpacked(layer, tmp_path)

    assert (victim.stat(), (victim / "secret").stat()) == before


@needs_root
def test_metadata_is_that_of_containerd(tmp_path: Path) -> None:
    xattrs = {"SCHILY.xattr.trusted.overlay.redirect": "/", "SCHILY.xattr.user.a": "1"}
    layer = tar(
        entry("year1", mtime=-62135596800),
        entry("far", mtime=10**15),
        entry("link", kind=tarfile.SYMTYPE, link="far", mtime=5),
        entry("trusted", kind=tarfile.DIRTYPE, pax_headers=xattrs),
        entry("unchanged", uid=2**32 - 1, gid=2**32 - 1),
        folder("setgid", 0o2775, gid=50),
        entry("setgid/f", uid=0, gid=0),
        entry("again", kind=tarfile.LNKTYPE, link="far", mode=0o600, uid=7),
    )

    root = unpacked(layer, tmp_path)

    assert [(root / name).lstat().st_mtime for name in ("year1", "far", "link")] == [0, 0, 5]
    assert [name for name in os.listxattr(root / "trusted") if "selinux" not in name] == ["user.a"]
    assert [(root / name).stat().st_gid for name in ("unchanged", "setgid/f")] == [0, 0]
    assert shown([str(root)], "far") == (0o600, 7)


# ------------------------------------------------------------------------- implicit directories


def shown(layers, path: str) -> tuple[int, int]:
    """Mode and owner of a path in the topmost layer that has it, as overlayfs shows them."""
    found = next(
        Path(layer, path).lstat() for layer in layers if os.path.lexists(f"{layer}/{path}")
    )
    return stat.S_IMODE(found.st_mode), found.st_uid


async def store_in(root: Path) -> ImageStore:
    clock, content = SystemClock(), ContentStore(str(root), flush=lambda _path: None)
    store = ImageStore(str(root), clock, EventLog(clock), content=content)
    await store.open()
    return store


BASE = tar(folder("a", 0o750, 5), folder("a/tmp", 0o1777, 6, colour="blue"))
TOP = tar(file("a/tmp/f"))
STICKY, DEFAULT = (0o1777, 6), (0o755, 0)
INHERITED = {
    "from the layer below": ([BASE, TOP], STICKY),
    "through layers without an entry": ([BASE, tar(file("a/tmp/g")), tar(file("b")), TOP], STICKY),
    "from the nearest entry": ([BASE, tar(folder("a/tmp", 0o700)), TOP], (0o700, 0)),
    "not over a later layer's entry": ([BASE, TOP, tar(folder("a/tmp", 0o700))], (0o700, 0)),
    "not over a later entry of its layer": ([BASE, tar(file("a/tmp/f"), directory("a/tmp"))], DEFAULT),
    "when reached through a symlink": ([BASE, tar(symlink("l", "a"), file("l/tmp/f"))], STICKY),
    "when it is made opaque": ([BASE, tar(file("a/tmp/.wh..wh..opq", b""))], STICKY),
    "not from a deleted directory": ([BASE, tar(file("a/.wh.tmp", b"")), TOP], DEFAULT),
    "not from below an opaque parent": ([BASE, tar(file("a/.wh..wh..opq", b"")), TOP], DEFAULT),
    "not through a symlink to the host": ([tar(symlink("a", "/")), TOP], DEFAULT),
    "without bringing a deleted one back": ([BASE, TOP, tar(file("a/.wh.tmp", b""))], (0, 0)),
}  # fmt: skip


@pytest.mark.parametrize("case", INHERITED)
@needs_root
async def test_a_directory_without_an_entry_inherits(tmp_path: Path, case: str) -> None:
    layers, expected = INHERITED[case]
    store = await store_in(tmp_path)

    await store.load(chunks(docker_archive(layers), 65536))

    assert shown(store.catalog.resolve("hello:1").layers, "a/tmp") == expected


@needs_root
async def test_a_shared_layer_inherits_from_each_of_its_images(tmp_path: Path) -> None:
    store = await store_in(tmp_path)
    for tag, base in {"one": BASE, "two": tar(folder("a/tmp", 0o700, 9))}.items():
        await store.load(chunks(docker_archive([base, TOP], tags=[tag]), 65536))

    store = await store_in(tmp_path)

    one, two = store.catalog.resolve("one").layers, store.catalog.resolve("two").layers
    assert (shown(one, "a"), shown(one, "a/tmp")) == ((0o750, 5), STICKY)
    assert os.getxattr(f"{one[0]}/a/tmp", "user.colour") == b"blue"
    assert (shown(two, "a"), shown(two, "a/tmp")) == (DEFAULT, (0o700, 9))
    built = store.content.lower_directories([digest(BASE), digest(TOP), digest(b"a step")])
    assert built[1:] == one

    await store.pruner.remove("one", force=False, is_running=lambda _: False)
    assert [Path(layers[0]).exists() for layers in (one, two)] == [False, True]


@needs_root
async def test_layers_of_the_previous_release_run_and_are_completed_by_the_next_pull(
    tmp_path: Path,
) -> None:
    store, registry = await store_in(tmp_path), FakeRegistries()
    await store.load(chunks(docker_archive([tar(file("b")), TOP]), 65536))
    for path in tmp_path.glob("layers/*/implicit"):
        path.unlink()
    store = await store_in(tmp_path)
    assert shown(store.catalog.resolve("hello:1").layers, "a/tmp") == DEFAULT
    registry.add("1", [BASE, TOP, b""], pack=lambda data: data)

    await Puller(store, registry).pull(
        parse_reference("reg.example/new:1"), platform=own_platform()
    )

    assert shown(store.catalog.resolve("reg.example/new:1").layers, "a/tmp") == STICKY


def test_a_forged_list_of_directories_creates_nothing_outside(tmp_path: Path) -> None:
    for name, mode in (("lower", 0o700), ("upper", 0o755)):
        (tmp_path / name / "out").mkdir(mode, parents=True)
    (tmp_path / "target").mkdir()
    layers = [str(tmp_path / "lower"), str(tmp_path / "upper")]

    with pytest.raises(FileExistsError):
        write_inherited(layers, lambda _: [b"../out"], tmp_path / "target")

    assert not (tmp_path / "out").exists()
