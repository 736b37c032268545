"""A host's own disk: a file system in an image file, which can be full, and can lose what was not flushed."""

import fcntl
import os
import struct
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cli.lab.programs import run
from cli.lab.wait import wait_for
from common.errors import SystemFailureError
from common.system.clock import SystemBootClock
from common.system.descriptors import closing_fd

BYTES_MIN: Final = 32 * 1024**2
PACKAGES: Final = {"mkfs.ext4": "e2fsprogs", "mount": "mount"}
"""The programs that a disk needs, and their Debian packages."""
RELEASE_SECONDS_MAX: Final = 60.0
_MKFS_OPTIONS: Final = {"ext4": ("-E", "lazy_itable_init=1,lazy_journal_init=1"), "xfs": ()}
_MOUNT_OPTIONS: Final = {"ext4": "loop,noinit_itable", "xfs": "loop"}
_FS_IOC_SHUTDOWN, _NO_LOG_FLUSH = 0x8004587D, struct.pack("I", 2)
_RECORD_BYTES_MAX: Final = 8192
_EARLIER_BOOT: Final = b"00000000-0000-0000-0000-000000000000"


@dataclass(frozen=True, kw_only=True)
class Disk:
    """An image file, mounted through a loop device that the kernel releases with the last mount."""

    image: Path
    mount_point: Path
    size_bytes: int
    file_system: str = "ext4"

    def attach(self) -> None:
        """Mounts the disk unless it is mounted; creates an empty one if there is no image."""
        if self.image.exists() and self.mounted_device() is not None:
            return
        self.detach()
        self.mount_point.mkdir(parents=True, exist_ok=True)
        if not self.image.exists():
            fresh = self.image.with_suffix(".new")
            with fresh.open("wb") as file:
                file.truncate(self.size_bytes)
            run(f"mkfs.{self.file_system}", "-q", *_MKFS_OPTIONS[self.file_system], fresh)
            fresh.rename(self.image)
        run("mount", "-o", _MOUNT_OPTIONS[self.file_system], self.image, self.mount_point)

    def cut_power(self) -> None:
        """Shuts the file system down without writing its log or any dirty page; all access then fails."""
        if (device := self.mounted_device()) is None:
            return
        with closing_fd(os.open(self.mount_point, os.O_RDONLY | os.O_DIRECTORY)) as descriptor:
            # On any other file system, this request would take down the machine's own disk.
            if os.fstat(descriptor).st_dev != device:
                raise SystemFailureError(f"{self.mount_point} is not the disk {self.image}")
            fcntl.ioctl(descriptor, _FS_IOC_SHUTDOWN, _NO_LOG_FLUSH)

    def reboot(self) -> None:
        """Mounts the disk again after a power cut, if there is one. No process may be using it."""
        self.detach()
        if self.image.exists():
            self.attach()
            self._age_boot_ids()

    def detach(self) -> None:
        """Unmounts the disk, and waits until nothing can write to its image."""
        if self.mounted_device() is not None:
            run("umount", "-l", self.mount_point)
            self.mount_point.rmdir()  # also detaches the mount's copies in other mount namespaces
        wait_for(
            f"the loop device of {self.image} to be released",
            lambda: not self._devices(),
            seconds=RELEASE_SECONDS_MAX,
        )

    def mounted_device(self) -> int | None:
        """The device at the mount point, if it is a loop device of this image.

        Read from the mount table, because stat(2) fails on an XFS that is shut down.
        """
        mount_point = str(self.mount_point.resolve())
        for line in reversed(Path("/proc/self/mountinfo").read_text().splitlines()):
            _, _, device, _, path, *_ = line.split()
            if path == mount_point:
                major, minor = map(int, device.split(":"))
                return os.makedev(major, minor) if device in self._devices() else None
        return None

    def _devices(self) -> list[str]:
        """The loop devices of the image, as MAJOR:MINOR."""
        image, found = str(self.image.resolve()), []
        for device in Path("/sys/block").glob("loop*"):
            try:
                backing = (device / "loop/backing_file").read_text().strip()
            except OSError:  # not in use
                continue
            if backing.removesuffix(" (deleted)") == image:
                found.append((device / "dev").read_text().strip())
        return found

    def _age_boot_ids(self) -> None:
        """Releases up to 0.4.0 see the machine's boot id. After a real power cut, records would have an earlier one."""
        boot = SystemBootClock().boot_id().encode()
        for path in (*self.mount_point.glob("*"), *self.mount_point.glob("*/*")):
            if path.is_file() and path.stat().st_size <= _RECORD_BYTES_MAX:
                content = path.read_bytes()
                if boot in content:
                    with path.open("r+b", buffering=0) as file:  # in place: the disk may be full
                        file.write(content.replace(boot, _EARLIER_BOOT))
                        os.fsync(file.fileno())
