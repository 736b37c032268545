"""``<data-root>/swarm``: the membership, the certificates and the Raft log of this node (README.md)."""

import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from cli.swarmd.node.addresses import with_port
from cli.swarmd.node.autolock import NodeKeys
from cli.swarmd.node.snapshot_directory import SnapshotDirectory
from common.encoding.codec import CodecError, decode, encode
from common.errors import SystemFailureError, UnavailableError, brief_os_errors
from common.pki.files import NodeFiles
from common.system.files import make_directory, replace_durably, sync_directory
from manager.raft.storage.key_file import KEY_NAME, KeyFile

SEGMENTS = "log-*"
"""Files of a Raft log."""
DIRECTORY_MODE = 0o700
NEEDS_0_2_0 = "this manager's Raft log needs swarmd 0.2.0 or later: upgrade swarmd on this host"
"""Stored as ``Membership.removed`` of a manager whose swarm has enabled features, and ignored when it is read.

Release 0.1.0 knows no features, but it shows this text and does not open the log. Otherwise it would run until the
first entry that it cannot read, and drop the fields that it does not know. Part of the stored format: do not reword.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """This node's membership in a swarm, as stored."""

    node_id: str
    address: str
    """The advertised address, without the port."""
    cluster_id: str = ""
    member_id: str = ""
    """The Raft member ID; "" on a worker."""
    port: int = 0
    """The advertised port."""
    listen_host: str = ""
    """The address that the cluster listener binds to."""
    listen_port: int = 0
    managers: tuple[str, ...] = ()
    """``host:port`` of the last known managers."""
    is_joining: bool = False
    """Whether this manager is not yet confirmed as a member of the Raft group."""
    removed: str = ""
    """Why the swarm has removed this node; "" if it has not."""
    is_promoted: bool = False
    """Whether it was a worker before it started to join the Raft group, and falls back to one if that fails."""

    data_path_address: str = ""
    """``--data-path-addr``: where others send VXLAN packets; "" is the address from which its agent connects."""

    @property
    def cluster_address(self) -> str:
        """``host:port`` at which other nodes reach its listener."""
        return with_port(self.address, self.port)


class FeaturesFile:
    """``<data-root>/swarm/raft/features``: the swarm's enabled features, one per line. It is removed with the log.

    ``install.sh`` reads it before a rollback, and swarmd before it opens the log: without a quorum or the unlock key.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> list[str]:
        """The features; none if there is no file.

        Raises:
            SystemFailureError: the disk failed.
        """
        try:
            return self._path.read_text(errors="replace").split()
        except FileNotFoundError:
            return []
        except OSError as error:
            raise SystemFailureError(
                f"cannot read {self._path}: {error.strerror or error}"
            ) from error

    def add(self, features: Iterable[str]) -> None:
        """Adds features durably.

        Raises:
            SystemFailureError: the disk failed; the old file is unchanged.
        """
        known = set(self.read())
        names = known.union(features)
        if names != known:
            _write(self._path, "".join(f"{name}\n" for name in sorted(names)).encode())


class MembershipFile:
    """``<data-root>/swarm/node``: exists exactly while this node is in a swarm."""

    def __init__(self, path: Path, features: FeaturesFile) -> None:
        self._path, self._features = path, features
        self._joined = path.parent / "certificates" / "joined"
        """An empty file that tells a lost membership from an interrupted leave, after which the log is deleted. It is
        with the certificates because every release removes them when the node leaves."""

    def read(self) -> Membership | None:
        """The membership; None if the node is not in a swarm.

        Raises:
            SystemFailureError: the file is damaged.
        """
        membership = self._read_stored()
        if membership is not None and membership.removed == NEEDS_0_2_0:
            return replace(membership, removed="")
        return membership

    def _read_stored(self) -> Membership | None:
        try:
            membership = decode(Membership, self._path.read_bytes())
        except FileNotFoundError:
            if self._joined.exists():
                raise SystemFailureError(f"{self._path} is missing") from None
            return None
        except CodecError as error:
            raise SystemFailureError(f"{self._path} is damaged: {error}") from error
        except OSError as error:
            raise SystemFailureError(
                f"cannot read {self._path}: {error.strerror or error}"
            ) from error
        if not membership.cluster_id:
            raise SystemFailureError(
                f"{self._path} was written by a version of swarmd without certificate support",
                hint=f"remove {self._path} and initialize the swarm again",
            )
        return membership

    def write(self, membership: Membership) -> None:
        """Writes the membership durably.

        Raises:
            SystemFailureError: the disk failed; the old file is unchanged.
        """
        _write(self._path, encode(self._to_store(membership)))
        self._mark_joined()

    def _mark_joined(self) -> None:
        with suppress(OSError):  # a node works without the mark
            self._joined.touch(mode=0o600)

    def refresh(self) -> None:
        """Writes the membership again if features were enabled since it was written.

        Raises:
            SystemFailureError: the disk failed; the old file is unchanged.
        """
        stored = self._read_stored()
        if stored is not None and stored != self._to_store(stored):
            self.write(stored)
        elif stored is not None:  # an earlier release has written it
            self._mark_joined()

    def _to_store(self, membership: Membership) -> Membership:
        if membership.member_id and not membership.removed and self._features.read():
            return replace(membership, removed=NEEDS_0_2_0)
        return membership

    def remove(self) -> None:
        """Removes the file durably."""
        if self._joined.exists():
            self._joined.unlink()
            sync_directory(self._joined.parent)
        self._path.unlink(missing_ok=True)
        if self._path.parent.exists():
            sync_directory(self._path.parent)


class NodePaths:
    """The files of ``<data-root>/swarm``. README.md says when each exists."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.certificates = NodeFiles(directory / "certificates")
        self.log = directory / "raft"
        self.features = FeaturesFile(self.log / "features")
        self.membership = MembershipFile(directory / "node", self.features)
        self.snapshots = SnapshotDirectory(directory / "snapshots")
        self.node_keys = NodeKeys(KeyFile(self.log / KEY_NAME), self.certificates, self.snapshots)

    @contextmanager
    def naming_recovery(self) -> Iterator[None]:
        """Adds the recovery to an error of reading the membership, the keys or the certificates."""
        try:
            yield
        except SystemFailureError as error:
            error.hint = error.hint or (
                f"restore the file, or move {self._directory} aside, restart swarmd and join the swarm again; "
                "on the only manager, restore a backup or a snapshot instead of joining"
            )
            raise

    def manager_membership(self) -> Membership:
        """The stored membership of a manager, also of one that cannot start.

        Raises:
            UnavailableError: this node is not a manager.
        """
        membership = self.membership.read()
        if membership is None or not membership.member_id:
            raise UnavailableError(
                "This node is not a swarm manager: only managers store the swarm state"
            )
        return membership

    def has_log(self) -> bool:
        """Whether there is a Raft log, even an empty one; a manager's first start creates it."""
        return any(self.log.glob(SEGMENTS))

    def make(self) -> None:
        """Creates the directory, accessible to root only.

        Raises:
            OSError: the disk refuses.
        """
        make_directory(self._directory, mode=DIRECTORY_MODE)
        self._directory.chmod(DIRECTORY_MODE)

    def forget(self) -> None:
        """Removes everything but the membership, which must be removed before.

        Raises:
            SystemFailureError: something could not be removed; the next start or swarm tries again.
        """
        try:
            self.forget_all_but_snapshots()
        finally:
            _remove(self.snapshots.path)
            _remove(self.snapshots.ages.path)

    def forget_all_but_snapshots(self) -> None:
        """Removes the Raft log and the certificates.

        Raises:
            SystemFailureError: something could not be removed.
        """
        try:
            _remove(self.log)
        finally:
            _remove(self._directory / "certificates")
            self.node_keys.forget()

    def forget_log(self) -> None:
        """Removes the Raft log and the local snapshots: only managers may hold the swarm's secrets.

        Raises:
            SystemFailureError: something could not be removed.
        """
        _remove(self.snapshots.path)
        _remove(self.snapshots.ages.path)
        _remove(self.log)
        self.node_keys.log_key.forget()


def _write(path: Path, data: bytes) -> None:
    with brief_os_errors(f"cannot write {path}"):
        replace_durably(path, data)


def _remove(path: Path) -> None:
    try:
        if path.is_file():
            path.unlink()
        else:
            shutil.rmtree(path)
    except FileNotFoundError:
        return
    except OSError as error:
        raise SystemFailureError(f"cannot remove {path}: {error.strerror or error}") from error
