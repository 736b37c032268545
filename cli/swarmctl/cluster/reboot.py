"""``cluster reboot``: a rolling reboot. Each node in turn is paused, hands over its volumes, is drained and reboots.

Two node labels record the progress, so that a run from any machine resumes it.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

from typing_extensions import override

from cli.swarmctl.client import Client
from cli.swarmctl.cluster import inventory as inventories
from cli.swarmctl.cluster.checks import Problem, reboot_problems
from cli.swarmctl.cluster.facts import Node, Swarm
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError
from cli.swarmctl.cluster.inventory import Inventory
from cli.swarmctl.cluster.reboot_plan import (
    Boot,
    Json,
    handovers,
    is_unfinished,
    reboot_order,
    volume_plan,
    why_skipped,
)
from cli.swarmctl.cluster.release import REMOTE, Release
from cli.swarmctl.cluster.restarts import HEALTHY_SECONDS_MAX, Restarts, swarm_problems
from cli.swarmctl.cluster.rollout import is_needed_for_quorum
from cli.swarmctl.cluster.ssh import HostError, Session
from cli.swarmctl.cluster.survey import Survey, survey
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.status_screen import StatusScreen
from common.labels.table import DRAIN_DEADLINE, DRAIN_VOLUMES, REBOOT_AVAILABILITY, REBOOT_BOOT_ID
from common.operation import OperationState, Status

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
SETTLE_SECONDS_MAX: Final = 60.0
"""For services to be up before the first reboot, and before one that ends the quorum."""
LOGIN_PAUSE_SECONDS: Final = 6.0
"""Between attempts to reach a host that boots: ``ufw limit`` blocks six connections in 30 seconds."""


def reboot_hosts(  # noqa: PLR0913 - the command's flags
    fleet: Fleet, release: Release, inventory: Inventory, members: Collection[str],
    *, if_required: bool, timeout: float, dry_run: bool,
) -> list[str]:  # fmt: skip
    """Returns the lines to print at the end.

    Raises:
        ProblemsError: a check or a step has failed.
    """
    found = survey(fleet, release, inventory, dict.fromkeys(members, ""))
    swarm = found.swarm
    problems = swarm_problems(found, reboot_problems(found.targets, swarm), ())
    if problems or swarm is None:
        raise ProblemsError(problems)
    reboot = _Reboot(fleet, found, swarm, timeout)
    script = f"if_required={'yes' * if_required}\n{release.text(f'{REMOTE}/boot.sh')}"
    fleet.each(found.hosts, partial(reboot.inspect, script))
    count = len(reboot.boot_ids)
    fleet.say(fleet.one(found.managers[0], lambda _: "\n".join(reboot.plan())))
    reboot.check_services()
    if dry_run:
        return ["All checks passed. Nothing was changed."]
    hosts, managers = dict(found.hosts), tuple(found.managers)
    inventories.save(replace(inventory, cluster_id=swarm.id, hosts=hosts, managers=managers))
    fleet.has_changed = True
    reboot.run()
    return [
        f"Rebooted {count} of {len(hosts)} hosts. All services are up, and all standbys are current."
    ]


def _read_boot(session: Session, script: str) -> Boot:
    values = dict(line.partition("=")[::2] for line in session.run_script(script).splitlines())
    required = values.get("required")
    if not (values.get("id") and values.get("uptime", "").isdecimal()):
        raise HostError("cannot read its boot ID and uptime from /proc")
    if "starts_swarmd" not in values:
        raise HostError("systemd would not start swarmd at boot: run systemctl enable swarmd")
    if required not in (None, "yes", "no"):
        raise HostError(f"cannot tell whether it needs a reboot ({required}): omit --if-required")
    return Boot(values["id"], int(values["uptime"]), required == "yes" if required else None)


class _HostLine(StatusScreen):
    """Shows an operation in the progress line of a host."""

    def __init__(self, fleet: Fleet, name: str) -> None:
        super().__init__(is_quiet=True)
        self._fleet, self._name = fleet, name

    @override
    def show(self, status: Status) -> None:
        if status.waits_for:
            self._fleet.show(self._name, f"waiting for {status.waits_for[0]}")


class _Reboot:
    """One run. Hosts are named by their ssh destinations."""

    def __init__(self, fleet: Fleet, found: Survey, swarm: Swarm, timeout: float) -> None:
        self._fleet, self._found, self._swarm, self._timeout = fleet, found, swarm, timeout
        self._restarts = Restarts(fleet, found)
        self._pending = {node.id for node in swarm.nodes.values() if is_unfinished(node)}
        self._handed_over: set[str] = set()
        self._warned: set[str] = set()
        self.boot_ids: dict[str, str] = {}
        """Of the hosts to reboot."""

    def inspect(self, script: str, name: str) -> None:
        """Decides whether a host is to reboot, and checks that the command could continue afterwards."""
        session, node = self._fleet.sessions[name], self._node(name)
        boot = _read_boot(session, script)
        if why := why_skipped(node, boot):
            self._fleet.show(name, f"skipped: {why}")
            return
        if BOOT_ID.exists() and BOOT_ID.read_text().strip() == boot.id:
            raise HostError("swarmctl runs on this host: run it on a machine outside the swarm")
        session.disconnect()
        try:
            session.connect()
        except HostError as error:
            raise HostError(
                f"{error}\nAfter the reboot, ssh must log in without a prompt: use ssh-agent"
            ) from error
        self.boot_ids[name] = boot.id
        self._pending.add(node.id)
        self._fleet.show(name, "checked")

    def plan(self) -> Iterator[str]:
        """The hosts in their present order, and what each reboot costs."""
        yield "Plan, one host at a time:" if self._pending else "No host needs a reboot."
        swarm, volumes = self._swarm, self._get("/swarmd/volumes")
        for node in reboot_order(swarm, self._pending, volumes):
            name = self._restarts.names[node.id]
            if name not in self.boot_ids:
                yield f"  {name}: restore the availability of {node.hostname}"
                continue
            yield f"  {name}: reboot {'leader' if node.is_leader else node.role} {node.hostname}"
            targets, warnings = self._preview(node, volumes)
            yield from (f"    {line}" for line in volume_plan(node, volumes, targets))
            if is_needed_for_quorum(swarm, node):
                warnings.append(
                    "until it is back there is no quorum: the API is unavailable, and no task is replaced"
                )
                if swarm.is_autolocked:
                    warnings.append("if this command is interrupted, you need the unlock key")
            yield from (f"    WARNING: {text}" for text in warnings)

    def check_services(self) -> None:
        """Refuses a swarm that would fail the check after the first reboot. An unfinished node may be the cause."""
        if any(map(is_unfinished, self._swarm.nodes.values())):
            return
        name = self._found.managers[0]
        seconds = min(self._timeout, SETTLE_SECONDS_MAX)
        try:
            self._await(name, Operation("reboot", self._node(name).id), seconds)
        except HostError as error:
            advice = "Repair that first, or scale the service to 0; see swarmctl status"
            raise ProblemsError([Problem("swarm", f"{error}\n{advice}")]) from error

    def run(self) -> None:
        """The leader and the volumes move, so the order is decided again for each host."""
        fleet, managers = self._fleet, self._found.managers
        while self._pending:
            self._swarm = self._restarts.healthy_swarm(())
            if self._swarm.nodes.keys() != self._restarts.names.keys():
                raise ProblemsError(
                    [Problem("swarm", "a node has joined or was removed meanwhile")]
                )
            volumes = fleet.one(managers[0], lambda _: self._get("/swarmd/volumes"))
            node = reboot_order(self._swarm, self._pending, volumes)[0]
            fleet.one(self._restarts.names[node.id], self._take_turn)
            self._pending.remove(node.id)
        self._swarm = self._restarts.healthy_swarm(())
        fleet.each(managers, self._hand_back)
        removed = {REBOOT_BOOT_ID.name: "", REBOOT_AVAILABILITY.name: ""}
        for name in self._found.hosts:
            if REBOOT_BOOT_ID.name in self._node(name).labels:
                fleet.one(name, partial(self._update, labels=removed))

    def _take_turn(self, name: str) -> None:
        node = self._node(name)
        former = node.labels[REBOOT_AVAILABILITY.name] if is_unfinished(node) else node.availability
        restore = partial(self._update, name, former, labels={REBOOT_AVAILABILITY.name: ""})
        self._fleet.left_behind = (
            f"Node {node.hostname} may take no tasks until you resume, "
            f"or run swarmctl node update --availability {former} {node.hostname}."
        )
        if boot_id := self.boot_ids.get(name):
            # A paused node gets no new standby, and those that it keeps move while its services still run.
            marks = {REBOOT_BOOT_ID.name: boot_id, REBOOT_AVAILABILITY.name: former}
            self._update(name, "pause" if node.is_active else "", labels=marks)
            if node.availability != "drain":
                targets, _ = self._preview(node, self._get("/swarmd/volumes"))
                self._hand_over(name, targets)
                self._await(name, Operation("reboot", node.id, {"step": "leave"}))
            try:
                unlock_key = self._drain_and_reboot(name, boot_id)
            except HostError:
                restore()  # the host stays up, so its services need not wait
                self._fleet.left_behind = ""
                raise
            self._await_return(name, boot_id, unlock_key)
        restore()
        self._fleet.left_behind = ""
        self._await_ready(name)
        self._fleet.show(name, "rebooted" if boot_id else "ready")

    def _await_ready(self, name: str) -> None:
        """Restore points survive a reboot during their transfer, so its timeout is no failure."""
        node_id = self._node(name).id
        self._await(name, Operation("reboot", node_id))
        status = self._follow(name, Operation("reboot", node_id, {"points": "1"}), self._timeout)
        for warning in sorted(set(status.warnings) - self._warned):
            self._fleet.say(f"WARNING: {warning}")
        self._warned.update(status.warnings)

    def _preview(self, node: Node, volumes: Json) -> tuple[dict[str, str], list[str]]:
        """The handovers that are possible, and the managers' warnings."""
        plan = self._get(f"/swarmd/operations/reboot/{node.id}", step="plan")
        targets = handovers(self._swarm, node, volumes)
        for row in plan["Rows"]:
            targets.pop(row["Name"], None)
        return targets, plan["Warnings"]

    def _hand_over(self, name: str, targets: Mapping[str, str]) -> None:
        node = self._node(name)
        left = dict(targets)
        while left:
            volume, target = left.popitem()
            self._fleet.show(
                name, f"handing over volume {volume} to {self._swarm.nodes[target].hostname}"
            )
            try:
                with self._api() as client:
                    path = f"/swarmd/volumes/{quote(volume, safe='')}/move"
                    move = client.post(path, {"Node": target, "From": node.id})
                self._await(name, Operation("volume-move", move["ID"]))
            except HostError as error:
                raise HostError(
                    f"{error}\nTo leave the volume there, and stop its services for the reboot, "
                    f"run swarmctl node drain --volumes wait {node.hostname}"
                ) from error
            self._handed_over.update(move["Volumes"])
            left = {other: left[other] for other in left if other not in move["Volumes"]}

    def _hand_back(self, name: str) -> None:
        """Nothing can fail over from a manager that the quorum needs, so it does not keep what it was handed."""
        swarm, node = self._swarm, self._node(name)
        if not is_needed_for_quorum(swarm, node):
            return
        targets = {
            volume: target
            for volume, target in handovers(swarm, node, self._get("/swarmd/volumes")).items()
            if volume in self._handed_over and not is_needed_for_quorum(swarm, swarm.nodes[target])
        }
        if targets:
            self._hand_over(name, targets)
            self._await_ready(name)
            self._fleet.show(name, "ready")

    def _drain_and_reboot(self, name: str, boot_id: str) -> str:
        """Returns the unlock key, if the node will need it."""
        node = self._node(name)
        self._fleet.show(name, "draining")
        if node.availability != "drain":
            self._update(name, "drain", labels={DRAIN_VOLUMES.name: "wait"})
            # Services with volumes are already down, so tasks that cannot move must not use up the deadline.
            self._await(name, Operation("reboot", node.id, {"step": "drain"}))
            self._update(name, labels={DRAIN_DEADLINE.name: "0s"})
        for warning in self._await(name, Operation("drain", node.id)).warnings:
            self._fleet.say(f"WARNING: {warning}")
        if is_needed_for_quorum(self._swarm, node):
            # Only a leader sends traffic to new tasks. Some may need a stopped service, so a timeout is no failure.
            self._follow(name, Operation("reboot", node.id, {"step": "leave"}), SETTLE_SECONDS_MAX)
        try:
            swarm = self._restarts.healthy_swarm(())  # the drain may have taken minutes
        except ProblemsError as error:
            raise HostError("\n".join(map(": ".join, error.problems))) from error
        unlock_key, output = self._restarts.unlock_key(name, node, swarm), ""
        self._fleet.show(name, "rebooting")
        # The shutdown may close the connection first; the boot ID decides.
        with suppress(HostError):
            output = self._fleet.sessions[name].run(
                f'[ "$(cat {BOOT_ID})" != "$(cat)" ] || systemctl reboot 2>&1; echo "code=$?"',
                boot_id.encode(),
            )
        if output.endswith("code=1"):
            raise HostError(f"systemctl reboot failed: {output.removesuffix('code=1').strip()}")
        return unlock_key

    def _await_return(self, name: str, boot_id: str, unlock_key: str) -> None:
        fleet, session = self._fleet, self._fleet.sessions[name]

        def check() -> None:
            try:
                current = session.run(f"cat {BOOT_ID}")
            except HostError:
                fleet.stopwatch.sleep(LOGIN_PAUSE_SECONDS)
                raise
            if current.endswith(boot_id):
                raise HostError("it has not rebooted: its boot ID is unchanged")
            fleet.show(name, "waiting for the node")
            self._restarts.check_returned(name, self._node(name), unlock_key)

        try:
            fleet.retry(check, self._timeout)
        except HostError as error:
            raise HostError(
                f"did not come back within {self._timeout:.0f} s: {error}\n"
                f"Check its console. If it is lost, run swarmctl node recover {self._node(name).hostname}"
            ) from error

    def _await(self, name: str, operation: Operation, seconds: float = 0.0) -> Status:
        seconds = seconds or self._timeout
        status = self._follow(name, operation, seconds)
        if status.state is not OperationState.SUCCEEDED:
            waits = "; ".join(status.waits_for) or f"the {operation.kind}"
            raise HostError(status.reason or f"timed out after {seconds:.0f} s waiting for {waits}")
        return status

    def _follow(self, name: str, operation: Operation, seconds: float) -> Status:
        """A manager that answers late, as while a standby is copied, does not end the run."""
        screen, stopwatch = _HostLine(self._fleet, name), self._fleet.stopwatch
        deadline = stopwatch.read() + seconds

        def attempt() -> Status:
            with self._api() as client:
                left = max(deadline - stopwatch.read(), 1.0)
                return follow(client, operation, screen, timeout_seconds=left)

        return self._fleet.retry(attempt, seconds)

    def _update(self, name: str, availability: str = "", *, labels: Mapping[str, str]) -> None:
        """An empty value removes a label. The node's own reports change its version, so a conflict is retried."""
        path = f"/nodes/{self._found.hosts[name]}"

        def write() -> None:
            with self._api() as client:
                node = client.get(path)
                spec, version = node["Spec"], str(node["Version"]["Index"])
                merged = {**(spec.get("Labels") or {}), **labels}
                spec["Labels"] = {
                    key: text for key, text in merged.items() if text or key not in labels
                }
                spec["Availability"] = availability or spec["Availability"]
                client.post(f"{path}/update", spec, version=version)

        self._fleet.retry(write, HEALTHY_SECONDS_MAX)

    def _get(self, path: str, **query: str) -> Json:
        def read() -> Json:
            with self._api() as client:
                return dict(client.get(path, **query))

        return self._fleet.retry(read, HEALTHY_SECONDS_MAX)

    def _api(self) -> AbstractContextManager[Client]:
        """Any manager will do: none of these requests is sent while a host reboots."""
        return self._fleet.sessions[self._found.managers[0]].api()

    def _node(self, name: str) -> Node:
        return self._swarm.nodes[self._found.hosts[name]]
