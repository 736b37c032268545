"""Tests the ports between hosts before they join, and opens them in ufw or firewalld."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cli.swarmctl.cluster import flows
from cli.swarmctl.cluster.checks import Problem
from cli.swarmctl.cluster.facts import MANAGER_PORT, Swarm, Target
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError
from cli.swarmctl.cluster.release import Release
from cli.swarmctl.cluster.ssh import HostError
from cli.swarmctl.cluster.traffic import INSTALLED_PYTHON, Endpoint, probing

PROBE_PYTHON_MIN: Final = (3, 9)


@dataclass(frozen=True)
class Ports:
    """The ports of the hosts of one command."""

    fleet: Fleet
    release: Release
    swarm: Swarm | None
    data_path_port: int
    is_encrypted: bool = False

    def problems(self, targets: Sequence[Target], *, will_open: bool = False) -> list[Problem]:
        """Ports that are in use or closed. With ``will_open``, those behind ufw or firewalld may still be closed."""
        if not any(target.is_new for target in targets):
            return []
        endpoints = {
            target.name: Endpoint(
                address=target.address,
                ports=self._of(target) if target.is_new else (),
                python=target.facts.python if can_probe(target) else INSTALLED_PYTHON,
            )
            for target in targets
        }
        excused = {target.name for target in targets if will_open and target.facts.firewall}
        try:
            with probing(self.fleet, self.release, endpoints) as probes:
                busy = probes.busy_ports
                lost = probes.lost(
                    [
                        flow
                        for flow in flows.host_flows(targets, self.swarm, self.data_path_port)
                        if flow.destination not in excused
                        and flow.port not in busy[flow.destination]
                    ]
                )
        except ProblemsError as error:
            return error.problems
        in_use = [
            Problem(
                name, f"another program, such as Docker Swarm, uses {', '.join(ports)}: stop it"
            )
            for name, ports in busy.items()
            if ports
        ]
        lost = self._needed(lost, targets) if self.is_encrypted else lost
        return [*in_use, *flows.closed_port_problems(lost, targets)]

    def _needed(self, lost: Sequence[flows.Flow], targets: Sequence[Target]) -> list[flows.Flow]:
        """With encryption, nothing uses the VXLAN port, and workers need only outgoing connections."""
        managers = {target.name for target in targets if flows.manager_port(target, self.swarm)}
        return [
            flow
            for flow in lost
            if flow.destination in managers and flow.port != f"{self.data_path_port}/udp"
        ]

    def open(self, targets: Sequence[Target]) -> None:
        """Opens the ports of each host to the other nodes. Workers get the manager port too, for a later promotion."""
        by_name = {target.name: target for target in targets}
        known = {target.node_id for target in targets}
        others = (
            [node for node in self.swarm.nodes.values() if node.id not in known]
            if self.swarm
            else []
        )
        addresses = {target.address for target in targets} | {
            node.address for node in others if node.is_ready
        }

        def open_ports(name: str) -> None:
            target = by_name[name]
            self.fleet.show(name, f"opening ports in {target.facts.firewall}")
            manager_port = flows.manager_port(target, self.swarm) or MANAGER_PORT
            ports = flows.node_ports(target, self.data_path_port, manager_port)
            try:
                commands = flows.firewall_commands(
                    target.facts.firewall, ports, addresses - {target.address, ""}
                )
                self.fleet.sessions[name].run_script("\n".join(["set -e", *commands]))
            except (HostError, ValueError) as error:
                raise HostError(
                    f"cannot open the ports in {target.facts.firewall}: {error}"
                ) from error

        self.fleet.each([target.name for target in targets if target.facts.firewall], open_ports)

    def _of(self, target: Target) -> list[str]:
        return flows.node_ports(target, self.data_path_port, flows.manager_port(target, self.swarm))


def can_probe(target: Target) -> bool:
    """Whether the host can run the probe before swarmd is installed."""
    return target.facts.python_version >= PROBE_PYTHON_MIN
