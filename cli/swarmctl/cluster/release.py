"""The release that this swarmctl belongs to, as a source archive with ``install.sh`` at its top.

A checkout has all files in one tree. An installed package has its Python packages, and the files that
``tool.setuptools.data-files`` lists under ``share/swarmd``. Both give the same archive.
"""

import hashlib
import io
import tarfile
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any, Final

from typing_extensions import override

from cli.swarmctl.errors import failure
from common.version import VERSION

REMOTE: Final = "cli/swarmctl/cluster/remote"
_PACKAGES: Final = Path(__file__).parents[3]


@dataclass(frozen=True)
class Release:
    """The files that the installer needs."""

    files: Mapping[str, bytes]
    digest: str
    """Tells releases apart even if they have the same version."""
    archive: bytes
    version: str = VERSION

    def text(self, path: str) -> str:
        """The content of one file."""
        return self.files[path].decode()

    @override
    def __str__(self) -> str:
        return f"swarmd {self.version} ({self.digest[:12]})"


def own_release() -> Release:
    """Reads the release of this program.

    Raises:
        FailureError: the installer is not part of this installation.
    """
    top = _PACKAGES if (_PACKAGES / "install.sh").is_file() else _installed_data()
    settings = tomllib.loads((top / "pyproject.toml").read_text("utf-8"))["tool"]["setuptools"]
    patterns = (pattern for listed in settings["data-files"].values() for pattern in listed)
    paths = {path.relative_to(top): path for pattern in patterns for path in top.glob(pattern)}
    paths |= {path.relative_to(_PACKAGES): path for path in _package_files(settings)}
    files = {
        name.as_posix(): path.read_bytes()
        for name, path in sorted(paths.items())
        if path.is_file() and not any(part.startswith((".", "__pycache__")) for part in name.parts)
    }
    digest = hashlib.sha256()
    for name, content in files.items():
        digest.update(f"{name}\0{len(content)}\0".encode() + content)
    return Release(files, digest.hexdigest(), _archive(files))


def _installed_data() -> Path:
    for distribution in metadata.distributions(name="swarmd", path=[str(_PACKAGES)]):
        for file in distribution.files or ():
            if file.match("share/swarmd/install.sh") and (path := Path(file.locate())).is_file():
                return path.parent
    raise failure(
        "this installation of swarmctl lacks share/swarmd/install.sh: reinstall it with pip or pipx, or use a checkout"
    )


def _package_files(settings: Mapping[str, Any]) -> Iterator[Path]:
    for pattern in settings["packages"]["find"]["include"]:
        yield from (_PACKAGES / pattern.removesuffix("*")).rglob("*.py")
    for package, patterns in settings["package-data"].items():
        for pattern in patterns:
            yield from _PACKAGES.joinpath(*package.split(".")).glob(pattern)


def _archive(files: Mapping[str, bytes]) -> bytes:
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w:gz", compresslevel=3) as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755 if content.startswith(b"#!") else 0o644
            archive.addfile(entry, io.BytesIO(content))
    return written.getvalue()
