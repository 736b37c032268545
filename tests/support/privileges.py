"""Whether tests may do what root does. In a container, user 0 usually lacks some of the capabilities."""

import os
import re
from pathlib import Path

import pytest

CAPABILITIES = {
    "CHOWN": 0, "DAC_OVERRIDE": 1, "FOWNER": 3, "SETGID": 6, "SETUID": 7, "NET_ADMIN": 12, "SYS_ADMIN": 21,
    "MKNOD": 27,
}  # fmt: skip


def _is_root() -> bool:
    effective = int(
        re.search(r"^CapEff:\s*(\w+)", Path("/proc/self/status").read_text(), re.MULTILINE)[1], 16
    )
    has_all_users = Path("/proc/self/uid_map").read_text().split() == ["0", "0", "4294967295"]
    return (
        os.geteuid() == 0
        and has_all_users
        and all(effective >> bit & 1 for bit in CAPABILITIES.values())
    )


IS_ROOT = _is_root()
NEEDS_ROOT = "needs root with all capabilities"
needs_root = pytest.mark.skipif(not IS_ROOT, reason=NEEDS_ROOT)
