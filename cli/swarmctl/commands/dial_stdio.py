"""swarmctl system dial-stdio: connects the API to standard input and output, for clients over SSH."""

import os
import select
import sys
from collections.abc import Collection, Mapping
from contextlib import closing

from cli.swarmctl.client import current_client
from cli.swarmctl.flags.declaration import command
from common.engine_client.duplex import Duplex

READ_BYTES = 64 * 1024
WRITE_BYTES = getattr(select, "PIPE_BUF", 512)
"""A pipe that is ready to be written takes at least this much without blocking."""


@command(hidden=True)
def dial_stdio() -> None:
    """Proxy the stdio stream to the daemon connection. Should not be invoked manually."""
    with closing(current_client().dial()) as duplex:
        relay(duplex, sys.stdin.fileno(), sys.stdout.fileno())


def relay(duplex: Duplex, source: int, sink: int) -> None:
    """Copies bytes in both directions until swarmd has closed its side and everything is written.

    At most one read is buffered per direction, and a blocked direction never stops the other one.
    """
    to_daemon, to_client = b"", b""
    reads = receives = True
    while receives or to_client:
        takes = reads and not to_daemon
        sends = bool(to_daemon) or duplex.has_unsent()
        wanted = {
            source: select.POLLIN * takes,
            sink: select.POLLOUT * bool(to_client),
            duplex.fileno(): select.POLLIN * (receives and not to_client) | select.POLLOUT * sends,
        }
        ready = _ready(wanted, waits=bool(to_client) or not duplex.has_more())
        if source in ready:
            to_daemon = os.read(source, READ_BYTES)
            if not to_daemon:
                reads = False
                duplex.end_input()
        to_daemon = to_daemon[duplex.send(to_daemon) :]
        if sink in ready:
            to_client = to_client[os.write(sink, to_client[:WRITE_BYTES]) :]
        elif receives and not to_client and (received := duplex.receive()) is not None:
            to_client, receives = received, bool(received)


def _ready(wanted: Mapping[int, int], *, waits: bool) -> Collection[int]:
    poll = select.poll()
    for descriptor, events in wanted.items():
        if events:
            poll.register(descriptor, events)
    return dict(poll.poll(None if waits else 0))
