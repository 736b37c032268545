"""The disk that machines start from: Debian as installed from its packages, without swarmd.

The host's own package sources are used, and only while the image is made. Machines have no way out: what cases install
there comes from ``PACKAGES_PLACE`` by apt, as from any mirror.
"""

import hashlib
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from integration.support.links import run

SUITE = "bookworm"
SOURCES = (Path("/etc/apt/sources.list.d/debian.sources"), Path("/etc/apt/sources.list"))
DISK_SIZE = "8G"
BUILD_SECONDS_MAX = 1800.0
PACKAGES_PLACE = "srv/packages"
INSTALLED = (
    "apparmor", "ca-certificates", "curl", "dbus", "initramfs-tools", "iproute2", "iputils-ping", "kmod",
    "nftables", "openssh-server", "procps", "python3", "sudo", "systemd", "systemd-sysv", "udev",
)  # fmt: skip
"""What a Debian server has before anybody thinks of containers."""
KERNEL = "linux-image-cloud-amd64"
INITRD = (
    'd="$1/etc/initramfs-tools"; mkdir -p "$d/conf.d"; echo MODULES=list >"$d/conf.d/small"; '
    'printf "%s\\n" virtio_pci virtio_blk virtio_net ext4 >"$d/modules"'
)
"""A small initial file system: it boots faster where the processor is emulated."""
UNITS_OFF = (
    "apt-daily.timer", "apt-daily-upgrade.timer", "e2scrub_all.timer", "e2scrub_reap.service", "fstrim.timer",
    "getty@tty1.service", "systemd-networkd-wait-online.service",
)  # fmt: skip
FILES = {
    "etc/fstab": "/dev/vda / ext4 defaults,noatime 0 0\n",
    "etc/hostname": "localhost\n",
    "etc/hosts": "127.0.0.1 localhost\n::1 localhost\n",
    "etc/machine-id": "",
    # Nothing answers there, and says so at once.
    "etc/resolv.conf": "nameserver 127.0.0.1\n",
    "etc/apt/sources.list": f"deb [trusted=yes] file:/{PACKAGES_PLACE} ./\n",
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n",
}
MADE_OF = (DISK_SIZE, INSTALLED, INITRD, UNITS_OFF, FILES)


@dataclass(frozen=True)
class Release:
    """A release of Debian."""

    name: str
    """The directory of its image."""
    suite: str
    python: str
    kernel: str
    offered: tuple[str, ...]
    """What apt can install there, with all that these need."""

    def sources(self, of_host: str) -> str:
        """The host's package sources, changed to this release."""
        if self.suite == SUITE:
            return of_host
        updates = f"{SUITE}-updates"
        assert updates in of_host, f"the host's sources lack {updates}"
        return of_host.replace(updates, f"{SUITE}-backports").replace(SUITE, self.suite)


DEBIAN_12 = Release(
    "debian", SUITE, "3.11", KERNEL,
    (
        "busybox-static", "docker.io", "firewalld", "haproxy", "iperf3", "iptables", "python3-venv", "tcpdump", "ufw",
        "wireguard-tools",
    ),
)  # fmt: skip
DEBIAN_13 = Release(
    "debian13", "trixie", "3.13", f"{KERNEL}/trixie-backports",
    ("haproxy", "needrestart", "python3-venv", "restic", "tcpdump"),
)  # fmt: skip
"""With the kernel from backports: AppArmor mediates unix sockets since Linux 6.17."""


class Image:
    """Kernel, initrd and disk in a directory, made again when what is in it or the host's sources change."""

    def __init__(self, place: Path, release: Release) -> None:
        self.directory = directory = place / release.name
        self._release = release
        self.kernel, self.initrd = directory / "vmlinuz", directory / "initrd.img"
        self.disk, self.key = directory / "debian.ext4", directory / "key"

    def need(self) -> None:
        """Makes what is missing."""
        sources = next((path for path in SOURCES if path.exists() and path.stat().st_size), None)
        assert sources, f"the package sources of this Debian are in none of {SOURCES}"
        stamp = self.directory / "image.stamp"
        text = self._release.sources(sources.read_text())
        made_of = hashlib.sha256(f"{MADE_OF}{self._release}{text}".encode()).hexdigest()
        if stamp.exists() and stamp.read_text() == made_of:
            return
        print(f"==> making the disk of Debian {self._release.suite}", flush=True)
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        sources = self.directory / sources.name
        sources.write_text(text)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "real-hosts", "-f", self.key)
        with tempfile.TemporaryDirectory(prefix="root-", dir=self.directory) as place:
            root = Path(place)
            self._install(root, sources)
            self._configure(root)
            self._write(root)
        stamp.write_text(made_of)

    def _install(self, root: Path, sources: Path) -> None:
        """Debian's packages, and those that apt is to find there."""
        download = (
            'APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" apt-get -qq --yes --download-only --no-install-recommends install '
            + " ".join(self._release.offered)
        )
        keep = f'mkdir "$1/{PACKAGES_PLACE}" && cp "$1"/var/cache/apt/archives/*.deb "$1/{PACKAGES_PLACE}"'
        log = self.directory / "mmdebstrap.log"
        with log.open("w") as output:
            done = subprocess.run(
                [
                    "mmdebstrap", "--mode=root", "--variant=minbase", f"--include={','.join(INSTALLED)}",
                    f"--include={self._release.kernel}",
                    '--aptopt=Acquire::Languages "none"', '--aptopt=Acquire::Retries "5"',
                    "--dpkgopt=path-exclude=/usr/share/doc/*", "--dpkgopt=path-exclude=/usr/share/man/*",
                    "--dpkgopt=path-exclude=/usr/share/locale/*", "--dpkgopt=force-unsafe-io",
                    f"--essential-hook={INITRD}", f"--customize-hook={download}", f"--customize-hook={keep}",
                    self._release.suite, root, sources,
                ],
                stdout=output, stderr=output, timeout=BUILD_SECONDS_MAX, check=False,
            )  # fmt: skip
        assert done.returncode == 0, f"mmdebstrap failed:\n{log.read_text()[-3000:]}"

    def _configure(self, root: Path) -> None:
        for name, text in FILES.items():
            (root / name).unlink(missing_ok=True)
            (root / name).write_text(text)
        for path in (root / "etc/apt/sources.list.d").iterdir():
            path.unlink()
        _index(root / PACKAGES_PLACE)
        (root / "var/log/journal").mkdir(exist_ok=True)
        keys = root / "root/.ssh"
        keys.mkdir(mode=0o700, exist_ok=True)
        (keys / "authorized_keys").write_text(self.key.with_suffix(".pub").read_text())
        units = ("systemd-networkd", "systemd-network-generator", "ssh")
        run("systemctl", f"--root={root}", "--quiet", "enable", *units)
        run("systemctl", f"--root={root}", "--quiet", "mask", *UNITS_OFF)

    def _write(self, root: Path) -> None:
        shutil.copy(next((root / "boot").glob("vmlinuz-*")), self.kernel)
        shutil.copy(next((root / "boot").glob("initrd.img-*")), self.initrd)
        run("truncate", "-s", DISK_SIZE, self.disk)
        run("mkfs.ext4", "-q", "-F", "-m", "0", "-d", root, self.disk, seconds=BUILD_SECONDS_MAX)


def _index(directory: Path) -> None:
    """Writes the list of packages by which apt takes a directory for a mirror."""
    entries = []
    for package in sorted(directory.glob("*.deb")):
        control = run("dpkg-deb", "--field", package).stdout.strip()
        digest = hashlib.sha256(package.read_bytes()).hexdigest()
        size = package.stat().st_size
        entries.append(f"{control}\nFilename: ./{package.name}\nSize: {size}\nSHA256: {digest}\n")
    (directory / "Packages").write_text("\n".join(entries))
