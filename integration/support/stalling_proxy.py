"""A way to a server that holds everything back once so many bytes have come from there: a transfer stays half done.

    python -m integration.support.stalling_proxy PORT SERVER_PORT BYTES

It listens on loopback, says "listening", and "holding" when it does.
"""

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import Iterator, Sequence

from cli.lab.programs import REPOSITORY

LOOPBACK = "127.0.0.1"
READ_BYTES = 64 * 1024


class _Proxy:
    def __init__(self, server_port: int, allowance: int) -> None:
        self._server_port, self._left = server_port, allowance

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """One connection, until either end closes it."""
        from_server, to_server = await asyncio.open_connection(LOOPBACK, self._server_port)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._pass(reader, to_server, counted=False))
                group.create_task(self._pass(from_server, writer, counted=True))
        except* ConnectionError:
            pass
        finally:
            to_server.close()
            writer.close()

    async def _pass(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, counted: bool
    ) -> None:
        while data := await reader.read(READ_BYTES):
            if counted:
                self._left -= len(data)
                if self._left < 0:
                    print("holding", flush=True)
                    await asyncio.Event().wait()
            writer.write(data)
            await writer.drain()
        writer.write_eof()


async def _run(port: int, server_port: int, allowance: int) -> None:
    proxy = _Proxy(server_port, allowance)
    async with await asyncio.start_server(proxy.serve, LOOPBACK, port) as server:
        print("listening", flush=True)
        await server.serve_forever()


@contextlib.contextmanager
def stalling_proxy(
    enter: Sequence[str], port: int, server_port: int, *, allowance: int
) -> Iterator[subprocess.Popen[str]]:
    """Such a proxy in the network where the command ``enter`` leads, for as long as the context lasts."""
    words = [port, server_port, allowance]
    process = subprocess.Popen(
        [*enter, sys.executable, "-m", "integration.support.stalling_proxy", *map(str, words)],
        stdout=subprocess.PIPE, text=True, cwd=REPOSITORY,
    )  # fmt: skip
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "listening\n"
        yield process
    finally:
        process.kill()
        process.communicate()


if __name__ == "__main__":
    asyncio.run(_run(*map(int, sys.argv[1:])))
