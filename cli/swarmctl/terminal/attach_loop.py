"""The event loop of attach and exec: copies bytes between the user's standard streams and a process in a container."""

import os
import selectors
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from enum import Enum
from types import FrameType
from typing import NamedTuple, Protocol

from cli.swarmctl.output.log_stream import Demultiplexer
from cli.swarmctl.terminal import terminal
from cli.swarmctl.terminal.terminal import FORWARDED, TERMINATING, SignalExitError, SignalPipe
from common.engine_api.detach_keys import DetachKeys
from common.engine_client.client import ApiError, CannotConnectError, Client, LostConnectionError
from common.engine_client.duplex import Duplex

READ_BYTES = 64 * 1024
"""Input bytes buffered while swarmd accepts none."""
RESIZE_ATTEMPTS, RESIZE_PAUSE_SECONDS = 10, 0.05
"""Resizing is retried: the process may not have its terminal yet."""
REQUEST_SECONDS_MAX = 5.0
"""Timeout of a resize or kill request, which blocks the loop."""
FORCED_EXIT_INTERRUPTS = 3
"""This many forwarded interrupts also end swarmctl."""
_STDERR = 2


class End(Enum):
    """Why the loop has ended."""

    ENDED = "the stream was closed: the process has exited"
    DETACHED = "the user typed the detach keys"


class AttachOptions(NamedTuple):
    """How to attach to the process."""

    tty: bool
    """Whether it has a terminal: its output is one stream then, and the user's terminal is in raw mode."""
    stdin: int | None = None
    """The descriptor of its input; None: stdin is not attached."""
    keys: bytes = b""
    """The detach keys, on a terminal."""
    sig_proxy: bool = False
    """Whether signals are forwarded to it."""

    @property
    def is_raw(self) -> bool:
        """Whether the user's terminal is put in raw mode."""
        return self.tty and self.stdin is not None and os.isatty(self.stdin)


class Remote(Protocol):
    """Requests about the process beside its stream; each returns whether it succeeded."""

    def resize(self, rows: int, columns: int) -> bool:
        """Sets the size of its terminal."""
        ...

    def kill(self, name: str) -> bool:
        """Sends a signal, such as ``INT``."""
        ...


class RemoteProcess:
    """A container or an exec by its API path."""

    def __init__(self, client: Client, path: str) -> None:
        self._client, self._path = client.with_timeout(REQUEST_SECONDS_MAX), path

    def resize(self, rows: int, columns: int) -> bool:
        """Sets the size of its terminal."""
        return self._asked("resize", h=str(rows), w=str(columns))

    def kill(self, name: str) -> bool:
        """Sends a signal; not available for an exec."""
        return self._asked("kill", signal=name)

    def _asked(self, what: str, **query: str) -> bool:
        try:
            self._client.post(f"{self._path}/{what}", **query)
        except (ApiError, CannotConnectError):
            return False  # the process or swarmd has exited: the stream tells which
        return True


@contextmanager
def raw_terminal(attach_options: AttachOptions) -> Iterator[None]:
    """Puts the terminal in raw mode if needed, and restores it however the context ends.

    Raises:
        SignalExitError: a termination signal was received.
    """
    if not attach_options.is_raw or attach_options.stdin is None:
        yield
        return
    before = {number: signal.signal(number, _end) for number in TERMINATING}
    try:
        with terminal.raw(attach_options.stdin):
            yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _end(number: int, _frame: FrameType | None) -> None:
    raise SignalExitError(number)


def run_attach(duplex: Duplex, attach_options: AttachOptions, remote: Remote) -> End:
    """Copies bytes in both directions until the stream ends or the user detaches.

    Raises:
        LostConnectionError: the connection broke.
        StreamError: the output is not in Docker's stream format.
        SignalExitError: the user interrupted repeatedly.
    """
    wanted = FORWARDED if attach_options.sig_proxy and not attach_options.tty else frozenset()
    if attach_options.tty and _size() is not None:
        wanted |= {signal.SIGWINCH}
    with SignalPipe(wanted) if wanted else nullcontext() as signals:
        return _AttachLoop(duplex, attach_options, remote, signals).run()


def _size() -> tuple[int, int] | None:
    try:
        return terminal.size(sys.stdout.fileno())
    except (OSError, ValueError):
        return None  # standard output is not a file


class _AttachLoop:
    def __init__(
        self,
        duplex: Duplex,
        attach_options: AttachOptions,
        remote: Remote,
        signals: SignalPipe | None,
    ) -> None:
        self._duplex, self._options, self._remote, self._signals = (
            duplex,
            attach_options,
            remote,
            signals,
        )
        self._keys = (
            DetachKeys(attach_options.keys)
            if attach_options.is_raw and attach_options.keys
            else None
        )
        self._frames = None if attach_options.tty else Demultiplexer()
        # epoll takes no regular files, and poll on macOS no terminals.
        self._selector = (
            selectors.PollSelector() if sys.platform == "linux" else selectors.SelectSelector()
        )
        self._pending = b""
        self._input_ended = attach_options.stdin is None
        self._input_closed = False
        self._interrupts = 0
        self._resizes_left = RESIZE_ATTEMPTS if attach_options.tty else 0
        self._end: End | None = None

    def run(self) -> End:
        """Runs until the stream ends or the user detaches."""
        with self._selector:
            self._watch(self._duplex, self._receive)
            if self._signals is not None:
                self._watch(self._signals, self._take_signals)
            if self._options.stdin is not None:
                self._watch(self._options.stdin, self._read_input)
            while self._end is None:
                self._send_size()
                for key, _ in self._selector.select(self._select_timeout()):
                    key.data()
                if self._duplex.has_more():
                    self._receive()
        return self._end

    def _watch(self, what: "int | Duplex | SignalPipe", act: Callable[[], None]) -> None:
        self._selector.register(what, selectors.EVENT_READ, act)

    def _select_timeout(self) -> float | None:
        return RESIZE_PAUSE_SECONDS if self._resizes_left else None

    # ------------------------------------------------------------------------------------- output

    def _receive(self) -> None:
        if self._pending or self._duplex.has_unsent():
            self._send()
        try:
            data = self._duplex.receive()
        except OSError as error:
            raise LostConnectionError(f"lost the connection to swarmd: {error}") from error
        if data is None or self._end is not None:
            return
        if data:
            self._show(data)
            return
        if self._frames is not None:
            self._frames.end()
        self._end = End.ENDED

    def _show(self, data: bytes) -> None:
        if self._frames is None:
            _write(data, to_stderr=False)
            return
        for stream, payload in self._frames.feed(data):
            _write(payload, to_stderr=stream == _STDERR)

    # -------------------------------------------------------------------------------------- input

    def _read_input(self) -> None:
        stdin = self._options.stdin
        if stdin is None:
            return
        try:
            typed = os.read(stdin, READ_BYTES)
        except OSError:  # the terminal was closed
            typed = b""
        self._pending, detached = self._keys.take(typed) if self._keys else (typed, False)
        if not typed and self._keys:
            self._pending = self._keys.rest()
        self._selector.unregister(stdin)  # until the input is sent
        self._input_ended = not typed
        self._send()
        if detached:
            self._end = End.DETACHED

    def _send(self) -> None:
        try:
            self._pending = self._pending[self._duplex.send(self._pending) :]
        except OSError:  # the process has closed its input; its output may follow
            self._pending, self._input_ended = b"", True
        if not self._pending:
            self._resume_input()
        watched = selectors.EVENT_READ
        if self._pending or self._duplex.has_unsent():
            watched |= selectors.EVENT_WRITE
        self._selector.modify(self._duplex, watched, self._receive)

    def _resume_input(self) -> None:
        stdin = self._options.stdin
        if self._input_ended:
            if not self._input_closed:
                self._input_closed = True
                self._duplex.end_input()
        elif stdin is not None and stdin not in self._selector.get_map():
            self._watch(stdin, self._read_input)

    # ----------------------------------------------------------------------------- size and signals

    def _take_signals(self) -> None:
        for number in self._signals.taken() if self._signals is not None else ():
            if number == signal.SIGWINCH:
                self._resizes_left = RESIZE_ATTEMPTS
                continue
            self._interrupts += number in (signal.SIGINT, signal.SIGTERM)
            if self._interrupts >= FORCED_EXIT_INTERRUPTS:
                raise SignalExitError(number)
            self._remote.kill(number.name.removeprefix("SIG"))

    def _send_size(self) -> None:
        if not self._resizes_left:
            return
        size = _size()
        if size is None or self._remote.resize(*size):
            self._resizes_left = 0
        else:
            self._resizes_left -= 1


def _write(data: bytes, *, to_stderr: bool) -> None:
    file = sys.stderr if to_stderr else sys.stdout
    file.buffer.write(data)
    file.flush()
