"""The commands of stories about volumes."""

from common.errors import SwarmdError
from common.model.container_spec import Driver, Mount, VolumeOptions
from common.model.node import Availability
from common.model.task import TaskState
from common.model.volume import MovePhase
from common.services.volume_labels import DRAIN_VOLUMES, PIN, WAIT
from manager.data.moves import requests, transitions
from manager.volumes.problems import copy_state, services_of, volume_problems
from manager.volumes.warnings import abandonment_warnings, service_warnings
from tests.support.fake_disks import FakeVolume
from tests.support.world import World

_OPTIONS = {
    "nfs": VolumeOptions(driver_config=Driver(options={"type": "nfs", "device": ":/export"})),
    "cache": VolumeOptions(labels={PIN: "false"}),
}


def mount_of(text: str) -> Mount:
    """``data``, ``data:ro``, ``data:nfs``, ``data:cache``, ``data-SLOT``."""
    name, _, mode = text.partition(":")
    return Mount(
        source=name.replace("SLOT", "{{.Task.Slot}}"),
        target=f"/{name}",
        read_only=mode == "ro",
        volume_options=_OPTIONS.get(mode),
    )


class VolumeCommands:
    def __init__(self, world: World) -> None:
        self._world, self._state, self._disks = world, world.state, world.disks

    async def upgrade(self, *old_nodes: str) -> None:
        """The swarm starts to track volumes; these nodes keep the previous release."""
        await self._world.upgrade(*old_nodes)

    async def write(self, service: str, row: str) -> None:
        """Each running task of the service writes a row to its volumes."""
        for task in list(self._state.tasks_of_service(service)):
            if task.status.state is TaskState.RUNNING:
                for _, volume in self._disks.mount(task, self._world.clock.now()):
                    volume.rows.append(row.replace("SLOT", str(task.slot)))
                await self._world.poke_disks(task.node_id)

    async def disk(self, node_id: str, name: str, *rows: str) -> None:
        """Creates a volume by hand, with rows or as ``nfs``. ``removed`` removes it; ``lost`` loses its directory."""
        disk = self._disks.of(node_id)
        if rows == ("removed",):
            del disk[name]
        elif rows == ("lost",):
            disk[name].is_missing, disk[name].rows = True, []
        else:
            disk[name] = FakeVolume(created_at=self._world.clock.now(), rows=list(rows))
            disk[name].options_digest = "nfs" if rows == ("nfs",) else ""
        await self._world.poke_disks(node_id)

    async def rejoin(self, old_id: str, new_id: str, hostname: str = "") -> None:
        """The host of a removed node joins again, with its disk."""
        self._disks.disks[new_id] = self._disks.disks.pop(old_id)
        await self._world.add_node(new_id, hostname=hostname or old_id)

    async def reboot(self, node_id: str) -> None:
        """``node drain --volumes wait``."""
        labels = {DRAIN_VOLUMES: WAIT}
        await self._world.change_node(node_id, availability=Availability.DRAIN, labels=labels)

    async def fault(self, node_id: str, phase: str = "", *words: str) -> None:
        """Moves to the node fail in this phase; without one they work again."""
        self._disks.errors.pop(node_id, None)
        if phase:
            self._disks.errors[node_id] = MovePhase(phase), " ".join(words)

    async def move(self, name: str, node_id: str) -> str:
        try:
            copy = requests.source_of_move(self._state, name, None)
            move_id = f"move{self._state.index}"
            changes = requests.move(self._state, copy, self._state.nodes[node_id], move_id)
        except SwarmdError as error:
            return f"error: {error}"
        await self._world.store.propose(changes)
        return ""

    async def cancel(self) -> None:
        (move,) = (move for move in self._state.moves.values() if move.is_active)
        now = self._world.clock.now()
        await self._world.store.propose(transitions.fail(self._state, move, "cancelled", now))

    async def use(self, name: str, node_id: str, *flags: str) -> str:
        node, now = self._state.nodes[node_id], self._world.clock.now()
        try:
            changes, warnings = requests.use(self._state, name, node, now, may_be_empty=bool(flags))
        except SwarmdError as error:
            return f"error: {error}"
        await self._world.store.propose(changes)
        return "\n".join(warnings)

    async def volumes(self, *names: str) -> str:
        """Name, node, state, services and rows of each copy."""
        lines = []
        for _, copy in sorted(self._state.copies.items()):
            if copy.name in names or not names:
                on_disk = self._disks.of(copy.node_id).get(copy.name)
                lines.append(
                    f"{copy.name:7} {copy.node_id:3} {copy_state(self._state, copy)[0]:8} "
                    f"{','.join(services_of(self._state, copy)) or '-':11} "
                    f"[{' '.join(on_disk.rows) if on_disk else ''}]"
                )
        return "\n".join(lines) or "no volumes"

    async def where(self, *services: str) -> str:
        """The node of each slot's running task, or why it waits."""
        lines = []
        for service in services:
            tasks = self._state.tasks_of_service(service)
            for task in sorted(tasks, key=lambda task: (task.slot, task.node_id)):
                if (
                    task.desired_state <= TaskState.RUNNING
                    and task.status.state <= TaskState.RUNNING
                ):
                    shown = task.node_id or f"waits: {task.status.err}"
                    lines.append(f"{service}.{task.slot} {shown}")
        return "\n".join(lines) or "no tasks"

    async def warnings(self, name: str) -> str:
        """Those of a service, or of giving up a node."""
        state = self._state
        if name in state.nodes:
            return (
                "\n".join(abandonment_warnings(state, state.nodes[name], self._world.clock.now()))
                or "no warnings"
            )
        return "\n".join(service_warnings(state, state.services[name])) or "no warnings"

    async def problems(self) -> str:
        found = volume_problems(self._state, self._world.clock.now())
        return (
            "\n".join(f"{one.volume}, {one.state}: {one.reason}" for one in found) or "no problems"
        )
