"""Which compose files a command means, and the project that they describe."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from cli.swarmctl.compose.document import DOCUMENT_BYTES_MAX
from cli.swarmctl.compose.load import STANDARD_INPUT, Request, load
from cli.swarmctl.compose.project import Project
from cli.swarmctl.output.display import echo
from common.errors import NotFoundError

FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_OVERRIDES: Final = tuple(name.replace(".y", ".override.y") for name in FILES)


def named_files(given: Sequence[str]) -> list[str]:
    """The files given; else those of COMPOSE_FILE; else the compose file of this folder, or of one above it.

    Raises:
        NotFoundError: there is none.
    """
    if given:
        return [file for text in given for file in text.split(",")]
    if listed := os.environ.get("COMPOSE_FILE"):
        return listed.split(os.environ.get("COMPOSE_PATH_SEPARATOR", os.pathsep))
    here = Path.cwd()
    for folder in (here, *here.parents):
        for name in FILES:
            if (folder / name).is_file():
                overrides = [folder / other for other in _OVERRIDES if (folder / other).is_file()]
                return [str(folder / name), *map(str, overrides[:1])]
    raise NotFoundError(
        f"no {FILES[0]} found in this directory or any parent directory",
        hint="specify one with -c FILE",
    )


def request_of(files: Sequence[str], name: str = "", **more: Any) -> Request:  # noqa: ANN401
    """What is to be loaded, with the variables of this process."""
    named = named_files(files)
    directory = more.pop("project_directory", None)
    content = sys.stdin.buffer.read(DOCUMENT_BYTES_MAX + 1) if STANDARD_INPUT in named else b""
    return Request(
        files=named,
        name=name,
        directory=Path(directory) if directory else None,
        environment=os.environ,
        standard_input=content,
        **more,
    )


def load_project(files: Sequence[str], name: str = "", **more: Any) -> Project:  # noqa: ANN401
    """The project of these files."""
    return load(request_of(files, name, **more))


def show_warnings(project_warnings: Sequence[object]) -> None:
    """Tells what has no effect."""
    for warning in dict.fromkeys(map(str, project_warnings)):
        echo(f"WARNING: {warning}", err=True)
