"""The files of a build that lie with the client, brought here as far as the build needs them."""

import asyncio
import hashlib
import posixpath
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from common.dockerignore import dockerignore_patterns
from worker.build.context.synced import SyncedFiles
from worker.build.interfaces import Progress, Step

if TYPE_CHECKING:
    from worker.api.buildkit.session import Session  # loads gRPC

_DOCKERFILE: Final = "Dockerfile"
_IGNORE: Final = ".dockerignore"


class ClientContext:
    """Implements ``worker.build.interfaces.Context``."""

    def __init__(
        self,
        session: "Session",
        directory: str,
        dockerfiles: str,
        tree: SyncedFiles,
        progress: Progress,
    ) -> None:
        """``directory`` and ``dockerfiles`` are the client's names of the files and of the Dockerfile's directory."""
        self._session, self._directory, self._dockerfiles = session, directory, dockerfiles
        self._tree, self._progress = tree, progress
        self._wanted: set[str] = set()
        self._excludes: Sequence[str] | None = None
        self._texts: dict[str, bytes] = {}
        self._asking = asyncio.Lock()

    async def read(self, path: str) -> bytes | None:
        """The Dockerfile."""
        if not self._dockerfiles:
            return None
        name = posixpath.normpath(path)
        if name not in self._texts:
            step = _internal(f"load build definition from {name}")
            self._progress.started(step)
            names = (name, f"{name}{_IGNORE}", *([name.lower()] if name == _DOCKERFILE else []))
            self._texts |= await self._session.read(self._dockerfiles, names)
            self._progress.ended(step)
        found = self._texts.get(name)
        return self._texts.get(name.lower()) if found is None and name == _DOCKERFILE else found

    async def directory(self, paths: Sequence[str]) -> Path:
        """A directory with these files."""
        async with self._asking:
            wanted = {posixpath.normpath(path.lstrip("/") or ".") for path in paths}
            if not wanted <= self._wanted and "." not in self._wanted:
                await self._synchronize(wanted - self._wanted)
                self._wanted |= wanted
        return self._tree.root

    async def _synchronize(self, wanted: set[str]) -> None:
        step = _internal(f"load {self._directory}")
        self._progress.started(step)
        if self._excludes is None:
            self._excludes = await self._ignored()
        is_all = "." in wanted
        sent = await self._session.synchronize(
            self._directory,
            self._tree,
            paths=() if is_all else sorted(wanted),
            excludes=self._excludes,
        )
        self._progress.transferred(step, "transferring context:", sent, sent)
        self._progress.ended(step)

    async def _ignored(self) -> Sequence[str]:
        own = [text for name, text in self._texts.items() if name.endswith(_IGNORE)]
        if own:
            return dockerignore_patterns(own[0])
        found = await self._session.read(self._directory, (_IGNORE,))
        return dockerignore_patterns(found.get(_IGNORE, b""))


def _internal(what: str) -> Step:
    """A step that stands in no Dockerfile."""
    digest = hashlib.sha256(what.encode()).hexdigest()
    name = f"[internal] {what}"
    return Step(id=f"sha256:{digest}", name=name, instruction=what, number=0, count=0)
