"""Reads the state and the images of a backup from its repository."""

import asyncio
import io
from collections.abc import AsyncIterator
from typing import Final

from common.aio.gather import gather_all
from common.errors import InvalidInputError, TooLargeError
from common.model.backup import ImageBackup
from common.restic.errors import Failure, ResticError
from common.restic.manifest import IMAGE_FILE, STATE_FILE
from manager.api.interfaces import LocalEngine
from manager.api.snapshots import SAVED_BYTES_MAX, read_saved
from manager.data.backups.interfaces import Repository
from manager.store.state import State

CHUNKS_BUFFERED_MAX: Final = 16
_PERMANENT: Final = (Failure.DAMAGED, Failure.NO_SNAPSHOT)


async def read_state(repository: Repository, snapshot_id: str) -> State:
    """Reads the state of a backup into memory: it has every secret of the swarm."""
    file = io.BytesIO()

    async def write(data: bytes) -> None:
        if file.tell() + file.write(data) > SAVED_BYTES_MAX:
            raise TooLargeError(f"the saved cluster is too large: over {SAVED_BYTES_MAX} bytes")

    await repository.dump(snapshot_id, STATE_FILE, write)
    return await asyncio.to_thread(read_saved, file)


async def load_image(
    repository: Repository, image: ImageBackup, engine: LocalEngine, *, sets_tags: bool = True
) -> str:
    """Returns why the backup's copy is unusable: one image must not prevent the restore of all else."""
    queue: asyncio.Queue[bytes] = asyncio.Queue(CHUNKS_BUFFERED_MAX)

    async def download() -> None:
        await repository.dump(image.snapshot_id, IMAGE_FILE, queue.put)
        await queue.put(b"")

    async def chunks() -> AsyncIterator[bytes]:
        while chunk := await queue.get():
            yield chunk

    try:
        await gather_all([download(), engine.load_images(chunks(), sets_tags=sets_tags)])
    except InvalidInputError as error:
        return str(error)
    except ResticError as error:
        if error.failure not in _PERMANENT:
            raise
        return str(error)
    return ""
