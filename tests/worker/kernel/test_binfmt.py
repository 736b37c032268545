"""Which architectures a host can run."""

from pathlib import Path

import pytest

from worker.kernel.binfmt import can_run

QEMU_AARCH64 = """interpreter /usr/libexec/qemu-binfmt/aarch64-binfmt-P
flags: POCF
offset 0
magic 7f454c460201010000000000000000000200b700
mask ffffffffffffff00fffffffffffffffffeffffff
"""
CASES = {
    "its own": ("amd64", None, None, True),
    "32-bit programs": ("386", None, None, True),
    "an image without an architecture": ("", None, None, True),
    "without binfmt_misc": ("arm64", None, None, False),
    "with an emulator": ("arm64", "enabled", "enabled", True),
    "with an emulator of another architecture": ("riscv64", "enabled", "enabled", False),
    "with a disabled emulator": ("arm64", "enabled", "disabled", False),
    "with binfmt_misc disabled": ("arm64", "disabled", "enabled", False),
}


@pytest.mark.parametrize(("architecture", "status", "qemu", "expected"), CASES.values(), ids=CASES)
def test_an_amd64_host(
    tmp_path: Path, architecture: str, status: str | None, qemu: str | None, expected: bool
) -> None:
    if status:
        (tmp_path / "status").write_text(f"{status}\n")
        (tmp_path / "qemu-aarch64").write_text(f"{qemu}\n{QEMU_AARCH64}")
        (tmp_path / "jar").write_text("enabled\ninterpreter /bin/jexec\nflags: \nextension .jar\n")
    assert can_run(architecture, "amd64", str(tmp_path)) is expected
