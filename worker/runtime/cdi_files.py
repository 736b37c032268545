"""Reads CDI specification files, JSON or YAML, and caches them until they change."""

import json
import os
from pathlib import Path

from worker.runtime.cdi import CdiError, Registry, Specification, read_specification, registry_of

DIRECTORIES = ("/etc/cdi", "/var/run/cdi")
"""The later one is the more important."""
FILES_MAX = 256
"""Specifications in one directory."""
FILE_BYTES_MAX = 1 << 20
_Signature = tuple[tuple[str, int, int, int], ...]
"""Path, inode, size and time of change of each file."""
_SUFFIXES = frozenset({".json", ".yaml", ".yml"})


class SpecificationFiles:
    """The CDI devices that the files of some directories define; thread-safe."""

    def __init__(self, directories: tuple[str, ...] = DIRECTORIES) -> None:
        self.directories = directories
        """None turns CDI off."""
        self._read: tuple[_Signature, Registry] | None = None

    def registry(self) -> Registry:
        """The current devices."""
        signature = _signature(self.directories)
        if self._read is None or self._read[0] != signature:
            self._read = (signature, read_registry(self.directories))
        return self._read[1]


def _signature(directories: tuple[str, ...]) -> _Signature:
    found = []
    for directory in directories:
        for path in _files(Path(directory), []):
            try:
                status = path.stat()
            except OSError:
                continue  # It has just gone, or is a link to nothing: reading says so.
            found.append((str(path), status.st_ino, status.st_size, status.st_mtime_ns))
    return tuple(found)


def read_registry(directories: tuple[str, ...] = DIRECTORIES) -> Registry:
    """Reads all specification files; files that cannot be read are listed in ``Registry.problems``."""
    found: list[Specification] = []
    problems: list[str] = []
    for priority, directory in enumerate(directories):
        for path in _files(Path(directory), problems):
            try:
                found.append(read_specification(_content(path), str(path), priority))
            except (CdiError, OSError) as error:
                problems.append(str(error))
    return registry_of(found, problems)


def _files(directory: Path, problems: list[str]) -> list[Path]:
    try:
        names = sorted(os.listdir(directory))
    except (FileNotFoundError, NotADirectoryError):
        return []
    paths = [directory / name for name in names if Path(name).suffix in _SUFFIXES]
    if len(paths) > FILES_MAX:
        problems.append(f"{directory}: reading only the first {FILES_MAX} of {len(paths)} files")
    return paths[:FILES_MAX]


def _content(path: Path) -> object:
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise CdiError(f"{path}: longer than {FILE_BYTES_MAX} bytes")
    import yaml  # noqa: PLC0415 - 1 MiB that a host without specifications does not need

    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # ten times as fast with libyaml
    try:
        if path.suffix == ".json":
            return json.loads(data)
        return yaml.load(data, loader)  # noqa: S506 - a safe one, either way
    except (ValueError, RecursionError, yaml.YAMLError) as error:
        raise CdiError(f"{path}: {error}") from error
