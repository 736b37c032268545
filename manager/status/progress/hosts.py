"""The warnings of a deploy about what nodes have found on their hosts. Pure."""

from collections.abc import Collection, Iterable
from typing import Final

from common.model.node import Node, NodeState, node_name
from common.model.service import Service
from common.operation import Status
from common.text.warning_lists import first_warnings
from manager.services.blocked_ports import BlockedPorts

WARNINGS_MAX: Final = 10


def with_host_warnings(
    status: Status, nodes: Collection[Node], deployed: Iterable[Service], *, is_confined: bool
) -> Status:
    """Adds why nodes do not apply changes, and the ports of the ``deployed`` services that they cannot publish.

    An error may quote other stacks, so a confined client does not get its text.
    """
    warnings = sorted(
        f"node {node_name(node)} cannot update its networks: "
        + ("`swarmctl status` shows an administrator why" if is_confined else error)
        for node in nodes
        if node.status.state is NodeState.READY
        for error in node.description.host.errors[:1]
    )
    blocked = BlockedPorts(nodes)
    warnings += (warning for service in deployed for warning in blocked.warnings(service))
    return status._replace(warnings=(*status.warnings, *first_warnings(warnings, WARNINGS_MAX)))
