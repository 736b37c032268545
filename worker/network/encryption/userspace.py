"""A WireGuard device of wireguard-go, for kernels without WireGuard, configured by its UAPI text protocol."""

import asyncio
import contextlib
import errno
import os
import select
import shutil
import signal
import socket
import struct
from contextlib import closing
from pathlib import Path
from typing import Final

from common.errors import SystemFailureError
from common.system.clock import Clock
from common.system.pidfd import pidfd_open, pidfd_send_signal
from worker.kernel.net import links
from worker.kernel.net.netlink_socket import Message, NetlinkSocket, u32
from worker.kernel.net.wireguard import PROGRAM, Endpoint, PeerState, WireguardDevice
from worker.network.encryption.keys import public_of
from worker.network.encryption.peers import Change

SOCKETS: Final = Path("/var/run/wireguard")
"""Fixed in the program; not by namespace, so that names are unique on the machine."""
START_SECONDS_MAX: Final = 10.0
ANSWER_SECONDS_MAX: Final = 10.0
ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
"""A peer takes some 300 bytes, and there are at most 32,766."""
LOG_BYTES_MAX: Final = 65_536
"""The log of the program is truncated at this size."""
_LOOK_SECONDS: Final = 0.02
_CREDENTIALS: Final = struct.Struct("=iII")
"""struct ucred: process, user, group."""


class UserspaceDevice:
    """Implements ``Device``. The program outlives swarmd, and is found again by its socket."""

    def __init__(self, name: str, port: int, log: Path, clock: Clock) -> None:
        """Nothing is done yet.

        Args:
            name: of the link, unique on the machine.
            port: of UDP, which it is going to listen at.
            log: where the program writes of errors.
            clock: used for all pauses.
        """
        self._name, self._port, self._log, self._clock = name, port, log, clock
        self._process = -1
        """The pidfd of the program."""
        self._id = 0

    @property
    def name(self) -> str:
        """Of its link."""
        return self._name

    async def open(self, namespace: int) -> None:
        """Starts the program unless it runs, and moves its link.

        Raises:
            OSError: the kernel refused.
            SystemFailureError: there is no such program, or it does not come up.
        """
        if not self.is_alive():
            self._release()
            if not self._adopt():
                await self._start()
        with NetlinkSocket() as host:
            if links.exists(host, self._name):
                index = links.index_of(host, self._name)
                body = links.IFINFO.pack(0, 0, index, 0, 0) + u32(links.IFLA_NET_NS_FD, namespace)
                host.run([Message(links.RTM_NEWLINK, body)])

    async def look(self) -> WireguardDevice:
        """Reads the state of the device.

        Raises:
            OSError: it does not answer, or not sensibly.
        """
        return await self._ask(UAPI_GET)

    async def configure(self, change: Change) -> None:
        """Sets it.

        Raises:
            OSError: it refused.
        """
        await self._ask(encode_uapi(change))

    def is_alive(self) -> bool:
        """Whether the program runs."""
        if self._process < 0:
            return False
        watch = select.poll()
        watch.register(self._process, select.POLLIN)
        if watch.poll(0):
            self._release()
            return False
        self._trim_log()
        return True

    async def close(self) -> None:
        """Ends the program, and with it the link."""
        if self.is_alive() or self._adopt():
            with contextlib.suppress(ProcessLookupError):
                pidfd_send_signal(self._process, signal.SIGTERM)
            end = self._clock.monotonic() + START_SECONDS_MAX
            while self.is_alive():
                if self._clock.monotonic() > end:
                    pidfd_send_signal(self._process, signal.SIGKILL)
                await self._clock.sleep(_LOOK_SECONDS)
        self._socket.unlink(missing_ok=True)
        self._log.unlink(missing_ok=True)

    @property
    def _socket(self) -> Path:
        return SOCKETS / f"{self._name}.sock"

    def _adopt(self) -> bool:
        """Finds the program of an earlier swarmd by its socket."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(ANSWER_SECONDS_MAX)
            try:
                probe.connect(str(self._socket))
            except OSError as error:
                if error.errno in (errno.ENOENT, errno.ECONNREFUSED):
                    return False
                raise
            raw = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        self._id = _CREDENTIALS.unpack(raw)[0]
        try:
            self._process = pidfd_open(self._id)
        except ProcessLookupError:
            return False
        return True

    async def _start(self) -> None:
        program = shutil.which(PROGRAM)
        if program is None:
            raise SystemFailureError(
                "encrypted networks require WireGuard, which is neither in the kernel nor installed on this host",
                hint=f"install the package {PROGRAM}, or a kernel with WireGuard",
            )
        self._see_that_port_is_free()
        self._socket.unlink(missing_ok=True)
        self._log.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        log = os.open(self._log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        null = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
        try:
            # In the host's namespace: its UDP socket stays there when the link is moved.
            self._id = _spawn_detached(
                [program, "-f", self._name],
                {"PATH": os.defpath, "LOG_LEVEL": "error", "WG_PROCESS_FOREGROUND": "1"},
                (null, log, log),
            )
        finally:
            os.close(log)
            os.close(null)
        self._process = pidfd_open(self._id)
        await self._wait_until_up()

    def _see_that_port_is_free(self) -> None:
        """The program would only log that the port is in use, and run without it."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            try:
                probe.bind(("", self._port))
            except OSError as error:
                text = f"encrypted networks need UDP port {self._port}: {error.strerror}"
                raise SystemFailureError(text) from error

    async def _wait_until_up(self) -> None:
        end = self._clock.monotonic() + START_SECONDS_MAX
        while not await asyncio.to_thread(self._listens):
            if not self.is_alive():
                raise SystemFailureError(f"{PROGRAM} exited: {self._last_words()}")
            if self._clock.monotonic() > end:
                await self.close()
                raise SystemFailureError(f"{PROGRAM} did not start")
            await self._clock.sleep(_LOOK_SECONDS)

    def _listens(self) -> bool:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            try:
                probe.connect(str(self._socket))
            except OSError:
                return False
            return True

    async def _ask(self, question: bytes) -> WireguardDevice:
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                reader, writer = await asyncio.open_unix_connection(str(self._socket))
                with closing(writer):
                    writer.write(question)
                    answer = bytearray()
                    while not answer.endswith(UAPI_END):
                        chunk = await reader.read(65_536)
                        if not chunk or len(answer) > ANSWER_BYTES_MAX:
                            raise OSError(errno.EPROTO, f"{PROGRAM} is not responding")
                        answer += chunk
        except TimeoutError:
            raise OSError(errno.ETIMEDOUT, f"{PROGRAM} is not responding") from None
        try:
            return decode_uapi(bytes(answer))
        except ValueError as error:
            raise OSError(errno.EPROTO, f"invalid response from {PROGRAM}: {error}") from error

    def _trim_log(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            if self._log.stat().st_size > LOG_BYTES_MAX:
                os.truncate(self._log, 0)

    def _last_words(self) -> str:
        try:
            return self._log.read_text(errors="replace")[-400:].strip() or "no output"
        except FileNotFoundError:
            return "no output"

    def _release(self) -> None:
        """Closes the descriptors, and waits for the process if it is our child."""
        if self._process >= 0:
            os.close(self._process)
            self._process = -1
        if self._id:
            with contextlib.suppress(ChildProcessError):  # It was started by an earlier swarmd.
                os.waitpid(self._id, os.WNOHANG)
            self._id = 0

    def forget(self) -> None:
        """Closes open descriptors; the program goes on."""
        if self._process >= 0:
            os.close(self._process)
            self._process = -1


UAPI_GET: Final = b"get=1\n\n"
UAPI_END: Final = b"\n\n"


def encode_uapi(change: Change) -> bytes:
    """What sets a device."""
    lines = ["set=1"]
    if change.private_key:
        lines.append(f"private_key={change.private_key.hex()}")
    if change.port:
        lines.append(f"listen_port={change.port}")
    for peer in change.upserts:
        lines += [
            f"public_key={peer.key.hex()}",
            *([f"endpoint={peer.endpoint}"] if peer.endpoint else []),
            f"persistent_keepalive_interval={peer.keepalive_seconds}",
            "replace_allowed_ips=true",
            *(f"allowed_ip={network}" for network in peer.allowed),
        ]
    for key in change.removals:
        lines += [f"public_key={key.hex()}", "remove=true"]
    return "\n".join(lines).encode() + UAPI_END


def decode_uapi(answer: bytes) -> WireguardDevice:
    """Decodes the reply to a ``get`` request (www.wireguard.com/xplatform).

    Raises:
        OSError: it reports an error.
        ValueError: the reply is invalid.
    """
    public_key, port = b"", 0
    peers: dict[bytes, PeerState] = {}
    peer = PeerState()
    for line in answer.decode("ascii").split("\n"):
        name, _, value = line.partition("=")
        match name:
            case "private_key":
                public_key = public_of(bytes.fromhex(value))
            case "listen_port":
                port = int(value)
            case "public_key":
                peer = peers.setdefault(bytes.fromhex(value), PeerState())
            case "allowed_ip":
                peer.allowed.add(value)
            case "endpoint":
                host, _, number = value.rpartition(":")
                peer.endpoint = Endpoint(host.strip("[]"), int(number))
            case "rx_bytes":
                peer.received_bytes = int(value)
            case "errno" if code := abs(int(value)):
                raise OSError(code, f"WireGuard error: {_meaning(code)}")
            case _:
                pass
    return WireguardDevice(public_key=public_key, port=port, peers=peers)


def _meaning(code: int) -> str:
    if code == errno.EADDRINUSE:
        return "its UDP port is in use"
    return os.strerror(code)


def _spawn_detached(command: list[str], env: dict[str, str], stdio: tuple[int, int, int]) -> int:
    """Starts a program that signals to swarmd's process group do not reach; returns its pid."""
    actions = [(os.POSIX_SPAWN_DUP2, source, target) for target, source in enumerate(stdio)]
    try:
        return os.posix_spawn(command[0], command, env, file_actions=actions, setsid=True)
    except NotImplementedError:  # Python was built with an old C library
        return os.posix_spawn(command[0], command, env, file_actions=actions, setpgroup=0)
