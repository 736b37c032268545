"""Names of network interfaces that mean themselves wherever they are written.

The kernel takes more than these: quotes, ``*`` and ``%d`` too. But then nftables reads syntax, iptables a pattern,
firewalld other XML, a path of sysctl another file, and the kernel itself a number to be chosen.
"""

import re
from typing import Final

from common.errors import InvalidInputError

BYTES_MAX: Final = 15
"""IFNAMSIZ without the closing zero."""
_PLAIN: Final = re.compile(r"[\w.@+-]+")


def is_interface_name(text: str) -> bool:
    """Whether an interface may have this name."""
    is_plain = _PLAIN.fullmatch(text) is not None and text not in (".", "..")
    return is_plain and len(text.encode()) <= BYTES_MAX


def check_interface_name(text: str) -> None:
    """Refuses other names.

    Raises:
        InvalidInputError: so it is.
    """
    if not is_interface_name(text):
        raise InvalidInputError(
            f"{text!r} is not a valid interface name",
            hint=f"use letters, digits, _, ., @, + and -, at most {BYTES_MAX} bytes",
        )


def in_nft(name: str) -> str:
    """The name as nftables reads it.

    Raises:
        InvalidInputError: it cannot be written.
    """
    check_interface_name(name)
    return f'"{name}"'
