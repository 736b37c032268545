"""Interfaces of the parts that the local engine uses: runtime, images, networks, volumes, ports."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from common.model.container_spec import Mount
from common.model.volume import VolumeGuard
from worker.balancer.table import Key, PortFault, PublishedPort
from worker.images.config import ResolvedImage
from worker.network.attachment import Attachment, Join, Sandbox
from worker.runtime.bundle import (
    Bundle,
    CgroupLimits,
    ExecResult,
    Exit,
    FurtherProcess,
    RunLease,
    Usage,
)
from worker.volumes.volume import SlotVolumes, VolumePlace


class Streams(Protocol):
    """Standard streams of a process, as an attached client reads and writes them."""

    async def read(self) -> tuple[int, bytes] | None:
        """The next output: 1 (stdout, or a terminal) or 2 (stderr) and its bytes; None at the end.

        The process blocks while no client reads; but an attached client that reads nothing for five minutes
        while something waits is cut off.

        Raises:
            UnavailableError: it broke off before the end: cut off, or the supervisor was lost.
        """
        ...

    async def write(self, data: bytes) -> None:
        """Writes input, and waits while the process does not read; drops input after the process has closed it."""
        ...

    async def close_input(self) -> None:
        """Closes the input; has no effect on a terminal."""
        ...

    async def resize(self, rows: int, columns: int) -> None:
        """Resizes the terminal; does nothing without one."""
        ...

    def close(self) -> None:
        """Detaches from the process, which goes on; idempotent."""
        ...


class Spawned(Protocol):
    """An exec process in a container."""

    @property
    def pid(self) -> int:
        """The pid on the host."""
        ...

    @property
    def streams(self) -> Streams:
        """Its streams; for a detached process they are at their end."""
        ...

    async def wait(self) -> int:
        """Its exit code: 0-255, 128 + signal."""
        ...


class Runtime(Protocol):
    """Processes in namespaces and cgroups (``worker.runtime.client`` is it)."""

    async def start(self, bundle: Bundle) -> int:
        """Runs the container's first process; returns its pid on the host once it has exec'd.

        Raises:
            InvalidInputError: the program does not exist or cannot run in this image (exec: no such file).
            SystemFailureError: the kernel refused; everything made for it is taken away again.
        """
        ...

    async def signal(self, container_id: str, number: int) -> None:
        """Sends a signal to the first process; does nothing if it has ended."""
        ...

    async def kill(self, container_id: str) -> None:
        """SIGKILL to every process of the container, in whatever sessions or namespaces they are."""
        ...

    async def lease(self, leases: Sequence[RunLease]) -> None:
        """Sets or renews leases: times to stop and kill containers, also without swarmd."""
        ...

    async def wait(self, container_id: str) -> Exit:
        """Waits for the exit; returns at once for one that has ended, also under an earlier swarmd."""
        ...

    async def exec(
        self,
        container_id: str,
        argv: Sequence[str],
        *,
        timeout_seconds: float,
        output_max_bytes: int,
        hosts: tuple[str, str] | None = None,
    ) -> ExecResult:
        """Runs a command with the first process's user, environment and confinement, and collects its output."""
        ...

    async def cleanup(self, container_id: str) -> None:
        """Removes cgroup and exit record of a container that has ended; idempotent."""
        ...

    async def running(self) -> frozenset[str]:
        """Ids of running containers."""
        ...

    # -- what only the Engine API uses ------------------------------------------------------------

    async def attach(
        self,
        container_id: str,
        *,
        before_start: bool = False,
        with_input: bool = True,
        with_output: bool = True,
    ) -> Streams:
        """Attaches a client to a container's streams, from now on; several may be attached at a time.

        With ``before_start`` a container that does not run is about to be started: its output is complete. Without
        ``with_output`` the client reads only the end, and never blocks the container. ``close_input`` ends the
        container's input in any case; disconnecting ends it only for a client ``with_input`` and with ``stdin_once``.

        Raises:
            NotFoundError: it does not run.
            UnavailableError: too many are attached.
        """
        ...

    async def check_user(self, pid: int, user: str) -> None:
        """Checks the user of an exec process in the container with this first process.

        Raises:
            InvalidInputError: the container has no such user or group.
        """
        ...

    async def spawn(self, container_id: str, process: FurtherProcess) -> Spawned:
        """Starts an exec process in a running container.

        Raises:
            NotFoundError: the container does not run.
            InvalidInputError: the program does not exist, or cannot run here.
            UnavailableError: too many run already.
        """
        ...

    async def resize(self, container_id: str, rows: int, columns: int) -> None:
        """Resizes the container's terminal.

        Raises:
            NotFoundError: it does not run, or has no terminal.
        """
        ...

    async def pause(self, container_id: str) -> None:
        """Freezes all processes; idempotent.

        A signal waits until it goes on, but for the one of ``kill``. A further process is refused meanwhile.

        Raises:
            NotFoundError: it does not run.
            SystemFailureError: some do not stand still; all go on.
        """
        ...

    async def resume(self, container_id: str) -> None:
        """Thaws all processes.

        Raises:
            NotFoundError: it does not run.
        """
        ...

    async def limit(self, container_id: str, limits: CgroupLimits) -> None:
        """Changes the limits of a running container.

        Raises:
            SystemFailureError: the kernel refuses, such as a memory limit below what is used; nothing was changed.
        """
        ...

    async def usage(self, container_id: str) -> Usage:
        """Resource usage of a running container.

        Raises:
            NotFoundError: it does not run.
        """
        ...

    async def first_processes(self) -> Mapping[str, int]:
        """Pids, on the host, of the first processes of running containers; 0 where the pid is unknown."""
        ...

    async def processes(self, container_id: str) -> Sequence[int]:
        """Pids of all its processes, on the host.

        Raises:
            NotFoundError: it does not run.
        """
        ...


class Images(Protocol):
    """The node's images (``worker.images.catalog`` is it)."""

    def resolve(self, reference: str) -> ResolvedImage:
        """Finds an image by name:tag, name@digest or id.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        ...

    def hold(self, image_id: str, container_id: str) -> None:
        """Keeps an image from being removed while a container is made from it."""
        ...

    def release(self, container_id: str) -> None:
        """Releases what ``hold`` has reserved."""
        ...


class Networks(Protocol):
    """The node's networks (``worker.network.node_network`` is it)."""

    def host_address(self) -> str:
        """The address by which containers reach the host, on the default bridge."""
        ...

    async def attach(
        self,
        container_id: str,
        joins: Sequence[Join],
        *,
        name: str = "",
        present: Sequence[Attachment] | None = None,
    ) -> Sandbox:
        """Connects the container's network namespace to exactly these networks; idempotent.

        Args:
            container_id: whose namespace.
            joins: the networks; () is none, and the loopback alone.
            name: the container's, under which others find it.
            present: what it is on already: these interfaces stay as they are. None: it does not run.

        Raises:
            NotFoundError: there is no such network here.
            InvalidInputError: an address that was asked for cannot be.
            SystemFailureError: no address is free, or the kernel refused; nothing is left of the attempt.
        """
        ...

    async def detach(self, container_id: str) -> None:
        """Removes the container's network namespace, interfaces and addresses; idempotent."""
        ...

    async def reconcile(self, keep: Mapping[str, Sequence[Attachment]]) -> None:
        """After a crash: removes networks of containers that are not listed, and restores those of listed ones.

        Each that stays is named with the networks that it is on.
        """
        ...


class Volumes(Protocol):
    """The node's volumes (``worker.volumes.local`` is it)."""

    async def acquire(  # noqa: PLR0913 - one value each
        self,
        mount: Mount,
        container_id: str,
        *,
        layers: Sequence[str],
        is_task: bool = False,
        is_kept: bool = False,
        slot: SlotVolumes | None = None,
        guard: VolumeGuard | None = None,
    ) -> VolumePlace:
        """The volume of a mount; creates it, and fills it from the image, if it does not exist.

        Without a source it is an anonymous one: a new one, or that of ``slot``. ``layers`` are the image's, topmost
        first. With ``is_kept`` a new anonymous volume is durable, and only ``release`` with ``discard`` removes it.

        Raises:
            ConflictError: it is missing, or it is stale and the container is a task's.
            UnavailableError: it is being moved.
            InvalidInputError: a name, driver or option that cannot be.
            SystemFailureError: the machine refused; nothing was made.
        """
        ...

    def options(self, name: str) -> Mapping[str, str]:
        """The driver options of a volume; empty for a plain directory."""
        ...

    def hold(
        self, name: str, container_id: str, *, is_task: bool = False, read_only: bool = False
    ) -> None:
        """Registers, after a restart, that a container uses a volume."""
        ...

    def writing(self, names: Collection[str]) -> AbstractAsyncContextManager[None]:
        """Marks a copy into these volumes, once no backup or standby holds any of them.

        Raises:
            UnavailableError: one is being moved.
        """
        ...

    async def begin(
        self, name: str, container_id: str, *, destination: str, read_only: bool
    ) -> None:
        """Mounts the volume's file system, if its options name one, before the container starts.

        Raises:
            NotFoundError: it has been removed.
            ConflictError: it is missing, or it is stale and the container is a task's.
            UnavailableError: it is being moved.
            SystemFailureError: it cannot be mounted.
        """
        ...

    async def end(self, container_id: str) -> None:
        """Unmounts the volumes of a container that has ended; idempotent."""
        ...

    async def release(
        self, container_id: str, *, keep_anonymous: bool = False, discard: Collection[str] = ()
    ) -> None:
        """Removes the anonymous volumes of a removed container, or keeps them on request; named ones stay."""
        ...

    async def sweep(self, running: Collection[str] = ()) -> None:
        """After a crash: removes unused anonymous volumes, and mounts of containers that do not run."""
        ...


class HostPorts(Protocol):
    """Published ports of containers that are not tasks (a ``worker.balancer.port_owners.PortOwner`` is it)."""

    async def sync(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        """Publishes exactly these ports of containers; returns those that could not be published, with reasons.

        Raises:
            SystemFailureError: the kernel refused; the next call makes everything anew.
        """
        ...

    async def change(
        self, released: Collection[Key], wanted: Sequence[PublishedPort]
    ) -> Sequence[PortFault]:
        """Releases some of these ports and publishes others, after the first ``sync``; returns faults in the same way.

        Raises:
            SystemFailureError: the kernel refused; the next ``sync`` makes everything anew.
        """
        ...
