"""swarmctl image load, import and save: images as files."""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import IO

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import NODE, argument, command, option, switch
from cli.swarmctl.flags.shared_flags import CHANGE
from cli.swarmctl.images.progress import WatchedFile, checked
from cli.swarmctl.images.transfer import platform_json
from cli.swarmctl.output.display import echo
from common.engine_client.client import messages
from common.system.files import replacing
from common.text.plain_text import plain

OUTPUT = option("-o --output FILE", "Write to a file, instead of STDOUT", read=Path)


@command(
    option("-i --input FILE", "Read from tar archive file, instead of STDIN", to="path", read=Path),
    switch("-q --quiet", "Suppress the load output"),
    NODE,
)
def load(path: Path | None, *, quiet: bool) -> None:
    """Load an image from a tar archive (docker save or OCI layout) or STDIN."""
    with open_archive(path) as file:
        is_shown = sys.stdout.isatty() and not quiet
        sent = WatchedFile(file, sys.stdout) if is_shown else file
        for text in _texts(current_client().upload("/images/load", sent, quiet="1")):
            if not quiet:
                echo(text)


@command(
    argument("source", "FILE|-"),
    argument("reference", "[REPOSITORY[:TAG]]"),
    option("-m --message TEXT", "Set commit message for imported image", default=""),
    CHANGE,
    NODE,
)
def import_(source: str, reference: str | None, changes: tuple[str, ...], message: str) -> None:
    """Import the contents from a tarball to create a filesystem image."""
    given = {"fromSrc": "-", "repo": reference or ""} | ({"message": message} if message else {})
    if changes:
        given["changes"] = "\n".join(changes)
    with open_archive(None if source == "-" else Path(source)) as file:
        for text in _texts(current_client().upload("/images/create", file, **given)):
            echo(text)


@command(
    argument("names", "IMAGE..."),
    option("--platform PLATFORM", "Save only the given platform, such as linux/arm64"),
    OUTPUT,
    NODE,
)
def save(names: tuple[str, ...], output: Path | None, platform: str | None) -> None:
    """Save one or more images to a tar archive."""
    check_output(output)
    asked = {"platform": platform_json(platform)} if platform else {}
    with current_client().download("/images/get", names=names, **asked) as (_, chunks):
        write_archive(chunks, output)


def check_output(output: Path | None) -> None:
    """Refuses a terminal, and a file in a directory that does not exist."""
    if output is None and sys.stdout.isatty():
        raise failure("cowardly refusing to save to a terminal. Use the -o flag or redirect")
    if output is not None and not output.parent.is_dir():
        raise failure(f"invalid output path: directory {output.parent} does not exist")


def write_archive(chunks: Iterable[bytes], output: Path | None) -> None:
    """Writes to standard output, or to a file that appears only when it is complete."""
    if output is None:
        sys.stdout.buffer.writelines(chunks)
        sys.stdout.flush()
    elif output.exists() and not output.is_file():  # a pipe, or /dev/null
        with output.open("wb") as file:
            file.writelines(chunks)
    else:
        with replacing(output) as file:
            file.writelines(chunks)


def open_archive(path: Path | None) -> IO[bytes]:
    """Opens a file, or standard input unless it is a terminal."""
    if path is None:
        if sys.stdin.isatty():
            raise wrong_usage("no archive given: specify a file, or pipe one to STDIN")
        return sys.stdin.buffer
    try:
        return path.open("rb")
    except OSError as error:
        raise failure(f"cannot read {path}: {error.strerror}") from None


def _texts(chunks: Iterable[bytes]) -> Iterable[str]:
    """The texts of the progress messages."""
    for item in checked(messages(chunks)):
        yield plain(str(item.get("stream") or item.get("status") or "")).rstrip("\n")
