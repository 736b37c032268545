"""A test's own model of a volume's histories, checked against the hosts' disks and the restic repository.

The database records each start in its volume. The last start in a copy or backup shows which history it belongs to,
so nothing here depends on what swarmd says about histories.
"""

import json
import os
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

from cli.lab.wait import wait_for
from integration.support.cluster import Cluster

STARTS_FILE = "starts"
"""In the volume: the machine's uptime at each start of the database, one per line."""
PASSWORD = "correct horse battery staple"
READ_SECONDS_MAX = 60.0


@dataclass(frozen=True, kw_only=True)
class Backup:
    """The volume in one backup."""

    manifest: Path
    snapshot: Path
    password: str = field(repr=False)
    taken_at: float

    def exists(self) -> bool:
        return self.manifest.exists() and self.snapshot.exists()


@dataclass(kw_only=True)
class History:
    """What must exist of a history until it is given up."""

    began_at: float
    """Uptime."""
    backup: Backup | None = None
    """The newest that was ever seen."""
    node: str = ""
    """Once it has ended, the host with its last writes; "" if that disk is gone."""
    last_start: float = 0.0
    swarmd_id: str = ""
    """Only the argument for ``volume forget``."""
    is_given_up: bool = False


class Histories:
    """All histories of one volume."""

    def __init__(self, cluster: Cluster, volume: str) -> None:
        self._cluster, self._volume = cluster, volume
        self._all = [History(began_at=0.0)]
        self._read: set[Path] = set()
        self.repository = cluster.directory / "backups"

    @property
    def current(self) -> History:
        return self._all[-1]

    @property
    def ended(self) -> list[History]:
        """Those that have not been given up, oldest first."""
        return [one for one in self._all[:-1] if not one.is_given_up]

    def end(self, node: str, swarmd_id: str) -> None:
        """Ends the current history on this host; the next start of the database belongs to a new one."""
        last = self.current
        last.node, last.swarmd_id = node, swarmd_id
        last.last_start = self._last_starts(node)[self._volume]
        self._all.append(History(began_at=time.clock_gettime(time.CLOCK_BOOTTIME)))

    def lose_disk(self, node: str) -> None:
        for history in self._all:
            if history.node == node:
                history.node = ""

    def kept_as(self, history: History) -> str:
        """The name of the volume with the last writes of an ended history."""
        starts = self._last_starts(history.node)
        names = [name for name, start in starts.items() if start == history.last_start]
        assert names, f"the last copy of {history} was deleted or started; the host has {starts}"
        return names[0]

    def free_nodes(self) -> list[str]:
        """The hosts to which the volume can move without overwriting an ended history."""
        taken = {one.node for one in self.ended if one.node and self.kept_as(one) == self._volume}
        return [node for node in self._cluster.hosts if node not in taken]

    def check(self) -> None:
        """Every history still has its newest backup, and every ended one its last copy."""
        kept = [*self.ended, self.current]
        # Looked up first: retention may replace a backup at any time, but writes the newer one before that.
        gone = [one.backup for one in kept if one.backup and not one.backup.exists()]
        wait_for("restic to read the new backups", self._read_manifests, seconds=READ_SECONDS_MAX)
        for history in kept:
            assert history.backup not in gone, f"the last backup of {history} was deleted"
            if history.node:
                self.kept_as(history)

    def read_backups(self) -> None:
        """Reads all data in the last backup of each ended history."""
        for backup in filter(None, (one.backup for one in self.ended)):
            wait_for(
                f"restic to read {backup}",
                lambda one=backup: _restic(
                    one.snapshot, one.password, "dump", one.snapshot.name, "/"
                ),
                seconds=READ_SECONDS_MAX,
            )
        print(f"    {len(self._all)} histories, {len(self._read)} snapshots of the state were read")

    def _last_starts(self, node: str) -> dict[str, float]:
        files = self._cluster[node].data_root.glob(f"volumes/{self._volume}*/_data/{STARTS_FILE}")
        return {file.parents[1].name: _last_start(file.read_bytes()) for file in files}

    def _read_manifests(self) -> bool:
        for path in {*self.repository.glob(f"state/snapshots/{'?' * 64}")} - self._read:
            if not self._read_manifest(path):
                return False
            self._read.add(path)
        return True

    def _read_manifest(self, path: Path) -> bool:
        if not (text := _restic(path, PASSWORD, "cat", "snapshot", path.name)):
            return False
        if "manifest" not in json.loads(text)["tags"]:
            return True
        if not (text := _restic(path, PASSWORD, "dump", path.name, "backup.json")):
            return False
        manifest = json.loads(text)
        for volume in manifest["Volumes"]:
            if volume["Name"] != self._volume or not volume.get("SnapshotID"):
                continue
            snapshot = (
                self.repository / f"volume-{volume['Series']}/snapshots/{volume['SnapshotID']}"
            )
            password = manifest["Keys"][volume["Series"]]
            try:
                taken_at = snapshot.stat().st_mtime
            except FileNotFoundError:  # retention has removed it, but not yet the manifest
                continue
            if not (
                starts := _restic(
                    snapshot, password, "dump", snapshot.name, f"/_data/{STARTS_FILE}"
                )
            ):
                return False
            history = [one for one in self._all if one.began_at <= _last_start(starts)][-1]
            if history.backup is None or history.backup.taken_at < taken_at:
                history.backup = Backup(
                    manifest=path, snapshot=snapshot, password=password, taken_at=taken_at
                )
        return True


def _last_start(content: bytes) -> float:
    return float(content.split()[-1])


def _restic(snapshot: Path, password: str, *arguments: str) -> bytes:
    """Reads from the snapshot's repository. Empty on failure: a lock would disturb swarmd, so a prune can interfere."""
    done = subprocess.run(
        ["restic", "--no-lock", "--no-cache", "-q", "-r", snapshot.parents[1], *arguments],
        env=os.environ | {"RESTIC_PASSWORD": password}, capture_output=True, timeout=READ_SECONDS_MAX, check=False,
    )  # fmt: skip
    if done.returncode:
        print(f"    restic {arguments[0]}: {done.stderr.decode()[-200:].strip()}")
        return b""
    return done.stdout
