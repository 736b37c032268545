"""The files of a build that lie with the client, brought here as far as the build needs them."""

import asyncio
import posixpath
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from common.images.dockerignore import IGNORE_FILE, IgnoreRules, parse_dockerignore
from worker.api.build_progress import internal_step
from worker.build.context.synced import SyncedFiles
from worker.build.interfaces import Progress
from worker.images.spool import in_thread

if TYPE_CHECKING:
    from worker.api.buildkit.session import Session  # loads gRPC

_DOCKERFILE: Final = "Dockerfile"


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
        self._rules: IgnoreRules | None = None
        self._own_ignore_file: bytes | None = None
        """The one beside the Dockerfile."""
        self._dockerfile_texts: dict[str, bytes | None] = {}
        self._asking = asyncio.Lock()

    async def read(self, path: str) -> bytes | None:
        """The Dockerfile."""
        if not self._dockerfiles:
            return None
        name = posixpath.normpath(path)
        if name not in self._dockerfile_texts:
            step = internal_step(f"[internal] load build definition from {name}")
            self._progress.started(step)
            other = name.lower() if name == _DOCKERFILE else name
            own = f"{name}{IGNORE_FILE}"
            found = await self._session.read(self._dockerfiles, sorted({name, other, own}))
            self._dockerfile_texts[name] = found.get(name, found.get(other))
            self._own_ignore_file = self._ignore_file(own, found)
            self._progress.ended(step)
        return self._dockerfile_texts[name]

    async def directory(self, paths: Sequence[str]) -> Path:
        """A directory with these files."""
        async with self._asking:
            wanted = {posixpath.normpath(path.lstrip("/") or ".") for path in paths}
            if not wanted <= self._wanted and "." not in self._wanted:
                await self._synchronize(wanted - self._wanted)
                self._wanted |= wanted
        return self._tree.root

    async def _synchronize(self, wanted: set[str]) -> None:
        step = internal_step(f"[internal] load {self._directory}")
        self._progress.started(step)
        if self._rules is None:
            text = self._own_ignore_file
            if text is None:
                found = await self._session.read(self._directory, (IGNORE_FILE,))
                text = self._ignore_file(IGNORE_FILE, found)
            self._rules = await in_thread(parse_dockerignore, text or b"")
        is_all = "." in wanted
        sent = await self._session.synchronize(
            self._directory,
            self._tree,
            paths=() if is_all else sorted(wanted),
            rules=self._rules,
        )
        self._progress.transferred(step, "transferring context:", sent, sent)
        self._progress.ended(step)

    def _ignore_file(self, name: str, found: Mapping[str, bytes | None]) -> bytes | None:
        if name in found and found[name] is None:
            self._progress.warned(
                f"ignoring {name}: it is neither a file nor a link to a file in its directory"
            )
        return found.get(name)
