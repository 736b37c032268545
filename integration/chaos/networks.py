"""The part of ``./test.sh chaos`` that hunts stale networks: random operations, then a look into every kernel.

Three managers and two workers. A round is ``OPERATIONS_PER_ROUND`` operations: networks come and go, services are made
on them, moved between them, scaled and removed, hosts are cut off and heal, swarmd is killed, the leader is killed.
Throughout no two live tasks have one address on a network, and no two services one virtual address or port. At the end
of a round all is healed, and ``swarmctl network verify`` must find every node as the store says.
"""

import os
import random
import subprocess
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from common.engine_client.client import ApiError, CannotConnectError
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for
from integration.support.network_cluster import verify

MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
OPERATIONS_PER_ROUND = 50
NETWORKS_MAX, SERVICES_MAX, REPLICAS_MAX = 4, 5, 4
SETTLED_SECONDS_MAX = 120.0
_ENDED = frozenset({"complete", "shutdown", "failed", "rejected", "remove", "orphaned"})


def hunt_stale_networks(seed: int, rounds: int) -> None:
    """So many rounds; stops at the first that goes wrong."""
    with lab(f"swarmd-x{os.getpid()}", MANAGERS + WORKERS) as cluster:
        cluster.start()
        cluster.form(MANAGERS, WORKERS, {"Dispatcher": {"HeartbeatPeriod": 10**9}})
        for host in cluster.hosts.values():
            host.import_hello("1")
        hunt = NetworksHunt(cluster, random.Random(seed))
        for number in range(1, rounds + 1):
            print(f"==> networks, round {number}: {hunt.round(OPERATIONS_PER_ROUND)}", flush=True)


class NetworksHunt:
    """A cluster and what is done to it."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self._networks: set[str] = set()
        self._services: dict[str, set[str]] = {}
        self._made = 0
        self._cut: str | None = None
        self._operations: Mapping[Callable[[], str], int] = {
            self._make_network: 2,
            self._remove_network: 1,
            self._make_service: 4,
            self._remove_service: 2,
            self._move_service: 3,
            self._scale: 4,
            self._cut_or_heal: 2,
            self._kill: 1,
            self._kill_leader: 1,
        }

    def round(self, operations: int) -> str:
        """Operations, and the questions. Gives a line about it."""
        done: Counter[str] = Counter()
        for _ in range(operations):
            act = self._rng.choices([*self._operations], [*self._operations.values()])[0]
            done[act()] += 1
            self._check_unique()
        self._cluster.heal()
        self._cut = None
        self._until_settled()
        verify(self._cluster, seconds=SETTLED_SECONDS_MAX)
        self._check_unique()
        return ", ".join(f"{count} {what}" for what, count in sorted(done.items()))

    # ------------------------------------------------------------------------ operations

    def _manager(self) -> Host:
        """One that leads and is not cut off."""
        among = [name for name in MANAGERS if name != self._cut]
        return self._cluster[self._cluster.leader(among)]

    def _ctl(self, *arguments: str) -> bool:
        """Whether it was done. What is refused for a leader that has just gone counts as not done."""
        done: subprocess.CompletedProcess[str] = self._manager().ctl(*arguments, check=False)
        return done.returncode == 0

    def _make_network(self) -> str:
        if len(self._networks) >= NETWORKS_MAX:
            return self._remove_network()
        self._made += 1
        name = f"n{self._made}"
        options = ("--opt", "encrypted") if self._rng.random() < 0.2 else ()
        if self._ctl("network", "create", "-d", "overlay", *options, name):
            self._networks.add(name)
        return "networks made"

    def _remove_network(self) -> str:
        used = set().union(*self._services.values()) if self._services else set()
        free = sorted(self._networks - used)
        if free and self._ctl("network", "rm", name := self._rng.choice(free)):
            self._networks.discard(name)
        return "networks removed"

    def _make_service(self) -> str:
        if len(self._services) >= SERVICES_MAX or not self._networks:
            return self._scale()
        self._made += 1
        name = f"s{self._made}"
        count = min(len(self._networks), self._rng.randint(1, 2))
        networks = self._rng.sample(sorted(self._networks), count)
        arguments = [argument for one in networks for argument in ("--network", one)]
        if self._rng.random() < 0.5:
            arguments += ["--publish", f"{8000 + self._made}:80"]
        replicas = str(self._rng.randint(1, REPLICAS_MAX))
        self._services[name] = set(networks)  # in doubt it is there
        if not self._ctl(
            "service", "create", "-d", "--name", name, "--replicas", replicas, *arguments,
            "--stop-grace-period", "1s", "--restart-delay", "100ms", "hello:1",
        ):  # fmt: skip
            self._ctl("service", "rm", name)
            self._services.pop(name)
        return "services made"

    def _remove_service(self) -> str:
        if self._services and self._ctl("service", "rm", name := self._any_service()):
            self._services.pop(name)
        return "services removed"

    def _move_service(self) -> str:
        if self._services and self._networks:
            name, network = self._any_service(), self._rng.choice(sorted(self._networks))
            had = self._services[name]
            if network not in had:
                had.add(network)
                self._ctl("service", "update", "-d", "--network-add", network, name)
            elif len(had) > 1 and self._ctl(
                "service", "update", "-d", "--network-rm", network, name
            ):
                had.discard(network)
        return "services moved"

    def _scale(self) -> str:
        if self._services:
            self._ctl(
                "service",
                "scale",
                "-d",
                f"{self._any_service()}={self._rng.randint(0, REPLICAS_MAX)}",
            )
        return "services scaled"

    def _cut_or_heal(self) -> str:
        if self._cut is not None:
            self._cluster.heal()
            self._cut = None
            return "cuts healed"
        self._cut = self._rng.choice(MANAGERS + WORKERS)
        self._cluster.cut(self._cut)
        return "hosts cut off"

    def _kill(self) -> str:
        name = self._rng.choice(WORKERS)
        self._cluster.kill(name)
        self._cluster.start(name)
        return "workers' swarmd killed"

    def _kill_leader(self) -> str:
        among = [name for name in MANAGERS if name != self._cut]
        name = self._cluster.leader(among)
        self._cluster.kill(name)
        self._cluster.start(name)
        return "leaders killed"

    def _any_service(self) -> str:
        return self._rng.choice(sorted(self._services))

    # ------------------------------------------------------------------------- questions

    def _check_unique(self) -> None:
        try:
            engine = self._manager().engine
            tasks, services = engine.get("/tasks"), engine.get("/services")
        except (ApiError, CannotConnectError, OSError):
            return  # a leader has just gone: the next operation asks again
        _each_once(
            "address", (place for task in tasks if _is_live(task) for place in _places(task))
        )
        _each_once("virtual address", (place for one in services for place in _virtual(one)))
        _each_once("port", (place for one in services for place in _ports(one)))

    def _until_settled(self) -> None:
        wait_for(
            "all nodes to be Ready",
            lambda: self._cluster.ready(self._manager()) == {*MANAGERS, *WORKERS},
            seconds=SETTLED_SECONDS_MAX,
        )
        for name in sorted(self._services):
            try:
                self._manager().wait_running(name, seconds=SETTLED_SECONDS_MAX, least=0)
            except AssertionError as error:
                shown = self._manager().ctl("service", "ps", "--no-trunc", name, check=False).stdout
                raise AssertionError(f"{error}\n{shown}") from error


def _each_once(what: str, found: Any) -> None:
    twice = {place: count for place, count in Counter(found).items() if count > 1}
    assert not twice, f"the same {what} more than once: {twice}"


def _is_live(task: dict[str, Any]) -> bool:
    return task["Status"]["State"] not in _ENDED


def _places(task: dict[str, Any]) -> list[tuple[str, str]]:
    return [
        (attachment["Network"]["ID"], address)
        for attachment in task.get("NetworksAttachments") or ()
        for address in attachment["Addresses"]
    ]


def _virtual(service: dict[str, Any]) -> list[tuple[str, str]]:
    found = service.get("Endpoint", {}).get("VirtualIPs") or ()
    return [(one["NetworkID"], one["Addr"]) for one in found if one.get("Addr")]


def _ports(service: dict[str, Any]) -> list[tuple[str, int]]:
    return [
        (port["Protocol"], port["PublishedPort"])
        for port in service.get("Endpoint", {}).get("Ports") or ()
    ]
