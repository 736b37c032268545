"""The transfer of an archive, which runs in helper processes. Each function raises ``SwarmdError`` or ``OSError``.

The successor sends the index of each volume. The holder answers with a catalog that ends with the indexed trees, and
then with each of its steps. A file is sent as ``Write`` messages and a ``Confirm``.
"""

import io
import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from itertools import islice, pairwise
from pathlib import Path
from typing import IO, Final

from common.encoding.codec import CodecError, decode, encode
from common.errors import ConflictError, SystemFailureError
from common.system.files import make_directory
from worker.volumes.points.archive_directory import ArchiveDirectory
from worker.volumes.points.catalog import ENTRIES_MAX, Catalog, Entry, restricted
from worker.volumes.points.store import PointStore
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys.helper.index_diff import outline_changes
from worker.volumes.standbys.helper.index_exchange import match_index, offer_index
from worker.volumes.standbys.helper.messages import Peer, TreeDigest
from worker.volumes.standbys.helper.point_jobs import check_digest, space_guard
from worker.volumes.standbys.helper.redo import Redo, digest_of
from worker.volumes.standbys.helper.steps import Overlay, check_step, write_step
from worker.volumes.standbys.helper.trees import Trees, open_indexes, open_tree
from worker.volumes.standbys.helper.undo import undo_records
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.inodes import DIGEST_BYTES

_PIECE_BYTES: Final = 256 * 1024
_CATALOG_PIECES_MAX: Final = 32
_ID_CHARACTERS_MAX: Final = 128


def prepare(directory: StandbyDirectory, indexes: str, scratch: str, names: Sequence[str]) -> None:
    """Saves a standby's indexes, and the steps that lead from its oldest entry to its trees. It needs the lock."""
    own, draft = PointStore(directory), PointStore(StandbyDirectory(Path(scratch)))
    present, known = directory.generation(), own.load().entries
    if not (present and known and known[-1].digests.items() <= present.digests.items()):
        raise ConflictError("the new standby has no restore point yet")
    with ExitStack() as cleanup, space_guard(directory.path) as space:
        entries, steps = own.open_steps(known[0].point.id, cleanup)
        oldest = restricted(entries[0], names)
        if not oldest.digests:
            raise ConflictError("the volumes have joined a standby with other restore points")
        trees = Trees(directory, cleanup.enter_context(open_indexes(Path(indexes), present.trees)))
        if damage := trees.mismatch(present):
            raise SystemFailureError(damage)
        point = replace(oldest.point, id=f"before-{oldest.point.id}"[:_ID_CHARACTERS_MAX])
        bridge = restricted(Entry(point=point, digests=present.digests), oldest.digests)
        for name in bridge.digests:
            for path in draft.steps((bridge, oldest), name):
                make_directory(path.parent)
                with closing(Overlay(steps[name])) as overlay, open_tree(directory, name) as root:
                    changes = (change for change, _ in Redo(root, overlay).changes())
                    write_step(path, undo_records(root, trees.indexes[name], changes), space)
        draft.save(Catalog(entries=(bridge, oldest)))
    shutil.copytree(indexes, Path(scratch, "indexes"))


def send(directory: StandbyDirectory, peer: Peer, scratch: str, names: Sequence[str]) -> None:
    """Sends the archive's points of these volumes, with steps that lead from the successor's trees to its own."""
    archive = ArchiveDirectory(directory.path)
    store, draft = PointStore(archive), PointStore(StandbyDirectory(Path(scratch)))
    with (
        open_indexes(Path(scratch, "own"), names) as own,
        open_indexes(Path(scratch, "received"), names) as received,
        space_guard(archive.path) as space,
    ):
        digests = {}
        for name, index in received.items():
            if digest := peer.expect(TreeDigest).digest[:DIGEST_BYTES]:
                digests[name] = digest
                match_index(peer, index, space)
        entries = [restricted(entry, digests) for entry in store.restorable(store.load()).entries]
        entries = [entry for entry in entries if entry.digests]
        ends = entries[-1], replace(entries[-1], digests=digests)
        for name, digest in entries[-1].digests.items():
            for path in draft.steps(ends, name):
                make_directory(path.parent)
                found = Trees(archive, own).scan(name, partial(peer.send, wire.Scanned(0, 0)))
                check_digest(name, found, digest)
                with open_tree(archive, name) as root:
                    changes = outline_changes(own[name], received[name])
                    write_step(path, undo_records(root, own[name], changes), space)
    _send_file(peer, io.BytesIO(encode(Catalog(entries=tuple(entries)))))
    for path in (*store.steps(entries), *draft.steps(ends)):
        with path.open("rb") as file:
            _send_file(peer, file)
    peer.expect(wire.Confirm)


def _send_file(peer: Peer, file: IO[bytes]) -> None:
    while data := file.read(_PIECE_BYTES):
        peer.send(wire.Write(0, data, b""))
    peer.send(wire.Confirm())


def _pieces(peer: Peer) -> Iterator[bytes]:
    while not isinstance(message := peer.receive(), wire.Confirm):
        if not isinstance(message, wire.Write) or len(message.data) > _PIECE_BYTES:
            raise wire.protocol_error(f"unexpected {type(message).__name__}")
        yield message.data


def fetch(directory: StandbyDirectory, peer: Peer, names: Sequence[str], ended_at: float) -> None:
    """Adds an untrusted archive to the directory that ``prepare`` has filled, and verifies it."""
    draft = PointStore(directory)
    bridge, oldest = draft.load().entries
    with (
        open_indexes(directory.path / "indexes", bridge.digests) as indexes,
        space_guard(directory.path) as space,
    ):
        for name in sorted(names):
            peer.send(TreeDigest(bridge.digests.get(name, b"")))
            if name in indexes:
                offer_index(peer, indexes[name])
        encoded = b"".join(islice(_pieces(peer), _CATALOG_PIECES_MAX))
        entries = checked_entries(encoded, bridge, ended_at)
        for path in draft.steps(entries):
            make_directory(path.parent)
            with path.open("wb") as file:
                for data in _pieces(peer):
                    space.spend(len(data))
                    file.write(data)
                file.flush()
                os.fsync(file.fileno())
            check_step(path)
        peer.send(wire.Confirm())
        for name, digest in entries[-2].digests.items():
            for path in draft.steps(entries[-2:], name):
                with path.open("rb") as step, closing(Overlay([step])) as overlay:
                    check_digest(name, digest_of(indexes[name], overlay), digest)
    draft.save(Catalog(entries=(*entries, oldest)))


def checked_entries(encoded: bytes, bridge: Entry, ended_at: float) -> tuple[Entry, ...]:
    """The entries of a received catalog, and then ``bridge``. No time is after the end of the archive's standby."""
    try:
        entries = (*decode(Catalog, encoded).entries, bridge)
    except CodecError as error:
        raise wire.protocol_error("an invalid catalog") from error
    ids = {entry.point.id for entry in entries if len(entry.point.id) <= _ID_CHARACTERS_MAX}
    if not 1 < len(ids) == len(entries) <= ENTRIES_MAX + 1 or not all(
        _precedes(older.digests, newer.digests) for older, newer in pairwise(entries)
    ):
        raise wire.protocol_error("an invalid catalog")

    def bounded(entry: Entry) -> Entry:
        point = entry.point
        times = point.began_at, point.read_at, point.unchanged_until or ended_at
        began_at, read_at, until = (max(0.0, min(ended_at, at)) for at in times)
        point = replace(point, began_at=began_at, read_at=read_at, unchanged_until=until)
        return replace(entry, point=point)

    return tuple(map(bounded, entries))


def _precedes(older: Mapping[str, bytes], newer: Mapping[str, bytes]) -> bool:
    return all(name in newer and len(digest) == DIGEST_BYTES for name, digest in older.items())
