"""A client of HAProxy's runtime API, on the socket of one worker."""

import asyncio
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from common.errors import SystemFailureError
from common.system.descriptors import closing_fd

LINE_BYTES_MAX: Final = 8000
"""Commands are joined up to this length; they must fit into ``config.BUFFER_BYTES``."""
ANSWER_SECONDS: Final = 10.0
ANSWER_BYTES_MAX: Final = 64 * 1024 * 1024
IDLE_SECONDS_MAX: Final = 120
"""Of a ``Conversation``. It covers the start of the next worker."""
AWAIT_THREADS: Final = "show sess 0x1"
"""Returns once no thread is in the middle of a request's rules. HAProxy has no command for just that, but it stops
its threads to look for a session, here one that cannot exist."""
_ERROR: Final = re.compile(r"^\[[0-3]\]: (.*)", re.MULTILINE)
_PROMPT: Final = b"\n> "
_QUOTED_MAX: Final = 300


class RefusedError(SystemFailureError):
    """HAProxy has answered with an error."""


class RuntimeApi:
    """Each method raises ``OSError`` if the worker does not answer, and ``RefusedError`` if it refuses."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket

    async def ask(self, line: str, payload: bytes = b"") -> str:
        """The answer to one line of commands. A payload must not have a blank line, which would end it."""
        request = f"set severity-output number; {line}".encode()
        request += b" <<\n" + payload.strip() + b"\n\n" if payload else b"\n"
        async with asyncio.timeout(ANSWER_SECONDS):
            with socket_address(self._socket) as address:
                reader, writer = await asyncio.open_unix_connection(address)
            try:
                writer.write(request)
                answer = (await reader.read()).decode(errors="replace")
            finally:
                writer.close()
        if not answer:
            raise ConnectionResetError("HAProxy closed its socket without an answer")
        return _checked(answer)

    async def converse(self) -> "Conversation":
        """A connection that outlasts the worker's replacement. The caller closes it."""
        with socket_address(self._socket) as address:
            async with asyncio.timeout(ANSWER_SECONDS):
                streams = await asyncio.open_unix_connection(address, limit=ANSWER_BYTES_MAX)
        conversation = Conversation(*streams)
        try:
            await conversation.run(
                ["prompt", "set severity-output number", f"set timeout cli {IDLE_SECONDS_MAX}"]
            )
        except BaseException:
            conversation.close()
            raise
        return conversation

    async def run(self, commands: Iterable[str]) -> str:
        """Runs commands in their order, and returns their output."""
        return "".join([await self.ask(line) for line in _joined(commands)])

    async def confirm(self, line: str, payload: bytes = b"") -> None:
        """Runs a command about certificates, which reports a failure as ordinary output."""
        answer = await self.ask(line, payload)
        if "Success!" not in answer:
            raise RefusedError(
                f"HAProxy refused a command: {' '.join(answer.split())[:_QUOTED_MAX]}"
            )

    async def connections(self, backends: Iterable[str]) -> dict[str, tuple[int, int]]:
        """The connections in use and the idle ones of each server of these backends."""
        return connections_in(await self.run(f"show servers conn {name}" for name in backends))


class Conversation:
    """A connection in interactive mode. A replaced worker accepts no new one, and does not exit while it has one."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def run(self, commands: Iterable[str]) -> str:
        """As ``RuntimeApi.run``. After an interruption it is closed, because an answer would be left over."""
        if self._writer.is_closing():
            raise ConnectionResetError("the connection to HAProxy is closed")
        answers = []
        try:
            for line in commands:  # releases differ in the prompts that follow joined commands
                self._writer.write(f"{line}\n".encode())
                async with asyncio.timeout(ANSWER_SECONDS):
                    answers.append((await self._reader.readuntil(_PROMPT))[: 1 - len(_PROMPT)])
        except (asyncio.IncompleteReadError, asyncio.LimitOverrunError) as error:
            self.close()
            raise ConnectionResetError("HAProxy has not completed its answer") from error
        except BaseException:
            self.close()
            raise
        return _checked(b"".join(answers).decode(errors="replace"))

    def close(self) -> None:
        """Lets the worker go."""
        self._writer.close()


def _checked(answer: str) -> str:
    if error := _ERROR.search(answer):
        raise RefusedError(f"HAProxy refused a command: {error[1][:_QUOTED_MAX]}")
    return answer


def connections_in(answer: str) -> dict[str, tuple[int, int]]:
    """Parses ``show servers conn``, to which HAProxy 3.3 has added columns; raises ``SystemFailureError``. Pure."""
    names: list[str] = []
    found = {}
    for words in filter(None, map(str.split, answer.splitlines())):
        if words[0] == "#":
            names = words[1:]
            continue
        row = dict(zip(names, words, strict=False))  # the last column has a value for each thread
        try:
            found[words[0]] = int(row["used_cur"]), int(row["idle_cur"])
        except (KeyError, ValueError):
            raise SystemFailureError(
                f"unexpected connection counts from HAProxy: {answer[:_QUOTED_MAX]!r}"
            ) from None
    return found


@contextmanager
def socket_address(path: Path) -> Iterator[str]:
    """A short name of a Unix socket, whose path may be too long for an address."""
    with closing_fd(os.open(path.parent, os.O_PATH | os.O_CLOEXEC)) as directory:
        yield f"/proc/self/fd/{directory}/{path.name}"


def _joined(commands: Iterable[str]) -> Iterator[str]:
    """HAProxy runs the rest of a line after an error. So a wait, which separates dependent steps, begins a line."""
    line = ""
    for command in commands:
        if line and (command == AWAIT_THREADS or len(line) + len(command) > LINE_BYTES_MAX):
            yield line
            line = ""
        line += f"; {command}" if line else command
    if line:
        yield line
