"""The target's part of a rewind: stages the journal, sends it to the source, and applies it as one more generation."""

from contextlib import closing
from io import FileIO
from typing import Final

from common.aio.isolated_task import run_whole
from common.errors import ConflictError
from common.model.rewind import RewindOrder
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedStandby
from worker.volumes.peers.dialing import Dialer, TargetDependencies
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import rounds_of
from worker.volumes.standbys.copy import StandbyCopy
from worker.volumes.standbys.helper.messages import CommitRounds
from worker.volumes.standbys.session import run_job
from worker.volumes.transfer.messages import Output

ANSWER_SECONDS_MAX: Final = 3600.0
"""A source that has restarted reads all its data first. The leader withdraws an order that takes too long."""
_PIECE_BYTES: Final = 256 * 1024


class RewindTarget:
    """The caller holds the standby's lock. Each method can be repeated, and raises ``SwarmdError``."""

    def __init__(self, copy: StandbyCopy, deps: TargetDependencies) -> None:
        self._copy, self._deps = copy, deps
        self._directory = deps.volumes.standbys.directory(copy.id)

    async def discard_other(self, order: RewindOrder | None) -> None:
        """Deletes the staged journal, unless it belongs to this order."""
        await run_whole(on_disk(self._directory.discard_staged, order.id if order else None))

    async def stage(self, assigned: AssignedStandby, order: RewindOrder) -> None:
        """Returns once both nodes have the journal on their disks."""
        await self._copy.check_updatable(assigned.volumes, ())
        await self._copy.tidy()
        await self._copy.recover()
        if not await on_disk(self._directory.staged.exists):
            await run_job(
                "stage",
                self._directory,
                indexes=str(self._deps.volumes.standbys.indexes(assigned.id)),
                order_id=order.id,
                point_id=order.point_id,
                present_id=order.present_id,
            )
        present = await self._copy.generation()
        rewound = await on_disk(self._directory.staged_generation)
        if present is None or rewound is None:
            raise ConflictError("the standby is damaged")
        digests = {
            name: (digest.hex(), rewound.digests[name].hex())
            for name, digest in present.digests.items()
        }
        with closing(await Dialer(self._deps.links).dial(assigned)) as stream:
            await send(stream, Request(move_id=assigned.id, sync_id=order.id, rewinds=digests))
            if not (await _status(stream)).is_unchanged:
                await self._send_rounds(stream)
                await _status(stream)

    async def _send_rounds(self, stream: ByteStream) -> None:
        for path in await on_disk(rounds_of, self._directory.staged):
            with await on_disk(FileIO, path) as file:
                while data := await run_whole(on_disk(file.read, _PIECE_BYTES)):
                    await stream.write(data)
        frame = bytearray()
        output = Output(frame.extend)
        output.send(CommitRounds())
        output.flush()
        await stream.write(bytes(frame))

    async def apply(self, order: RewindOrder) -> None:
        """Afterwards the standby has the data of the point, or is damaged and waits for a sync."""
        await run_whole(on_disk(self._directory.commit_staged))
        await self._copy.recover()
        if (found := await self._copy.generation()) and found.sync_id != order.id:
            # An activation must not bring back the data that the source has given up.
            await run_whole(on_disk(self._directory.invalidate))
            raise ConflictError("the staged changes of the rewind are missing")


async def _status(stream: ByteStream) -> SourceStatus:
    status = await receive(stream, SourceStatus, ANSWER_SECONDS_MAX)
    if status.error:
        raise ConflictError(f"on the source node: {status.error}")
    return status
