"""COPY, ADD and WORKDIR: finds what is copied, for the cache, and copies it into a new layer."""

import json
import os
import posixpath
import stat
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from common.cache import BoundedCache
from common.errors import InvalidInputError
from common.images.dockerignore import IgnoreRules
from worker.build.add import Additions, Part, check_checksum, is_remote
from worker.build.cache import key_of
from worker.build.copy_files import Copier, CopyRules, find_owner, mode_change
from worker.build.dockerfile.instructions import Copy
from worker.build.interfaces import BuildOptions, Context, Progress, Step
from worker.build.layers import Layers, Make
from worker.build.mount_points import LowerLayers
from worker.build.plan import StagePlan
from worker.build.selection import (
    Excluded,
    FileDigests,
    digest_of_sources,
    exclude_nothing,
    find_sources,
)
from worker.build.stage_state import MakeDirectory
from worker.build.threads import Check, in_build_thread, in_dockerfile_thread
from worker.build.trees import Tree, with_tree, with_writable_tree

CONTENTS_MAX: Final = 4096
FEW_PATHS: Final = 16
"""Sources that are quicker to sort out than to hand to a thread."""
NOTHING: Final = "nothing"
"""The digest where wildcards match no file."""
ROOT_OWNER: Final = (0, 0)


class Sources(Protocol):
    """Finds stages, images and contexts by their names (``worker.build.solve.Build`` is it)."""

    options: BuildOptions
    progress: Progress

    async def files_of(self, name: str, one: StagePlan, step: Step | None = None) -> Tree | Context:
        """The files that ``from`` names."""
        ...

    async def scratch(self) -> Path:
        """A new directory that is there until the build has ended."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedCopy:
    """What is copied, as far as it is known before the copying."""

    copy: Copy
    parts: tuple[Part, ...]
    excluded: Excluded
    key: str
    options: BuildOptions


class FileCopies:
    """Copies files into stages."""

    def __init__(self, layers: Layers, additions: Additions, place: Path) -> None:
        """``place`` is an empty directory, to mount trees on that are only read."""
        self._layers, self._additions, self._place = layers, additions, place
        self._digests = FileDigests()
        self._known = BoundedCache[str, str](CONTENTS_MAX)
        """Digests of files in layers, which never change."""

    async def prepared(
        self, copy: Copy, sources: Sources, one: StagePlan, step: Step
    ) -> PreparedCopy:
        """Finds the files and their digest.

        Raises:
            NotFoundError: a path that the instruction names does not exist.
            SwarmdError: the files cannot be had.
        """
        parts = await self._parts(copy, sources, one, step)
        excluded = await _exclusion(copy.exclude)

        def digest(part: Part, check: Check) -> str:
            def look(root: int) -> str:
                found = find_sources(root, part.paths, parents=copy.parents)
                if not found:
                    return NOTHING
                return digest_of_sources(
                    root, found, excluded, self._digests, with_owners=part.keeps_owners, check=check
                )

            return with_tree(part.lower, look, place=self._place)

        digests = []
        for part in parts:
            known = key_of(*part.diff_ids, json.dumps([part.paths, copy.parents, copy.exclude]))
            content = part.checksum or self._known.get(known)
            if not content:
                content = await in_build_thread(partial(digest, part))
                if part.diff_ids:
                    self._known[known] = content
            if content == NOTHING:
                words = " ".join(part.paths)
                sources.progress.warned(f"{words} matches no file", copy.source.first_line)
            digests.append(f"archive {content}" if part.is_archive else content)
        flags = [copy.target, copy.chown, copy.chmod, copy.parents, copy.exclude, copy.unpack]
        names = [part.paths for part in parts if part.checksum]
        texts = [[each.name, key_of(each.text)] for each in copy.heredocs]
        return PreparedCopy(
            copy=copy,
            parts=tuple(parts),
            excluded=excluded,
            key=key_of(*digests, json.dumps([flags, texts, names])),
            options=sources.options,
        )

    async def _parts(
        self, copy: Copy, sources: Sources, one: StagePlan, step: Step
    ) -> Sequence[Part]:
        """Where the files are; those of URLs and archives are fetched and unpacked first."""
        if copy.keep_git_dir:
            raise InvalidInputError(
                "ADD --keep-git-dir is not available",
                hint="clone the repository in a RUN instruction",
            )
        if copy.checksum:
            check_checksum(copy.checksum, copy.paths)
            return [Part(paths=copy.paths, checksum=copy.checksum)]
        if len(copy.paths) > FEW_PATHS:
            local, wanted, remote = await in_dockerfile_thread(lambda: _sorted_out(copy))
        else:
            local, wanted, remote = _sorted_out(copy)
        parts = []
        if local:
            found = await sources.files_of(copy.from_, one, step)
            if isinstance(found, Tree):
                lower = tuple(self._layers.paths(found))
                diff_ids = tuple(layer.diff_id for layer in found.layers)
                paths = tuple(local)
                parts.append(Part(lower=lower, paths=paths, keeps_owners=True, diff_ids=diff_ids))
            else:
                directory = str(await found.directory(wanted))
                parts.append(Part(lower=(directory,), paths=tuple(local)))
                if copy.is_add and copy.unpack is not False:
                    parts = await self._additions.unpacked(parts[0], await sources.scratch())
        for address in remote:
            place = await sources.scratch()
            part = await self._additions.fetched(address, place, sources.options.address_filter)
            parts += await self._as_asked(copy, part, await sources.scratch())
        return parts

    async def _as_asked(self, copy: Copy, part: Part, place: Path) -> Sequence[Part]:
        """A file of a URL, which is unpacked only if the instruction says so."""
        return await self._additions.unpacked(part, place, must=True) if copy.unpack else [part]

    def copy(self, source: PreparedCopy, tree: Tree) -> Make:
        """Copies into the stage's files."""
        copy = source.copy
        change_mode = mode_change(copy.chmod) if copy.chmod else None

        async def make(_step_id: str, place: Path) -> Iterable[str]:
            parts: list[Part] = []
            for number, part in enumerate(source.parts):
                if part.checksum:
                    scratch = place / f"part{number}"
                    await in_build_thread(lambda _, made=scratch: made.mkdir())  # type: ignore[misc]
                    found = await self._additions.fetched(
                        part.paths[0],
                        scratch,
                        source.options.address_filter,
                        checksum=part.checksum,
                    )
                    parts += await self._as_asked(copy, found, scratch)
                else:
                    parts.append(part)

            def work(check: Check) -> None:
                def into(target_root: int) -> None:
                    wanted = find_owner(target_root, copy.chown) if copy.chown else None
                    rules = CopyRules(
                        target=copy.target,
                        is_directory=len(copy.paths) + len(copy.heredocs) > 1,
                        owner=wanted or ROOT_OWNER,
                        change_mode=change_mode,
                        excluded=source.excluded,
                    )
                    for part in parts:
                        owner = None if part.keeps_owners and not wanted else rules.owner
                        own = replace(rules, owner=owner, replaces=part.is_archive)
                        copier = Copier(target_root, own, check)
                        with_tree(part.lower, partial(_copy, copier, copy, part), place=self._place)
                    copier = Copier(target_root, rules, check)
                    for one in copy.heredocs:
                        copier.write(one.name, one.text.encode(errors="surrogateescape"))

                with_writable_tree(self._layers.paths(tree), into, place=place)

            await in_build_thread(work)
            return ()

        return make

    def make_directory(self, operation: MakeDirectory, tree: Tree) -> Make:
        """Creates directories where they are missing, owned by the operation's user."""

        async def make(_step_id: str, place: Path) -> Iterable[str]:
            def work(check: Check) -> None:
                lower = self._layers.paths(tree)
                paths = (os.fsencode(path).strip(b"/") for path in operation.paths)
                missing = [path for path in paths if not _is_directory(LowerLayers(lower), path)]
                if not missing:
                    return

                def into(root: int) -> None:
                    owner = find_owner(root, operation.user) if operation.user else ROOT_OWNER
                    copier = Copier(
                        root, CopyRules(target="/", is_directory=True, owner=owner), check
                    )
                    for path in missing:
                        check()
                        os.close(copier.directory(path))

                with_writable_tree(lower, into, place=place)

            await in_build_thread(work)
            return ()

        return make


def _copy(copier: Copier, copy: Copy, part: Part, root: int) -> None:
    copier.copy(root, find_sources(root, part.paths, parents=copy.parents))


def _is_directory(lower: LowerLayers, path: bytes) -> bool:
    found = lower.find(path) if path else None
    return not path or (found is not None and stat.S_ISDIR(found.st_mode))


def _sorted_out(copy: Copy) -> tuple[list[str], list[str], list[str]]:
    """The local sources, the same as a context names them, and the addresses."""
    local: list[str] = []
    remote: list[str] = []
    for path in copy.paths:
        (remote if copy.is_add and is_remote(path) else local).append(path)
    return local, [posixpath.normpath(f"/{path}").lstrip("/") or "." for path in local], remote


async def _exclusion(patterns: Sequence[str]) -> Excluded:
    if not patterns:
        return exclude_nothing
    return (await in_dockerfile_thread(lambda: IgnoreRules(patterns))).ignores
