"""Case: swarmd on an emulated arm64 machine with Debian's kernel, libraries and Python.

Nothing of arm64 runs on this host: packages and wheels are only unpacked here, so no binfmt_misc handler is needed.
The machine has no systemd and no ssh. ``arm64_guest.sh`` is its init process, and reports on the serial console.
"""

import hashlib
import shutil
import socket
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from integration.real_hosts import carried
from integration.real_hosts.image import BUILD_SECONDS_MAX, SOURCES, SUITE
from integration.support.host import REPOSITORY, wait_for
from integration.support.links import run

PLACE = REPOSITORY / ".venv/real-hosts/arm64"
PACKAGES = (
    "base-files", "busybox-static", "coreutils", "dash", "grep", "iproute2", "kmod", "libseccomp2", "libstdc++6",
    "linux-image-cloud-arm64", "nftables", "procps", "python3",
)  # fmt: skip
PLATFORMS = (
    "manylinux_2_34",
    "manylinux_2_28",
    "manylinux_2_26",
    "manylinux_2_17",
    "manylinux2014",
)
PYTHON = "3.11"
"""Of the Debian release."""
LIBRARIES = f"usr/local/lib/python{PYTHON}/dist-packages"
BOOT_MODULES = ("virtio_ring", "virtio", "virtio_mmio", "virtio_blk")
"""Needed to mount the root file system; the other drivers are built in or loaded from it."""
INITRD = f"""#!/busybox sh
for module in {" ".join(BOOT_MODULES)}; do /busybox insmod /$module.ko; done
/busybox mount -t devtmpfs dev /dev
for _ in $(/busybox seq 30); do [ -b /dev/vda ] || /busybox sleep 1; done
/busybox mount -t ext4 /dev/vda /root || exit
exec /busybox switch_root /root /bin/busybox sh /arm64_guest.sh
"""
PUBLISHED_PORT = 8080
SERVING, FAILED = "arm64: serving", "arm64: failed"
RUN_SECONDS_MAX = 3000.0
"""With an emulated CPU, while this host is busy."""


def arm64(_machines: object) -> str:
    """On an emulated arm64 machine, a service with two secrets answers at its published port."""
    debian = _debian()
    with tempfile.TemporaryDirectory(prefix="run-", dir=PLACE) as name:
        place = Path(name)
        _write_initrd(debian, place)
        _write_disk(debian, place)
        port = _free_port()
        with subprocess.Popen(_qemu(debian, place, port), stdin=subprocess.DEVNULL) as qemu:
            try:
                console = _wait_for_service(qemu, place / "console")
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=120) as response:
                    page = response.read().decode()
            finally:
                qemu.kill()
    print(f"{console}\nGET /: {page}")
    assert page.split() == ["aarch64", "first-secret", "second-secret"], page
    return console.rpartition(SERVING)[2].strip().partition("\n")[0]


def _debian() -> Path:
    """Debian's packages, unpacked; cached."""
    sources = next(path for path in SOURCES if path.exists() and path.stat().st_size)
    digest = hashlib.sha256(f"{SUITE}{PACKAGES}{sources.read_text()}".encode()).hexdigest()
    root = PLACE / f"debian-{digest[:12]}"
    if not root.exists():
        print("==> unpacking Debian for arm64", flush=True)
        new = PLACE / "debian.new"
        shutil.rmtree(new, ignore_errors=True)
        PLACE.mkdir(parents=True, exist_ok=True)
        run(
            "mmdebstrap", "--quiet", "--mode=root", "--variant=extract", "--architectures=arm64",
            f"--include={','.join(PACKAGES)}", '--aptopt=Acquire::Languages "none"',
            "--dpkgopt=path-exclude=/usr/share/doc/*", "--dpkgopt=path-exclude=/usr/share/locale/*",
            SUITE, new, sources, seconds=BUILD_SECONDS_MAX,
        )  # fmt: skip
        _compile(new / f"usr/lib/python{PYTHON}", new)
        run("depmod", "--basedir", new, next((new / "lib/modules").iterdir()).name)
        new.rename(root)
    return root


def _libraries() -> Path:
    """swarmd's dependencies from their arm64 wheels; cached."""
    lock = carried.LOCKS / "run.txt"
    place = PLACE / f"libraries-{hashlib.sha256(lock.read_bytes()).hexdigest()[:12]}"
    if not place.exists():
        print("==> fetching arm64 wheels", flush=True)
        new = PLACE / "libraries.new"
        shutil.rmtree(new, ignore_errors=True)
        run(
            sys.executable, "-m", "pip", "install", *carried.AS_LOCKED, "--target", new, "--no-compile",
            f"--python-version={PYTHON}", *(f"--platform={one}_aarch64" for one in PLATFORMS), "--requirement", lock,
            seconds=BUILD_SECONDS_MAX,
        )  # fmt: skip
        _compile(new, new)
        new.rename(place)
    return place


def _compile(directory: Path, root: Path) -> None:
    """Byte code is the same on all architectures. The machine ignores that of another Python version."""
    run(
        sys.executable, "-m", "compileall", "-qq", "--invalidation-mode=unchecked-hash", "-s", root, directory,
        check=False, seconds=BUILD_SECONDS_MAX,
    )  # fmt: skip


def _write_initrd(debian: Path, place: Path) -> None:
    tree = place / "initrd"
    for directory in ("dev", "root"):
        (tree / directory).mkdir(parents=True)
    shutil.copy(debian / "bin/busybox", tree)
    for module in BOOT_MODULES:
        shutil.copy(next((debian / "lib/modules").rglob(f"{module}.ko")), tree)
    (tree / "init").write_text(INITRD)
    (tree / "init").chmod(0o755)
    run("sh", "-c", "find . | busybox cpio -o -H newc >../initrd.img", cwd=tree)


def _write_disk(debian: Path, place: Path) -> None:
    root = place / "root"
    run("cp", "-al", debian, root)
    (root / LIBRARIES).parent.mkdir(parents=True, exist_ok=True)
    run("cp", "-alT", _libraries(), root / LIBRARIES)
    for path in carried.sources():
        if path.parts[0] in {"cli", "common", "manager", "worker"}:
            (root / "opt/swarmd" / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(REPOSITORY / path, root / "opt/swarmd" / path)
    _compile(root / "opt/swarmd", root)
    shutil.copy(Path(__file__).with_name("arm64_guest.sh"), root)
    run("mkfs.ext4", "-q", "-m", "0", "-d", root, place / "disk", "4G", seconds=BUILD_SECONDS_MAX)


def _free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return int(free.getsockname()[1])


def _qemu(debian: Path, place: Path, port: int) -> list[str | Path]:
    """The machine can reach nothing; a port on this host's loopback leads to the published port.

    Its clock counts instructions, so that a busy host does not make swarmd's timeouts expire.
    """
    return [
        "qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a72", "-accel", "tcg,tb-size=512", "-m", "2048",
        "-icount", "shift=0",
        "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
        "-kernel", next((debian / "boot").glob("vmlinuz-*")), "-initrd", place / "initrd.img",
        "-append", "console=ttyAMA0 quiet mitigations=off panic=-1",
        "-drive", f"file={place}/disk,if=none,id=disk,format=raw,cache=unsafe",
        "-device", "virtio-blk-device,drive=disk",
        "-netdev", f"user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{port}-:{PUBLISHED_PORT}",
        "-device", "virtio-net-device,netdev=net", "-device", "virtio-rng-device", "-serial", f"file:{place}/console",
    ]  # fmt: skip


def _wait_for_service(qemu: subprocess.Popen[bytes], console: Path) -> str:
    """The machine's output up to the moment when the service is running."""

    def finished() -> str:
        text = console.read_text(errors="replace") if console.exists() else ""
        assert FAILED not in text and qemu.poll() is None, f"the arm64 machine failed:\n{text}"  # noqa: PT018
        return text if SERVING in text and text.endswith("\n") else ""

    return wait_for("the service on the arm64 machine", finished, seconds=RUN_SECONDS_MAX)
