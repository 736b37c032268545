"""nftables through libnftables: each batch of commands is one transaction, and no process is started."""

import ctypes
import json
import os
import socket
import threading
from collections.abc import Mapping, Sequence
from typing import Any

from common.errors import SystemFailureError
from worker.kernel.libraries import load_library
from worker.kernel.net.netlink_socket import (
    ANSWER_SECONDS_MAX,
    NETLINK_NETFILTER,
    Message,
    NetlinkSocket,
    text,
)
from worker.kernel.nft import elements
from worker.kernel.nft.sockets import OPENING, open_socket

TABLE = "inet swarmd"
"""The one table that is ours. Networks and published ports have chains of their own in it."""
LIBRARY = "libnftables.so.1"
PACKAGE = "libnftables1"
"""Where Debian has the library."""
DESCRIPTORS_MAX = 1024
"""The library waits by select(2), which ends the process at a higher descriptor: it is opened early."""
_ERROR_CHARACTERS_MAX = 2000
_OUTPUT_JSON = 1 << 4
_GET_RULES, _RULE_TABLE, _RULE_CHAIN = (10 << 8) | 7, 1, 2
Contents = Mapping[str, int]
"""How many rules each chain, and how many elements each set or map has."""


class NetfilterError(SystemFailureError):
    """The transaction was refused; nothing of it was applied."""


class Netfilter:
    """Runs nftables commands in the network namespace in which it was created. Thread-safe."""

    def __init__(self) -> None:
        """Loads the library.

        Raises:
            SystemFailureError: the host does not have it.
        """
        self._library = _load()
        self._lock = threading.Lock()
        with OPENING:
            before = _netlink_ports()
            self._context = self._library.nft_ctx_new(0)
            opened = {fd: port for fd, port in _netlink_ports().items() if fd not in before}
        self._elements = open_socket()
        self._elements.settimeout(ANSWER_SECONDS_MAX)
        self.ports = frozenset({*opened.values(), self._elements.getsockname()[0]})
        """The netlink port ids of our own changes."""
        if not self._context:
            raise SystemFailureError("libnftables could not open its netlink socket")
        if any(fd >= DESCRIPTORS_MAX for fd in opened):
            self.close()
            raise SystemFailureError(
                f"libnftables can only use descriptors below {DESCRIPTORS_MAX}, and all are in use"
            )
        self._library.nft_ctx_buffer_output(self._context)
        self._library.nft_ctx_buffer_error(self._context)

    def run(self, commands: str) -> str:
        """Runs all commands in one transaction; returns their output.

        Raises:
            NetfilterError: with the library's own words.
        """
        return self._run(commands, flags=0)

    def listing(self, command: str) -> Sequence[Mapping[str, Any]]:
        """The output of a ``list`` command as JSON objects (``nft -j``).

        Raises:
            NetfilterError: with the library's own words; also for what does not exist.
        """
        printed = self._run(command, flags=_OUTPUT_JSON)
        found: Sequence[Mapping[str, Any]] = json.loads(printed)["nftables"]
        return found

    def change(self, gone: Sequence[elements.Element], new: Sequence[elements.Element]) -> None:
        """Deletes and adds elements of our table in one transaction, as fast in a large table as in a small one.

        Raises:
            NetfilterError: an element to delete is not there, or the kernel refused for another reason.
        """
        if len(gone) + len(new) > elements.ELEMENTS_MAX:
            self.run(elements.commands(TABLE, gone, new))
            return
        with self._lock:
            try:
                elements.change(self._elements, TABLE.partition(" ")[2], gone, new)
            except OSError as error:
                raise NetfilterError(f"nftables error: {error}") from error

    def _run(self, commands: str, *, flags: int) -> str:
        with self._lock:
            if self._context is None:
                raise NetfilterError("nftables is closed")
            self._library.nft_ctx_output_set_flags(self._context, flags)
            failed = self._library.nft_run_cmd_from_buffer(self._context, commands.encode())
            printed: bytes = self._library.nft_ctx_get_output_buffer(self._context)
            complaint: bytes = self._library.nft_ctx_get_error_buffer(self._context)
        if failed:
            reason = complaint.decode(errors="replace").strip()[:_ERROR_CHARACTERS_MAX]
            raise NetfilterError(f"nftables error: {reason}")
        return printed.decode(errors="replace")

    def contents(self) -> Contents:
        """What our table holds now; nothing when there is none."""
        if f"table {TABLE}" not in self.run("list tables").splitlines():
            return {}
        return count_contents(self.run(f"list table {TABLE}"))

    def close(self) -> None:
        """Frees the library's context."""
        with self._lock:
            self._elements.close()
            if self._context is not None:
                self._library.nft_ctx_free(self._context)
                self._context = None


def packed_rules(chain: str) -> Sequence[bytes]:
    """The rules of one of our chains with their counters, as the kernel packs them. The library would read all tables.

    Raises:
        OSError: the kernel refused.
    """
    names = text(_RULE_TABLE, TABLE.partition(" ")[2]) + text(_RULE_CHAIN, chain)
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        rules = kernel.dump(Message(_GET_RULES, elements.INET + names))
    return [
        rule[len(elements.INET) :] for rule in rules
    ]  # the header changes with each transaction


def count_contents(listing: str) -> Contents:
    """Reads how the library prints a table."""
    found: dict[str, int] = {}
    name, of_rules = "", False
    for line in listing.splitlines():
        match line.split():
            case ["chain" | "set" | "map" as kind, name, "{"]:
                found[name] = 0
                of_rules = kind == "chain"
            case [] | ["}"] | ["table" | "type" | "flags" | "size", *_]:
                pass
            case _ if of_rules:
                found[name] += 1
            case _:  # Elements: a comma follows each but the last.
                found[name] += line.count(",") + line.endswith("}")
    return found


def lacks(found: Contents, wanted: Contents) -> bool:
    """Whether a wanted rule or element is missing; additional ones do not count."""
    return any(found.get(name, -1) < count for name, count in wanted.items())


def _netlink_ports() -> Mapping[int, int]:
    """Port ids of this process's netfilter sockets by descriptor: the library keeps its own to itself."""
    found: dict[int, int] = {}
    for entry in os.listdir("/proc/self/fd"):
        try:
            copy = os.dup(int(entry))
        except OSError:  # it was closed meanwhile
            continue
        try:
            opened = socket.socket(fileno=copy)
        except OSError:  # not a socket
            os.close(copy)
            continue
        with opened:
            if opened.family == socket.AF_NETLINK and opened.proto == NETLINK_NETFILTER:
                if not opened.getsockname()[0]:  # It is bound only at its first use, else.
                    opened.bind((0, 0))
                found[int(entry)] = opened.getsockname()[0]
    return found


def _load() -> ctypes.CDLL:
    library = load_library(LIBRARY, PACKAGE)
    library.nft_ctx_new.argtypes = (ctypes.c_uint32,)
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_free.argtypes = (ctypes.c_void_p,)
    library.nft_ctx_free.restype = None
    library.nft_run_cmd_from_buffer.argtypes = (ctypes.c_void_p, ctypes.c_char_p)
    library.nft_ctx_output_set_flags.argtypes = (ctypes.c_void_p, ctypes.c_uint)
    library.nft_ctx_output_set_flags.restype = None
    for name in ("nft_ctx_buffer_output", "nft_ctx_buffer_error"):
        getattr(library, name).argtypes = (ctypes.c_void_p,)
    for name in ("nft_ctx_get_output_buffer", "nft_ctx_get_error_buffer"):
        getattr(library, name).argtypes = (ctypes.c_void_p,)
        getattr(library, name).restype = ctypes.c_char_p
    return library
