"""The ports of services that some nodes cannot publish, as ``status`` and deploys word them. Pure."""

from collections.abc import Iterable

from common.model.endpoint import Protocol
from common.model.node import Node, NodeState, node_name
from common.model.service import Service
from common.text.wording import named


class BlockedPorts:
    """The reports of the nodes that are ready, by port."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._names: dict[tuple[Protocol, int], dict[str, list[str]]] = {}
        """Of the nodes, by port and cause."""
        for node in nodes:
            if node.status.state is NodeState.READY:
                for blocked in node.description.host.blocked_ports:
                    causes = self._names.setdefault((blocked.protocol, blocked.port), {})
                    causes.setdefault(blocked.cause, []).append(node_name(node))

    def reasons(self, service: Service) -> list[str]:
        """Where and why ports of this service are not published."""
        reasons = [
            f"{named('node', sorted(names))}: {cause}"
            for port in service.endpoint.ports
            for cause, names in self._names.get((port.protocol, port.published_port), {}).items()
        ]
        return sorted(reasons)

    def warnings(self, service: Service) -> list[str]:
        """The same for a deploy."""
        return [
            f"service {service.spec.name} is not published on {reason}"
            for reason in self.reasons(service)
        ]
