"""A conversation with a process, over a pair of sockets."""

import os
import pty
import signal
import socket
import termios
import threading
from collections.abc import Callable, Iterator

import pytest

from cli.swarmctl.output.log_stream import StreamError
from cli.swarmctl.terminal.attach_loop import AttachOptions, End, raw_terminal, run_attach
from cli.swarmctl.terminal.terminal import SignalExitError
from common.engine_client.client import LostConnectionError
from common.engine_client.duplex import Duplex

MEGABYTE = 1024 * 1024


class FakeFar:
    def __init__(self, *, refuses: int = 0) -> None:
        self.sizes: list[tuple[int, int]] = []
        self.signals: list[str] = []
        self.refusals = refuses
        self.on_signal: Callable[[], None] = lambda: None

    def resize(self, rows: int, columns: int) -> bool:
        self.sizes.append((rows, columns))
        self.refusals -= 1
        return self.refusals < 0

    def kill(self, name: str) -> bool:
        self.signals.append(name)
        self.on_signal()
        return True


@pytest.fixture
def ends() -> Iterator[tuple[Duplex, socket.socket]]:
    """Our end of a connection, and swarmd's."""
    ours, remote = socket.socketpair()
    duplex = Duplex(ours)
    yield duplex, remote
    duplex.close()
    remote.close()


def frame(channel: int, payload: bytes) -> bytes:
    return bytes([channel, 0, 0, 0]) + len(payload).to_bytes(4, "big") + payload


def in_thread(act: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=act)
    thread.start()
    return thread


def test_output_goes_where_it_belongs(
    ends: tuple[Duplex, socket.socket], capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    duplex, remote = ends
    remote.sendall(frame(1, b"out\n") + frame(2, b"err\n") + frame(1, b"more"))
    remote.close()
    assert run_attach(duplex, AttachOptions(tty=False), FakeFar()) is End.ENDED
    assert capfdbinary.readouterr() == (b"out\nmore", b"err\n")


def test_a_terminals_output_is_as_it_comes(
    ends: tuple[Duplex, socket.socket], capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    duplex, remote = ends
    remote.sendall(b"\x01\x00\x00raw")
    remote.close()
    assert run_attach(duplex, AttachOptions(tty=True), FakeFar()) is End.ENDED
    assert capfdbinary.readouterr().out == b"\x01\x00\x00raw"


def test_more_input_than_any_buffer_holds_arrives_whole_and_its_end_is_told(
    ends: tuple[Duplex, socket.socket], capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    duplex, remote = ends
    read, write = os.pipe()
    sent = os.urandom(3 * MEGABYTE)
    got = bytearray()

    def feed() -> None:
        with os.fdopen(write, "wb") as file:
            file.write(sent)

    def echo() -> None:
        while chunk := remote.recv(MEGABYTE):
            got.extend(chunk)
        remote.sendall(frame(1, b"%d" % len(got)))
        remote.close()

    threads = [in_thread(feed), in_thread(echo)]
    assert run_attach(duplex, AttachOptions(tty=False, stdin=read), FakeFar()) is End.ENDED
    for thread in threads:
        thread.join()
    os.close(read)
    assert bytes(got) == sent
    assert capfdbinary.readouterr().out == b"%d" % len(sent)


def test_it_ends_with_the_process_though_there_is_more_to_type(
    ends: tuple[Duplex, socket.socket],
) -> None:
    duplex, remote = ends
    read, write = os.pipe()
    remote.close()
    assert run_attach(duplex, AttachOptions(tty=False, stdin=read), FakeFar()) is End.ENDED
    os.close(read)
    os.close(write)


def test_a_process_that_reads_no_more_may_still_write(
    ends: tuple[Duplex, socket.socket], capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    duplex, remote = ends
    read, write = os.pipe()
    os.write(write, b"unheard")
    os.close(write)
    remote.shutdown(socket.SHUT_RD)
    remote.sendall(frame(1, b"said"))
    remote.close()
    assert run_attach(duplex, AttachOptions(tty=False, stdin=read), FakeFar()) is End.ENDED
    os.close(read)
    assert capfdbinary.readouterr().out == b"said"


def test_a_stream_that_is_cut_off_says_so(ends: tuple[Duplex, socket.socket]) -> None:
    duplex, remote = ends
    remote.sendall(frame(1, b"whole")[:10])
    remote.close()
    with pytest.raises(StreamError, match="in the middle"):
        run_attach(duplex, AttachOptions(tty=False), FakeFar())


def test_a_connection_that_breaks_is_no_end() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        ours = socket.create_connection(server.getsockname())
        remote, _ = server.accept()
    linger = b"\x01\0\0\0\0\0\0\0"
    remote.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    remote.close()  # a reset
    duplex = Duplex(ours)
    with pytest.raises(LostConnectionError, match="lost the connection"):
        run_attach(duplex, AttachOptions(tty=True), FakeFar())
    duplex.close()


def test_the_keys_detach_on_a_terminal_only(ends: tuple[Duplex, socket.socket]) -> None:
    duplex, remote = ends
    window, program = pty.openpty()
    attach_options = AttachOptions(tty=True, stdin=program, keys=b"\x10\x11")
    with raw_terminal(attach_options):
        os.write(window, b"ls\x10\x11")
        assert run_attach(duplex, attach_options, FakeFar()) is End.DETACHED
    assert remote.recv(10) == b"ls"
    os.close(window)
    os.close(program)


def test_piped_input_may_hold_the_keys(ends: tuple[Duplex, socket.socket]) -> None:
    duplex, remote = ends
    read, write = os.pipe()
    os.write(write, b"ls\x10\x11")
    os.close(write)

    def answer() -> None:
        while remote.recv(10):
            pass
        remote.close()

    thread = in_thread(answer)
    attach_options = AttachOptions(tty=False, stdin=read, keys=b"\x10\x11")
    assert run_attach(duplex, attach_options, FakeFar()) is End.ENDED
    thread.join()
    os.close(read)


def test_signals_are_sent_on_but_the_third_interrupt_ends_us(
    ends: tuple[Duplex, socket.socket],
) -> None:
    duplex, _ = ends
    remote = FakeFar()

    def again() -> None:
        os.kill(os.getpid(), signal.SIGINT)

    remote.on_signal = again
    before = signal.getsignal(signal.SIGINT)
    started = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
    started.start()
    with pytest.raises(SignalExitError) as raised:
        run_attach(duplex, AttachOptions(tty=False, sig_proxy=True), remote)
    assert (remote.signals, raised.value.exit_code) == (["USR1", "INT", "INT"], 130)
    assert signal.getsignal(signal.SIGINT) is before


def test_a_signal_ends_us_on_a_terminal_that_is_in_order_again(
    ends: tuple[Duplex, socket.socket],
) -> None:
    duplex, _ = ends
    window, program = pty.openpty()
    before = termios.tcgetattr(program)
    attach_options = AttachOptions(tty=True, stdin=program)
    timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGTERM))
    timer.start()
    with pytest.raises(SignalExitError) as raised, raw_terminal(attach_options):
        run_attach(duplex, attach_options, FakeFar())
    assert raised.value.exit_code == 143
    assert termios.tcgetattr(program) == before
    os.close(window)
    os.close(program)


def test_its_size_is_told_again_until_it_is_taken(
    ends: tuple[Duplex, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.swarmctl.terminal.attach_loop._size", lambda: (24, 80))
    monkeypatch.setattr("cli.swarmctl.terminal.attach_loop.RESIZE_PAUSE_SECONDS", 0.001)
    duplex, remote = ends
    process = FakeFar(refuses=2)
    taken = threading.Timer(0.2, remote.close)
    taken.start()
    run_attach(duplex, AttachOptions(tty=True), process)
    assert process.sizes == [(24, 80)] * 3
