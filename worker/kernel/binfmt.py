"""The CPU architectures whose programs this host can run: natively, or through a binfmt_misc handler such as QEMU."""

import os
from collections.abc import Iterator

HANDLERS = "/proc/sys/fs/binfmt_misc"
_MACHINE_AT = slice(18, 20)
"""Of ``e_machine`` in an ELF header."""
_MACHINES = {
    "386": "0300",
    "amd64": "3e00",
    "arm": "2800",
    "arm64": "b700",
    "loong64": "0201",
    "mips64le": "0800",
    "ppc64le": "1500",
    "riscv64": "f300",
    "s390x": "0016",
}
"""These two bytes, by Go's name of the architecture."""
_COMPATIBLE = {("amd64", "386"), ("arm64", "arm")}
"""Host and program: most such kernels and CPUs run them."""


def can_run(architecture: str, host: str, handlers: str = HANDLERS) -> bool:
    """False only if programs of the architecture certainly do not run here; an unknown name is left to the kernel."""
    if architecture == host or (host, architecture) in _COMPATIBLE:
        return True
    if architecture not in _MACHINES or host not in _MACHINES:
        return True
    return any(magic[_MACHINE_AT].hex() == _MACHINES[architecture] for magic in _magics(handlers))


def _magics(handlers: str) -> Iterator[bytes]:
    """The first bytes of the files that enabled handlers run."""
    if _lines(f"{handlers}/status") != ["enabled"]:
        return
    for name in os.listdir(handlers):
        lines = _lines(f"{handlers}/{name}")
        if lines[:1] == ["enabled"] and "offset 0" in lines:
            yield from (bytes.fromhex(line[6:]) for line in lines if line.startswith("magic "))


def _lines(path: str) -> list[str]:
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.read().splitlines()
    except (
        OSError
    ):  # binfmt_misc is not mounted, the handler was removed, or the file is write-only
        return []
