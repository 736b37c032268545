"""Sends a build's files to a BuildKit client: the exporters ``local`` and ``tar``.

A directory is sent by the protocol that ``session.py`` describes, with the roles reversed.
"""

import asyncio
import os
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from grpclib.client import Stream as Call

from common.errors import InvalidInputError, TooLargeError, UnavailableError
from common.system.descriptors import closing_fd
from worker.api.build_progress import internal_step
from worker.api.buildkit import messages_pb2 as pb
from worker.api.buildkit.session import Session
from worker.api.parse.build_outputs import FileOutput
from worker.build.context.synced import FILES_MAX
from worker.build.interfaces import BuiltFiles, Progress
from worker.containerfs.path import go_mode
from worker.images.spool import in_thread
from worker.kernel.fs.directory_trees import walk
from worker.kernel.fs.paths import NO_LINKS, open_in_root

PIECE_BYTES: Final = 256 * 1024
ENTRIES_PER_TURN: Final = 64
"""Entries that are sent before other tasks get the event loop."""
_TITLES: Final = {"local": "exporting to client directory", "tar": "exporting to client tarball"}
_SENT_TYPES: Final = (stat.S_IFDIR, stat.S_IFREG, stat.S_IFLNK, stat.S_IFIFO)


@dataclass(slots=True)
class _Directory:
    entries: list[pb.Stat] = field(default_factory=list)
    """Sorted by the names along their paths, as the client requires."""
    skipped: int = 0
    """Device nodes, which a client without root privileges cannot create."""


async def export_files(
    output: FileOutput, files: BuiltFiles, session: Session, progress: Progress
) -> None:
    """Returns when the client has written everything.

    Raises:
        UnavailableError: the client is gone, or cannot write the files.
        InvalidInputError: a file name is not UTF-8.
    """
    step = internal_step(_TITLES[output.type], key=str(output.number))
    progress.started(step)
    if output.type == "tar":
        async with files.archive() as pieces, session.output(output.number, pb.Bytes) as call:
            async for piece in pieces:
                await call.send_message(pb.Bytes(data=piece))
    else:
        async with files.root() as root:
            directory = await in_thread(_list, root)
            if directory.skipped:
                progress.warned(f"{directory.skipped} device nodes were not exported")
            async with session.output(output.number, pb.Packet) as packets:
                await _send_directory(packets, root, directory.entries)
    progress.ended(step)


def _list(root: int) -> _Directory:
    found = [
        ((*above.split(b"/"), name) if above else (name,), status, target)
        for above, name, status, target in _entries(root)
    ]
    found.sort(key=lambda entry: entry[0])
    directory = _Directory()
    first_names: dict[tuple[int, int], bytes] = {}
    for names, status, target in found:
        if stat.S_IFMT(status.st_mode) not in _SENT_TYPES:
            directory.skipped += 1
            continue
        path, link = b"/".join(names), target
        if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
            first = first_names.setdefault((status.st_dev, status.st_ino), path)
            link = b"" if first == path else first
        directory.entries.append(
            pb.Stat(
                path=path,
                mode=go_mode(status.st_mode),
                size=status.st_size if stat.S_ISREG(status.st_mode) else 0,
                modified_ns=status.st_mtime_ns,
                target=link,
            )
        )
    return directory


def _entries(root: int) -> Iterator[tuple[bytes, bytes, os.stat_result, bytes]]:
    """Directory, name, status and the target of a symbolic link."""
    count = 0
    for above, directory, names in walk(root):
        count += len(names)
        if count > FILES_MAX:
            raise TooLargeError(
                f"the result has more than {FILES_MAX} files", hint="use --output type=tar"
            )
        for name in names:
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            is_link = stat.S_ISLNK(status.st_mode)
            yield above, name, status, os.readlink(name, dir_fd=directory) if is_link else b""


async def _send_directory(
    call: Call[pb.Packet, pb.Packet], root: int, entries: Sequence[pb.Stat]
) -> None:
    for number, entry in enumerate(entries):
        await call.send_message(pb.Packet(type=pb.Packet.STAT, stat=entry))
        if number % ENTRIES_PER_TURN == 0:
            await asyncio.sleep(0)
    await call.send_message(pb.Packet(type=pb.Packet.STAT))
    unsent = {number for number, entry in enumerate(entries) if not entry.mode & ~go_mode(0o7777)}
    while (packet := await call.recv_message()) is not None:
        if packet.type == pb.Packet.END:
            await call.send_message(pb.Packet(type=pb.Packet.END))
            return
        if packet.type == pb.Packet.ERROR:
            raise UnavailableError(
                f"the client cannot write the output: {packet.data.decode(errors='replace')}"
            )
        if packet.type != pb.Packet.REQUEST or packet.id not in unsent:
            raise InvalidInputError("the client requested a file that was not offered")
        unsent.remove(packet.id)
        entry = entries[packet.id]
        for offset in range(0, entry.size, PIECE_BYTES):
            data = await in_thread(_read, root, entry.path, offset)
            await call.send_message(pb.Packet(type=pb.Packet.DATA, id=packet.id, data=data))
        await call.send_message(pb.Packet(type=pb.Packet.DATA, id=packet.id))
    await call.recv_trailing_metadata()  # raises the client's error
    raise UnavailableError("the client disconnected before receiving the complete output")


def _read(root: int, path: bytes, offset: int) -> bytes:
    with closing_fd(open_in_root(root, path, os.O_RDONLY | os.O_CLOEXEC, refuse=NO_LINKS)) as file:
        return os.pread(file, PIECE_BYTES, offset)
