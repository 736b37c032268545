"""What HAProxy reports of a request, and the line of the access log that it becomes. Pure."""

import json
import re
from datetime import UTC, datetime
from typing import Final

SOCKET: Final = "log.sock"
DATAGRAM_BYTES_MAX: Final = 4096
_TEXTS: Final = {
    "method": "method,bytes(0,32)",
    "host": "req.fhdr(host),bytes(0,260)",
    "path": "path,bytes(0,1024)",
    "user_agent": "req.fhdr(user-agent),bytes(0,256)",
}
"""What the client has sent. It travels in hexadecimal, so that no byte can pass for a separator."""
_FORMAT: Final = " ".join(
    ["%ci %[var(txn.client)] %[var(sess.proto)] %ST %B %Ta"]
    + [f"%[var(txn.log_{name})]" for name in _TEXTS]
)
FRONTEND_LINES: Final = (
    f"log /{SOCKET} len {DATAGRAM_BYTES_MAX} format raw local0",
    f'log-format "{_FORMAT}"',
    "option dontlognull",
    "http-request set-log-level silent if { stopping }",  # the current worker logs it
    *(f"http-request set-var(txn.log_{name}) {sample},hex" for name, sample in _TEXTS.items()),
)
"""For HAProxy's configuration, before all other rules."""


def line_of(datagram: bytes, now: float) -> bytes:
    """The line for a request; empty for another message, such as one about a failed handshake."""
    try:
        peer, client, scheme, status, size, milliseconds, *rest = datagram.decode().split()
        numbers = {"status": int(status), "bytes": int(size), "duration_ms": int(milliseconds)}
        texts = {
            name: bytes.fromhex(text.strip("-")).decode(errors="backslashreplace")
            for name, text in zip(_TEXTS, rest, strict=True)
        }
    except ValueError:
        return b""
    # Session ids and passwords hide in path parameters, fragments and the user part of a host.
    texts["path"] = re.sub(r"(?s);[^/?#]*|[?#].*", "", texts["path"])
    texts["host"] = texts["host"].rpartition("@")[2]
    time = datetime.fromtimestamp(now, UTC).isoformat(timespec="milliseconds")
    entry = {
        "time": time.replace("+00:00", "Z"),
        "client": peer if client == "-" else client,
        "scheme": scheme.strip("-"),
        **texts,
        **numbers,
    }
    return json.dumps(entry, separators=(",", ":")).encode() + b"\n"
