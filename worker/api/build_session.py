"""Secrets and ssh agents of a client, which a build asks for when a step needs them.

```
 swarmctl ── POST /build/session?id=… (upgraded) ──▶ BuildSessions      lines of JSON, one question at a time
          ◀── {"ask": "secret", "id": "token"} ──── ClientSession ◀── RUN --mount=type=secret
          ─── {"data": "base64"} ─────────────────▶
          ◀── {"ask": "ssh", "id": "default", "data": …} ◀── a unix socket ◀── RUN --mount=type=ssh
          ◀── {"ask": "output", "id": "0", "data": …} ◀── a piece of the tar archive of --output
          ── POST /build?session=… ──▶
```

They are never written to a disk by this module.
"""

import asyncio
import base64
import binascii
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, Final

from aiohttp import web

from common.engine_api.hijack import Hijacked, hijack, hijacked_response
from common.errors import ConflictError, InvalidInputError, UnavailableError
from common.images.registry_auth import Credentials
from worker.api.ssh_agents import SshAgents

SECRET_BYTES_MAX: Final = 500 * 1024
"""Docker's."""
ANSWER_BYTES_MAX: Final = 1024 * 1024
SESSIONS_MAX: Final = 64
ANSWER_SECONDS_MAX: Final = 120.0
"""A key may ask its owner for a touch."""
_ID: Final = re.compile(r"[0-9a-f]{32}")
_MESSAGE_TYPE: Final = "application/vnd.docker.raw-stream"


class ClientSession:
    """Implements ``worker.build.interfaces.ClientSecrets`` with a client that waits for questions."""

    def __init__(self, client: Hijacked) -> None:
        self._client, self._asking, self._received = client, asyncio.Lock(), bytearray()
        self._agents = SshAgents(self._ask_agent)

    async def secret(self, secret_id: str) -> bytes | None:
        """A secret; None if the client has none by this id.

        Raises:
            UnavailableError: the client is gone.
            InvalidInputError: it is too large.
        """
        found = await self._ask(ask="secret", id=secret_id)
        if found is not None and len(found) > SECRET_BYTES_MAX:
            raise InvalidInputError(f"secret {secret_id} is larger than {SECRET_BYTES_MAX} bytes")
        return found

    async def credentials(self, registry: str) -> Credentials | None:  # noqa: ARG002 - the protocol's
        """None: they come with the build's request."""
        return None

    async def ssh_agent(self, agent_id: str) -> Path | None:
        """A socket that leads to an agent of the client; None if it forwards none.

        Raises:
            UnavailableError: the client is gone.
        """
        if await self._ask(ask="agent", id=agent_id) is None:
            return None
        return await self._agents.socket(agent_id)

    async def send_output(self, number: int, pieces: AsyncIterator[bytes]) -> None:
        """Sends the tar archive for the output with this number; the client confirms each piece.

        Raises:
            UnavailableError: the client is gone, or cannot write it.
        """
        async for piece in pieces:
            text = base64.b64encode(piece).decode()
            if await self._ask(ask="output", id=str(number), data=text) is None:
                raise UnavailableError("the client cannot write the output")

    async def _ask(self, **question: str) -> bytes | None:
        async with self._asking:
            try:
                async with asyncio.timeout(ANSWER_SECONDS_MAX):
                    await self._client.write(json.dumps(question).encode() + b"\n")
                    return _data_of(await self._line())
            except TimeoutError:
                self._client.abort()  # its answer would be taken for that of the next question
                raise UnavailableError(
                    f"timed out waiting for the client to provide its {question['ask']}"
                ) from None
            except ConnectionResetError:
                raise UnavailableError("cannot get secrets: client disconnected") from None

    async def _line(self) -> bytes:
        while b"\n" not in self._received:
            piece = await self._client.read()
            if not piece:
                raise ConnectionResetError("the client disconnected")
            self._received += piece
            if len(self._received) > ANSWER_BYTES_MAX:
                raise InvalidInputError(
                    f"the client's response is larger than {ANSWER_BYTES_MAX} bytes"
                )
        line, _, rest = bytes(self._received).partition(b"\n")
        self._received = bytearray(rest)
        return line

    async def _ask_agent(self, agent_id: str, message: bytes) -> bytes | None:
        text = base64.b64encode(message).decode()
        return await self._ask(ask="ssh", id=agent_id, data=text)

    def close(self) -> None:
        """Ends it; its sockets are gone."""
        self._agents.close()
        self._client.abort()


def _data_of(line: bytes) -> bytes | None:
    try:
        answer: Any = json.loads(line)
        data = answer["data"]
        return None if data is None else base64.b64decode(data, validate=True)
    except (ValueError, KeyError, TypeError, binascii.Error, RecursionError):
        raise InvalidInputError("malformed secrets response from the client") from None


class BuildSessions:
    """The clients that wait for questions."""

    def __init__(self) -> None:
        self._open: dict[str, ClientSession] = {}

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """``POST /build/session``: keeps the connection for the build that names this id."""
        session_id = request.query.get("id", "")
        if not _ID.fullmatch(session_id):
            raise InvalidInputError("invalid session id: expected 32 hexadecimal digits")
        if session_id in self._open:
            raise ConflictError("a session with this id already exists")
        if len(self._open) >= SESSIONS_MAX:
            raise UnavailableError(f"too many builds with secrets (maximum {SESSIONS_MAX})")
        await request.read()
        client = hijack(request, content_type=_MESSAGE_TYPE)
        session = self._open[session_id] = ClientSession(client)
        try:
            await client.until_gone()
        finally:
            del self._open[session_id]
            session.close()
        return hijacked_response()

    @asynccontextmanager
    async def of(self, session_id: str) -> AsyncIterator[ClientSession]:
        """The session that a build names, closed in the end.

        Raises:
            InvalidInputError: there is none.
        """
        session = self._open.get(session_id)
        if session is None:
            raise InvalidInputError("no such session", hint="open the session first")
        with closing(session):
            yield session
