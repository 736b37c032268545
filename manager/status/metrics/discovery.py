"""The targets for Prometheus' HTTP service discovery. Pure."""

import re
from collections.abc import Iterable
from typing import Any, Final

from common.features import METRICS, supports
from common.model.node import Node, node_name

PATH: Final = "/swarmd/metrics"
SWARM_INSTANCE: Final = "swarm"
ID_CHARACTERS: Final = 12
NAME_CHARACTERS_MAX: Final = 64


def targets(nodes: Iterable[Node], address: str, scheme: str) -> list[dict[str, Any]]:
    """One target for the swarm, and one for each node that has metrics, all at the manager's ``address``.

    A node chooses its hostname. So its ``instance`` ends with its id, and no node can take or change another's.
    """

    def target(path: str, labels: dict[str, str]) -> dict[str, Any]:
        common = {"__scheme__": scheme, "__metrics_path__": f"{PATH}/{path}"}
        return {"targets": [address], "labels": {**common, **labels}}

    found = [target("swarm", {"instance": SWARM_INSTANCE})]
    for node in nodes:
        if supports(node, METRICS):
            name = re.sub(r"[^A-Za-z0-9_.-]", "_", node_name(node)[:NAME_CHARACTERS_MAX])
            labels = {
                "instance": f"{name}@{node.id[:ID_CHARACTERS]}",
                "node_name": name,
                "__meta_swarmd_node_id": node.id,
                "__meta_swarmd_node_role": node.spec.role.value,
            }
            found.append(target(f"nodes/{node.id}", labels))
    return found
