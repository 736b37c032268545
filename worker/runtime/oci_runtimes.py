"""The available runtimes (``--runtime``): swarmd's own, and OCI runtimes on PATH."""

import re
import shutil
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from common.errors import InvalidInputError, NotImplementedHereError
from worker.runtime.bundle import Bundle, BundleMount

OWN: Final = "swarmd"
"""As users call our own."""
DOCKERS_DEFAULT: Final = "runc"
"""Clients send this name for "the usual runtime": where it is not installed, it means the default one."""
WELL_KNOWN: Final = ("crun", "runc", "youki", "runsc", "kata-runtime")
"""Told by ``docker info`` where they are installed; any other on PATH is taken by its name, too."""
INITS: Final = ("docker-init", "catatonit", "tini-static")
"""Static programs that do as the first process what ``--init`` asks for."""
INIT_TARGET: Final = "/sbin/docker-init"
NAME_MAX: Final = 64
_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")


def find_on_path(name: str) -> str | None:
    """The path of a program."""
    return shutil.which(name)


class Runtimes:
    """Looks up runtimes by name."""

    def __init__(
        self, default: str = OWN, find: Callable[[str], str | None] = find_on_path
    ) -> None:
        """``default`` is the runtime of containers that name none."""
        self.default = default or OWN
        self._find = find

    def settled(self, name: str) -> str:
        """The name of the runtime that will be used for ``name``.

        Raises:
            InvalidInputError: there is no such runtime.
        """
        is_default = not name or (name == DOCKERS_DEFAULT and self._find(name) is None)
        settled = self.default if is_default else name
        self.program(settled)
        return settled

    def program(self, name: str) -> str:
        """The path of a runtime's program; "" for swarmd's own.

        Raises:
            InvalidInputError: there is no such runtime.
        """
        if name in ("", OWN):
            return ""
        found = self._find(name) if _NAME.fullmatch(name) and len(name) <= NAME_MAX else None
        if found is None:
            raise InvalidInputError(
                f"unknown or invalid runtime name: {name}",
                hint=f"use {OWN}, or the name of an OCI runtime on the daemon's PATH, such as crun",
            )
        return found

    def applied(self, name: str, bundle: Bundle) -> Bundle:
        """Adapts a bundle to the runtime of that name.

        Ours is an init itself; under another one the container gets a program of the host that is one.

        Raises:
            InvalidInputError: there is no such runtime.
            NotImplementedHereError: the container wants an init, and the host has no program for it.
        """
        program = self.program(name)
        if not program:
            return bundle
        if not bundle.init:
            return replace(bundle, runtime=program)
        init = next(filter(None, map(self._find, INITS)), None)
        if init is None:
            raise NotImplementedHereError(
                f"running an init with the runtime {name} requires one of {', '.join(INITS)} on the host"
            )
        mount = BundleMount(target=INIT_TARGET, source=init, read_only=True)
        return replace(
            bundle,
            runtime=program,
            init=False,
            argv=(INIT_TARGET, "--", *bundle.argv),
            mounts=(mount, *bundle.mounts),
        )

    def known(self) -> dict[str, str]:
        """Names and paths of the installed runtimes."""
        names = dict.fromkeys((*WELL_KNOWN, self.default))
        found = {name: self._find(name) for name in names if name != OWN}
        return {OWN: ""} | {name: path for name, path in found.items() if path}
