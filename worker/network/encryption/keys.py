"""Pure: key rotation. Each node has two WireGuard keys, one for each of two devices.

Time is divided into periods, the same for all nodes. The nodes send through the first device in one period and through
the second in the next, and accept packets on both. The idle device gets a new key in the middle of a period, so that
all nodes have it long before it is used.
"""

import base64
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

SLOTS: Final = 2
KEY_BYTES: Final = 32
PERIOD_SECONDS: Final = 86_400.0
"""How long a device is in use; a key is replaced after two of these."""
_STEP_SECONDS_MAX: Final = 120.0
"""Handshakes are this far apart, so they stay in order across a shorter step back."""
_QUARTERS: Final = (0.25, 0.75)
"""The part of a period in which the idle device's key is replaced: clocks may differ by six hours."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotKey:
    """The key of one device."""

    installed: bytes
    """Private: what the device has."""
    announced: bytes
    """The private key whose public key was sent to the managers. It is installed once they have it."""
    made_at: float
    """When ``announced`` was made, in seconds since the epoch."""


def public_of(private: bytes) -> bytes:
    """The public key that belongs to a private one."""
    return X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()


def new_private() -> bytes:
    """A new private key."""
    return X25519PrivateKey.generate().private_bytes_raw()


def first_keys(now: float, new: Callable[[], bytes] = new_private) -> tuple[SlotKey, ...]:
    """What a node begins with."""
    return tuple(
        SlotKey(installed=key, announced=key, made_at=now) for key in (new() for _ in range(SLOTS))
    )


def announced(slots: Sequence[SlotKey]) -> bytes:
    """The public keys of all devices, concatenated."""
    return b"".join(public_of(slot.announced) for slot in slots)


def slot_of(configured: bytes, slot: int) -> bytes:
    """The public key of one device in a node's concatenated keys; b"" if it has none."""
    key = configured[KEY_BYTES * slot : KEY_BYTES * (slot + 1)]
    return key if len(key) == KEY_BYTES else b""


def slot_in_use(now: float) -> int:
    """By which device a node sends."""
    return int(now // PERIOD_SECONDS) % SLOTS


def rotated(
    slots: Sequence[SlotKey], now: float, new: Callable[[], bytes] = new_private
) -> tuple[SlotKey, ...]:
    """The keys with that of the idle device replaced, when it is time."""
    begun = now // PERIOD_SECONDS * PERIOD_SECONDS
    low, high = (begun + part * PERIOD_SECONDS for part in _QUARTERS)
    idle = (slot_in_use(now) + 1) % SLOTS
    if not low <= now < high or slots[idle].made_at >= begun:
        return tuple(slots)
    fresh = replace(slots[idle], announced=new(), made_at=now)
    return tuple(fresh if slot == idle else key for slot, key in enumerate(slots))


def after_clock_step(
    slots: Sequence[SlotKey],
    now: float,
    stepped_seconds: float,
    new: Callable[[], bytes] = new_private,
) -> tuple[SlotKey, ...]:
    """Replaces all keys if the clock was set back: peers drop a handshake that is dated before the key's last one."""
    back_seconds = max(-stepped_seconds, *(key.made_at - now for key in slots))
    if back_seconds <= _STEP_SECONDS_MAX:
        return tuple(slots)
    return tuple(replace(key, announced=new(), made_at=now) for key in slots)


def settled(slots: Sequence[SlotKey], configured: bytes) -> tuple[SlotKey, ...]:
    """Installs the new keys that the managers have received, according to this node's record."""
    return tuple(
        replace(key, installed=key.announced)
        if slot_of(configured, slot) == public_of(key.announced)
        else key
        for slot, key in enumerate(slots)
    )


def packed(slots: Sequence[SlotKey]) -> bytes:
    """The form on disk."""
    return json.dumps(
        [
            {
                "installed": base64.b64encode(key.installed).decode(),
                "announced": base64.b64encode(key.announced).decode(),
                "made_at": key.made_at,
            }
            for key in slots
        ]
    ).encode()


def unpacked(data: bytes) -> tuple[SlotKey, ...]:
    """What ``packed`` has made.

    Raises:
        ValueError: it is something else.
    """
    try:
        slots = tuple(
            SlotKey(
                installed=base64.b64decode(item["installed"], validate=True),
                announced=base64.b64decode(item["announced"], validate=True),
                made_at=float(item["made_at"]),
            )
            for item in json.loads(data)
        )
    except (TypeError, KeyError) as error:
        raise ValueError("not a WireGuard key file") from error
    sizes = {len(key) for slot in slots for key in (slot.installed, slot.announced)}
    if len(slots) != SLOTS or sizes != {KEY_BYTES}:
        raise ValueError("not a WireGuard key file")
    return slots
