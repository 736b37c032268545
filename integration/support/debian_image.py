"""An image of nginx as people have them: a base, its libraries, the server and a configuration, a layer each.

Made of Debian's packages without installing any of them:

    python -m integration.support.debian_image DIRECTORY
    skopeo copy oci:DIRECTORY:nginx docker://127.0.0.1:5000/nginx:1
"""

import functools
import io
import re
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from cli.lab.wait import wait_for
from integration.support.image_layouts import Layout
from integration.support.links import run
from integration.support.one_at_a_time import one_at_a_time

CACHE = Path(sys.prefix, "debian")
"""Unpacked packages, in the virtual environment: all test processes and later runs share them."""
NAME = "nginx"
BASE = ("base-files", "base-passwd", "libc6", "busybox-static")
SERVER = ("nginx", "nginx-common")
MERGED = ("bin", "sbin", "lib", "lib64")
"""Directories that are links into /usr; packages may name files by either."""
UNNEEDED = ("usr/share/doc/", "usr/share/man/", "usr/share/locale/", "usr/share/lintian/")
UNNEEDED_LIBRARIES = {"libllvm14"}
"""PostgreSQL compiles queries with it, where it is there."""
APPLETS = ("sh", "cat", "ls", "sleep", "wget")
CONFIG = {
    "Cmd": ["nginx", "-g", "daemon off;"],
    "ExposedPorts": {"80/tcp": {}},
    "StopSignal": "SIGQUIT",
}
APT_CACHE = ("-o", f"Dir::Cache::pkgcache={CACHE}/pkgcache.bin")
"""Container images disable this cache, so each command would parse all lists."""
APT = ("apt-get", "-qq", *APT_CACHE, "-o", "Acquire::Retries=5", "-o", "APT::Sandbox::User=root")
APT_SECONDS_MAX = 600.0
"""The archive may be slow."""
APT_PAUSE_SECONDS = 5.0
"""Until the lists are read again after a failure."""
PAGE = "/usr/share/nginx/html/index.html"
LINKS = {
    "etc/nginx/sites-enabled/default": "../sites-available/default",
    "var/www/html/index.html": PAGE,
    "var/log/nginx/access.log": "/dev/stdout",
    "var/log/nginx/error.log": "/dev/stderr",
}
"""What the packages' own scripts would have made, and where containers log."""


def build(directory: Path) -> str:
    """Writes the image there as an OCI layout; gives back where skopeo finds it."""
    libraries = _libraries(("nginx",))
    packages = _fetch((*BASE, *SERVER, *libraries))
    layers = [
        _base(packages),
        _Layer().add_packages(packages[name] for name in libraries).end(),
        _Layer().add_packages(packages[name] for name in SERVER).end(),
        _Layer().add_links(LINKS).end(),
    ]
    layout = Layout(directory)
    return layout.name(layout.image(layers, config=CONFIG), NAME)


def build_of(
    layout: Layout,
    name: str,
    packages: Sequence[str],
    config: Mapping[str, Any],
    folders: Sequence[str] = (),
) -> str:
    """Writes an image of other packages and the libraries that they need; gives back where skopeo finds it.

    Its layers are compressed by zstd, which takes a tenth of gzip's time.

    Args:
        layout: Where to.
        name: The image's.
        packages: Debian's, installed by unpacking alone.
        config: What containers are given.
        folders: Empty folders that belong to the user 1 (daemon).
    """
    layers = layers_of(packages, folders)
    return layout.name(layout.image(layers, config=config, compression="zstd"), name)


def layers_of(packages: Sequence[str], folders: Sequence[str] = ()) -> list[bytes]:
    """Two layers: the base, and these packages with the libraries that they need."""
    found = _fetch_all(packages)
    more = [path for package, path in found.items() if package not in BASE]
    return [_base(found), _Layer().add_packages(more).add_folders(folders).end()]


def root_of(packages: Sequence[str]) -> bytes:
    """An archive of a root with these packages and the libraries that they need, for ``docker import``."""
    found = _fetch_all(packages)
    more = (path for package, path in found.items() if package not in BASE)
    return _begun(found).add_packages(more).add_links(LINKS).end()


def _fetch_all(packages: Sequence[str]) -> dict[str, Path]:
    """The base, these packages and the libraries that they need."""
    return _fetch((*BASE, *packages, *_libraries(tuple(packages))))


def _base(packages: Mapping[str, Path]) -> bytes:
    return _begun(packages).end()


def _begun(packages: Mapping[str, Path]) -> "_Layer":
    """A layer that has the base."""
    layer = _Layer()
    for name in MERGED:
        layer.add_directory(f"usr/{name}")
    layer.add_links({name: f"usr/{name}" for name in MERGED})
    layer.add_packages(packages[name] for name in BASE)
    for name in ("passwd", "group"):
        layer.add_file(f"etc/{name}", layer.files[f"usr/share/base-passwd/{name}.master"])
    return layer.add_links({f"usr/bin/{name}": "busybox" for name in APPLETS})


def _fetch(names: Sequence[str]) -> dict[str, Path]:
    """The files of each package as an uncompressed archive; downloads those that are not in the cache."""
    archives = {name: CACHE / f"{name}.tar" for name in names}
    CACHE.mkdir(exist_ok=True)
    with one_at_a_time("apt"), tempfile.TemporaryDirectory(dir=CACHE) as place:
        if missing := [name for name, archive in archives.items() if not archive.exists()]:
            _download(Path(place), missing)
        for name in missing:
            package, unpacked = next(Path(place).glob(f"{name}_*.deb")), Path(place, "files.tar")
            with unpacked.open("wb") as output:
                subprocess.run(["dpkg-deb", "--fsys-tarfile", package], stdout=output, check=True)
            unpacked.replace(archives[name])
    return archives


def _download(directory: Path, names: Sequence[str]) -> None:
    """Where the lists of packages are older than what the archive has, they are read again."""
    download = (*APT, "download", *names)
    if run(*download, cwd=directory, check=False, seconds=APT_SECONDS_MAX).returncode:
        _update_lists()
        run(*download, cwd=directory, seconds=APT_SECONDS_MAX)


def _update_lists() -> None:
    """Reads the lists; apt fails at once while another program of the machine does."""

    def is_done() -> bool:
        return run(*APT, "update", check=False, seconds=APT_SECONDS_MAX).returncode == 0

    wait_for("apt-get update", is_done, seconds=APT_SECONDS_MAX, pause=APT_PAUSE_SECONDS)


@functools.cache
def _libraries(packages: tuple[str, ...]) -> Sequence[str]:
    """The libraries that packages need, and those that these need, as apt's lists say."""
    show = ("apt-cache", *APT_CACHE, "depends", "--recurse", "--important", *packages)
    CACHE.mkdir(exist_ok=True)
    with one_at_a_time("apt"):
        shown = run(*show, check=False)
        if shown.returncode:
            _update_lists()
            shown = run(*show)
    needs = {
        package.partition("\n")[0]: re.findall(r"\n [ |]Depends: (z?lib\S+)", package)
        for package in re.split(r"\n(?=\S)", shown.stdout)
    }
    found = dict.fromkeys(packages)
    waiting = [*packages]
    while waiting:
        fresh = {*needs.get(waiting.pop(), ())} - {*found, *BASE, *UNNEEDED_LIBRARIES}
        found |= dict.fromkeys(fresh)
        waiting += fresh
    return sorted(found.keys() - {*packages})


class _Layer:
    """A layer in the making."""

    def __init__(self) -> None:
        self._held = io.BytesIO()
        self._archive = tarfile.open(fileobj=self._held, mode="w", format=tarfile.PAX_FORMAT)  # noqa: SIM115
        self._there: set[str] = set()
        self.files: dict[str, bytes] = {}
        """The content of what packages bring."""

    def add_packages(self, packages: Iterable[Path]) -> "_Layer":
        for package in packages:
            with tarfile.open(package) as unpacked:
                for member in unpacked:
                    self._add_member(unpacked, member)
        return self

    def _add_member(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        member.name = _merged(member.name.removeprefix("./"))
        if member.islnk():
            member.linkname = _merged(member.linkname.removeprefix("./"))
        if member.name in {".", "", *MERGED} or member.name.startswith(UNNEEDED):
            return
        data = archive.extractfile(member) if member.isreg() else None
        self._add(member, data.read() if data else b"")

    def add_directory(self, name: str) -> None:
        member = tarfile.TarInfo(name)
        member.type, member.mode = tarfile.DIRTYPE, 0o755
        self._add(member)

    def add_folders(self, names: Iterable[str]) -> "_Layer":
        for name in names:
            member = tarfile.TarInfo(name)
            member.type, member.mode, member.uid, member.gid = tarfile.DIRTYPE, 0o700, 1, 1
            self._add(member)
        return self

    def add_file(self, name: str, data: bytes) -> None:
        self._add(tarfile.TarInfo(name), data)

    def add_links(self, links: Mapping[str, str]) -> "_Layer":
        for name, target in links.items():
            member = tarfile.TarInfo(name)
            member.type, member.linkname = tarfile.SYMTYPE, target
            self._add(member)
        return self

    def _add(self, member: tarfile.TarInfo, data: bytes = b"") -> None:
        if member.name in self._there:
            assert member.isdir(), f"{member.name} is in two packages"
            return
        self._there.add(member.name)
        if member.isreg():
            self.files[member.name] = data
            member.size = len(data)
        self._archive.addfile(member, io.BytesIO(data))

    def end(self) -> bytes:
        """The archive."""
        self._archive.close()
        return self._held.getvalue()


def _merged(name: str) -> str:
    return f"usr/{name}" if name.partition("/")[0] in MERGED and "/" in name else name


if __name__ == "__main__":
    print(build(Path(sys.argv[1])))
