"""``GET /swarmd/networks/verify``: compares the network state of every node with the store.

```
 store ── ExpectedRecords ─▶ digests by key ─┐
                                             ├─▶ compared ─▶ problems by node
 every node ── GET …/report ─▶ digests, what its kernel has otherwise ─┘
```

The store changes while the nodes answer, so a node that differs is queried again before it is reported.
"""

import asyncio
import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from aiohttp import web

from common.engine_api.http import json_response
from common.engine_api.network_report import REPORT_PATH, NetworkReport, from_json, path_to_json
from common.errors import SwarmdError, UnavailableError
from common.model.node import Node, NodeState
from common.system.clock import Clock
from manager.api.interfaces import ExpectedRecords, LocalEngine, RunningManager, SwarmNode
from manager.api.manager_access import manager_of
from manager.cluster.forwarding.node_request import get_from_node

AT_A_TIME: Final = 32
"""Nodes that are queried at the same time."""
TRIES_MAX: Final = 6
PAUSE_SECONDS: Final = 1.0
"""The pause before a node with differences is queried again."""
ANSWER_SECONDS_MAX: Final = 30.0
ANSWER_BYTES_MAX: Final = 32 * 1024 * 1024
"""A record takes about 80 bytes."""
PROBLEMS_MAX: Final = 100
"""The most reported problems per node."""
Json = dict[str, Any]


class NetworkVerify:
    """The handler of ``/swarmd/networks/verify``."""

    def __init__(self, node: SwarmNode, engine: LocalEngine, clock: Clock) -> None:
        self._node, self._engine, self._clock = node, engine, clock

    async def verify(self, request: web.Request) -> web.Response:
        """Queries all nodes, or the one with the ID ``node``. A node that is not up is listed as not checked."""
        manager = manager_of(self._node)
        places = asyncio.Semaphore(AT_A_TIME)
        at_first = manager.expected_records()
        nodes = sorted(manager.store.state.nodes.values(), key=lambda node: node.id)
        if wanted := request.query.get("node"):
            nodes = [node for node in nodes if node.id == wanted]

        async def one(node: Node) -> Json:
            async with places:
                return await self._verify(manager, node, at_first)

        async with asyncio.TaskGroup() as group:
            requested = [group.create_task(one(node)) for node in nodes]
        return json_response({"Nodes": [task.result() for task in requested]})

    async def _verify(self, manager: RunningManager, node: Node, records: ExpectedRecords) -> Json:
        shown = {"ID": node.id, "Hostname": node.description.hostname, "State": node.status.state}
        if node.status.state is not NodeState.READY:
            return {**shown, "Checked": False, "Problems": []}
        problems: list[tuple[str, str]] = []
        report = NetworkReport()
        for number in range(TRIES_MAX):
            if number:
                await self._clock.sleep(PAUSE_SECONDS)
                records = manager.expected_records()
            try:
                report = await self._ask(manager, node.id)
            except SwarmdError as error:
                problems = [("", f"cannot query the node: {error}")]
            else:
                expected = records.digests(node.id)
                problems = [*report.differences, *differences(expected, report.digests)]
            if not problems:
                break
        networks = manager.store.state.networks
        nodes = manager.store.state.nodes
        paths = [path_to_json(path) for path in report.paths or () if path.node_id in nodes]
        return {
            **shown,
            **({"Paths": paths} if paths else {}),
            "Checked": True,
            "Problems": [
                {
                    "NetworkID": network,
                    "Network": networks[network].spec.name if network in networks else network,
                    "Problem": problem,
                }
                for network, problem in problems
            ],
        }

    async def _ask(self, manager: RunningManager, node_id: str) -> NetworkReport:
        if node_id == self._node.node_id:
            return await self._engine.network_report()
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                opening = manager.tunnels.open(node_id)
                return _report(await get_from_node(opening, REPORT_PATH, ANSWER_BYTES_MAX))
        except TimeoutError:
            raise UnavailableError("no response") from None


def differences(expected: Mapping[str, str], known: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """The differences between a node's records and the store: network id and description."""
    wrong = sorted(
        key for key in expected.keys() | known.keys() if expected.get(key) != known.get(key)
    )
    for key in wrong[:PROBLEMS_MAX]:
        network = key.split("/")[1] if not key.startswith("node/") else ""
        if key not in known:
            yield network, f"record {key} is missing on the node"
        elif key not in expected:
            yield network, f"record {key} is on the node but no longer in the store"
        else:
            yield network, f"record {key} on the node differs from the store"
    if len(wrong) > PROBLEMS_MAX:
        yield "", f"{len(wrong) - PROBLEMS_MAX} more records differ from the store"


def _report(body: bytes) -> NetworkReport:
    try:
        return from_json(json.loads(body))
    except ValueError as error:
        raise UnavailableError(f"unexpected response: {error}") from error
