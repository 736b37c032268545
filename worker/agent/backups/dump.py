"""Runs a service's dump command in its container."""

import asyncio
import os
import signal
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final

from common.errors import ConflictError, NotFoundError, SystemFailureError
from common.model.backup import PartDump
from worker.containers.engine import LocalEngine
from worker.containers.execs import ExecConfig
from worker.containers.health import SHELL
from worker.containers.record import Container, ContainerState
from worker.containers.secret_masking import read_mask
from worker.runtime.bundle import FurtherProcess

SILENCE_SECONDS_MAX: Final = 1800
DUMP_SECONDS_MAX: Final = 6 * 3600
"""The other volumes of the node wait meanwhile."""
ERROR_BYTES_MAX: Final = 400
"""The end of the command's error output that is reported."""
_STDOUT: Final = 1


async def dump_output(dump: PartDump, engine: LocalEngine) -> AsyncGenerator[bytes, None]:
    """Yields the command's standard output, and raises an error unless it succeeds. Closing it kills the command."""
    container, execs = _container(dump, engine), engine.execs
    mask = await read_mask(container)
    process = FurtherProcess(argv=(*SHELL, dump.command))
    config = ExecConfig(process=process, attach_stdout=True, attach_stderr=True)
    exec_id = execs.create(container.id, config).id
    streams = await execs.start(exec_id, detach=False)
    errors, has_output, code, problem = b"", False, None, ""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + DUMP_SECONDS_MAX
    try:
        while streams is not None:
            if loop.time() >= deadline:
                problem = f"did not finish within {DUMP_SECONDS_MAX / 3600:g} hours"
                break
            async with asyncio.timeout(SILENCE_SECONDS_MAX):
                piece = await streams.read()
                if piece is None:
                    code = (await execs.wait(exec_id)).exit_code
                    break
            if piece[0] == _STDOUT:
                has_output = True
                yield piece[1]
            else:
                errors = (errors + piece[1])[-ERROR_BYTES_MAX - mask.margin_bytes :]
    except TimeoutError:
        problem = f"was silent for {SILENCE_SECONDS_MAX} s"
    finally:
        if streams is not None:
            streams.close()
        with suppress(NotFoundError, ProcessLookupError):
            if pid := execs.find(exec_id).pid:
                os.kill(pid, signal.SIGKILL)
    if code != 0 or not has_output:
        problem = problem or (f"exited with status {code}" if code else "printed nothing")
        errors = mask.apply(errors, -ERROR_BYTES_MAX)
        words = "".join(c if c.isprintable() else " " for c in errors.decode(errors="replace"))
        detail = f": {' '.join(words.split())}" if words.strip() else ""
        raise SystemFailureError(f"the dump command in {container.config.name} {problem}{detail}")


def _container(dump: PartDump, engine: LocalEngine) -> Container:
    for found in engine.all():
        if found.config.task_id == dump.task_id and found.state is ContainerState.RUNNING:
            return found
    task = "its task" if dump.is_alone else f"its task with {dump.volume}"
    raise ConflictError(f"the dump command cannot run: {task} has ended")
