"""Runs the commands of RUN: containers of the node's own runtime, of which nothing is left but a writable layer."""

import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_whole
from common.engine_api.network_request import find_network
from common.errors import InvalidInputError, SystemFailureError
from common.model.container_spec import ContainerSpec
from common.model.network import Network
from common.system.clock import Clock
from worker.build.interfaces import BuildFailedError, BuildOptions
from worker.build.stage_state import RunCommand
from worker.containers.assembly import Assembler, EngineBackends
from worker.containers.bundle import SHM_BYTES, bundle_of
from worker.containers.oom_order import KILLED_FIRST
from worker.containers.record import Container, ContainerConfig, HostOptions
from worker.images.config import ResolvedImage
from worker.network.attachment import Join, Sandbox
from worker.runtime.bundle import Bundle, BundleMount, Exit, LogOptions

HOSTNAME: Final = "buildkitsandbox"
"""As with BuildKit: the same for each build, for some programs write it down."""
PIDS_MAX: Final = 4096
"""Processes of one command, unless the build has a limit of its own."""
RESERVE_BYTES: Final = 512 * 1024 * 1024
RESERVE_PERCENT: Final = 2
"""A command is ended when the disk has less than both left: the node needs them."""
DISK_LOOK_SECONDS: Final = 1.0
_MODES: Final = {
    "": "bridge",
    "default": "bridge",
    "bridge": "bridge",
    "none": "none",
    "host": "host",
}

Output = Callable[[int, bytes], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandMounts:
    """What ``RUN --mount`` gives a command."""

    mounts: tuple[BundleMount, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict)


class CommandRunner:
    """Runs commands, each in a directory of its own."""

    def __init__(
        self,
        assembler: Assembler,
        backends: EngineBackends,
        clock: Clock,
        networks: Callable[[], Sequence[Network]],
    ) -> None:
        """``networks`` are those of this node, for commands that are to run on one of them."""
        self._assembler, self._backends, self._clock = assembler, backends, clock
        self._networks = networks
        self.reserve_of = reserve_of

    async def run(
        self,
        step_id: str,
        command: RunCommand,
        mounts: CommandMounts,
        *,
        layers: Sequence[str],
        options: BuildOptions,
        output: Output,
    ) -> None:
        """Runs a command to its end; what it has written is in the step's directory. Cancelled, it is killed.

        Raises:
            BuildFailedError: it failed.
            SystemFailureError: the machine refused, or its disk is nearly full.
        """
        container = self._container(step_id, command, options)
        async with self._sandbox(container) as sandbox:
            self._assembler.write_etc(container, sandbox)
            bundle = self._bundle(container, sandbox, layers, options)
            environment = [
                f"{k}={v}" for k, v in {**command.proxies, **command.env, **mounts.env}.items()
            ]
            bundle = replace(
                bundle, env=tuple(environment), mounts=(*bundle.mounts, *mounts.mounts)
            )
            async with run_alongside(
                self._watch_disk(Path(self._assembler.paths(step_id).directory))
            ):
                ended = await self._run(bundle, output)
        if ended.code:
            words = " ".join(command.argv)
            why = " (it ran out of memory)" if ended.oom_killed else ""
            raise BuildFailedError(
                f'process "{words}" did not complete successfully: exit code: {ended.code}{why}',
                exit_code=ended.code,
                command="" if ended.oom_killed else words,
            )

    async def _run(self, bundle: Bundle, output: Output) -> Exit:
        runtime = self._backends.runtime
        streams = await runtime.attach(bundle.id, before_start=True, with_input=False)
        with closing(streams):
            try:
                await run_whole(runtime.start(bundle))  # one that is half started cannot be ended
            except InvalidInputError as error:
                raise BuildFailedError(error.message, exit_code=127) from error
            while (piece := await streams.read()) is not None:
                output(*piece)
        return await runtime.wait(bundle.id)

    @asynccontextmanager
    async def _sandbox(self, container: Container) -> AsyncIterator[Sandbox | None]:
        """A network for the command; in the end its processes, network and files of /etc are gone."""
        try:
            yield await run_whole(self._assembler.attach(container))
        finally:
            await run_whole(self._end(container.id))

    async def _end(self, step_id: str) -> None:
        if step_id in await self._backends.runtime.running():
            await self._backends.runtime.kill(step_id)
            await self._backends.runtime.wait(step_id)
        await self._assembler.teardown(step_id)

    def _container(self, step_id: str, command: RunCommand, options: BuildOptions) -> Container:
        if command.network == "host" != options.network:
            raise InvalidInputError(
                "network.host is not allowed: RUN --network=host would give the command the host's network",
                hint="use --network host to allow it for the whole build",
            )
        wanted = command.network if command.network not in ("", "default") else options.network
        network = _MODES.get(wanted, wanted)
        joins = () if wanted in _MODES else (self._join(wanted),)
        hosts = []
        for line in options.extra_hosts:
            name, _, address = line.replace("=", ":", 1).partition(":")
            hosts.append(f"{address.strip('[]')} {name}")
        config = ContainerConfig(
            name=f"build-{step_id[:12]}",
            spec=ContainerSpec(
                image="",
                hostname=HOSTNAME,
                hosts=tuple(hosts),
                ulimits=options.ulimits,
                oom_score_adj=KILLED_FIRST,
            ),
            network=network,
            joins=joins,
            host=replace(
                _security(options.security_options),
                shm_bytes=options.shm_size_bytes or SHM_BYTES,
                cgroup_parent=options.cgroup_parent,
            ),
        )
        return Container(
            id=step_id,
            config=config,
            image_id="",
            created_at=self._clock.now(),
            argv=command.argv,
            working_dir=command.directory,
            user=command.user,
        )

    def _join(self, name: str) -> Join:
        """A network of this node by name or id; any other name is for the managers to know."""
        found = find_network(self._networks(), name)
        if found is None:
            return Join(network_id=name, network_name=name)
        return Join(network_id=found.id, network_name=found.spec.name)

    def _bundle(
        self,
        container: Container,
        sandbox: Sandbox | None,
        layers: Sequence[str],
        options: BuildOptions,
    ) -> Bundle:
        bundle = bundle_of(
            container,
            ResolvedImage(id="", layers=tuple(layers)),
            sandbox,
            self._assembler.paths(container.id),
            remap=self._backends.remap,
            hardware=self._backends.hardware,
        )
        limits = replace(options.limits, pids=options.limits.pids or PIDS_MAX)
        return replace(bundle, limits=limits, log=LogOptions(path=""))

    async def _watch_disk(self, place: Path) -> None:
        while True:
            disk = os.statvfs(place)
            free = disk.f_bavail * disk.f_frsize
            if free < self.reserve_of(disk.f_blocks * disk.f_frsize):
                raise SystemFailureError(
                    f"no space left on device: the disk of {place.parent} has {free >> 20} MiB left",
                    hint="free up space with docker system prune",
                )
            await self._clock.sleep(DISK_LOOK_SECONDS)


def reserve_of(disk_bytes: int) -> int:
    """How much of a disk of this size a command has to leave."""
    return min(RESERVE_BYTES, disk_bytes * RESERVE_PERCENT // 100)


def _security(wanted: Sequence[str]) -> HostOptions:
    """``--security-opt``: what takes a filter away.

    Raises:
        InvalidInputError: another option.
    """
    found = HostOptions()
    for option in wanted:
        name, _, value = option.replace("=", ":", 1).partition(":")
        if (name, value) == ("seccomp", "unconfined"):
            found = replace(found, seccomp_profile=value)
        elif name == "apparmor":
            found = replace(found, apparmor_profile=value)
        else:
            raise InvalidInputError(
                f"invalid --security-opt for a build: {option!r}",
                hint="use seccomp=unconfined or apparmor=PROFILE",
            )
    return found
