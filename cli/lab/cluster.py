"""A cluster of hosts on one switch, each with its own swarmd; and the faults to inject into it.

```
 namespace NAME ── br0, where clients are
     │ m1            │ m2            │ w1        ports of the bridge, named like the hosts
 NAME-m1          NAME-m2         NAME-w1        each with a namespace, directories, a cgroup, a hostname
```

The machine's own network is not touched. Each host's unix socket works whatever happens to the network.
"""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from typing import Any, Generic, TypeVar

from cli.lab.conditions import HOME, Conditions
from cli.lab.host import Host, kill_programs
from cli.lab.leftovers import remove_trace_instances
from cli.lab.links import Switch
from cli.lab.wait import wait_for
from common.engine_client.client import ApiError, CannotConnectError
from common.errors import SwarmdError

_ENDS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SWARM_PORT = 2377
PARALLEL_MAX = 16
"""Hosts on which an operation runs in parallel."""
READY_SECONDS_MAX = 180.0
_JOINING = ("pending", "active")
LEADER_SECONDS_MAX = 30.0


class InterruptedBySignalError(KeyboardInterrupt):
    """SIGTERM or SIGHUP, handled like Ctrl-C."""


@contextlib.contextmanager
def interrupted_by_signals() -> Iterator[None]:
    """Within the context SIGTERM and SIGHUP raise an exception in the main thread, as SIGINT does."""

    def interrupt(_number: int, _frame: object) -> None:
        raise InterruptedBySignalError

    with _handling({signal.SIGTERM: interrupt, signal.SIGHUP: interrupt}):
        yield


@contextlib.contextmanager
def signals_ignored() -> Iterator[None]:
    """Within the context termination signals are ignored, so that a cleanup completes."""
    with _handling(dict.fromkeys(_ENDS, signal.SIG_IGN)):
        yield


@contextlib.contextmanager
def _handling(handlers: Mapping[signal.Signals, Any]) -> Iterator[None]:
    if threading.current_thread() is not threading.main_thread():
        yield  # only the main thread handles signals
        return
    before = {number: signal.signal(number, handler) for number, handler in handlers.items()}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


H = TypeVar("H", bound=Host)


class Cluster(Generic[H]):
    """The hosts by name. ``erase`` removes everything, whatever state they are in."""

    def __init__(self, switch: Switch, hosts: Mapping[str, H]) -> None:
        """Describes the hosts; ``make`` creates them."""
        self.switch, self.hosts = switch, hosts
        self.on_interrupt: Callable[[], None] | None = None
        """Called when a parallel operation is interrupted, to make the remaining ones fail early."""

    def __getitem__(self, name: str) -> H:
        """The host of this name."""
        return self.hosts[name]

    # ------------------------------------------------------------------------------- hosts

    def make(self) -> None:
        """Creates the switch and the hosts; does not start swarmd."""
        self.switch.make()
        self._in_parallel(host.make for host in self.hosts.values())

    def start(self, *names: str) -> None:
        """Starts swarmd on these hosts, or on all, and waits until all answer."""
        started = [self.hosts[name] for name in names or self.hosts]
        self._in_parallel(host.launch for host in started)
        self._in_parallel(host.wait_until_ready for host in started)

    def erase(self) -> None:
        """Removes the cluster completely, also one that another process has left."""
        # First, or the remaining hosts would take over the tasks of the removed ones, and starve this process.
        kill_programs(self.hosts.values())
        self._in_parallel(host.erase for host in self.hosts.values())
        self.switch.erase()
        remove_trace_instances()

    # ---------------------------------------------------------------------------- swarm

    def form(
        self,
        managers: Sequence[str],
        workers: Sequence[str] = (),
        spec: object = None,
        *,
        encrypts_traffic: bool = False,
    ) -> None:
        """Initializes a swarm on the first manager, joins the others, and waits until all are Ready."""
        first = self.hosts[managers[0]]
        encryption = {"SwarmdEncryptTraffic": True} if encrypts_traffic else {}
        first.engine.post("/swarm/init", {**_addresses(first), "Spec": spec or {}, **encryption})
        tokens = first.engine.get("/swarm")["JoinTokens"]
        joins = [lambda: self._join_in_turn(managers[1:], tokens["Manager"], first)]
        joins += [lambda name=name: self.join(name, tokens["Worker"], first) for name in workers]
        self._in_parallel(joins)
        wanted = {*managers, *workers}

        def are_ready() -> bool:
            with contextlib.suppress(ApiError):  # busy managers may have no leader for a moment
                return self.ready(first) >= wanted
            return False

        wait_for("all nodes to be Ready", are_ready, seconds=READY_SECONDS_MAX)

    def _join_in_turn(self, names: Sequence[str], token: str, through: Host) -> None:
        """Joins managers one after the other: Raft changes one member at a time."""
        for name in names:
            self.join(name, token, through)

    def join(self, name: str, token: str, through: Host) -> None:
        """Joins a host to the swarm of the manager ``through``; the join may continue in the background.

        Raises:
            ApiError: the join was rejected.
        """
        host = self.hosts[name]
        remote = [f"{through.address}:{SWARM_PORT}"]
        body = {**_addresses(host), "RemoteAddrs": remote, "JoinToken": token}
        try:
            host.engine.post("/swarm/join", body)
        except ApiError:
            if host.engine.get("/info")["Swarm"]["LocalNodeState"] not in _JOINING:
                raise

    @staticmethod
    def ready(host: Host) -> set[str]:
        """Hostnames of the nodes that are Ready; managers must also be reachable."""
        return {
            node["Description"]["Hostname"]
            for node in host.engine.get("/nodes")
            if node["Status"]["State"] == "ready"
            and node.get("ManagerStatus", {}).get("Reachability", "reachable") == "reachable"
        }

    def leader(self, among: Sequence[str] | None = None) -> str:
        """The hostname of the leader as seen by these hosts (default all); waits until there is one."""
        return wait_for(
            "a leader",
            lambda: self._leader(among or tuple(self.hosts)),
            seconds=LEADER_SECONDS_MAX,
        )

    def _leader(self, among: Sequence[str]) -> str:
        for name in among:
            with contextlib.suppress(ApiError, CannotConnectError, OSError):
                for node in self._nodes(self.hosts[name]):
                    if node.get("ManagerStatus", {}).get("Leader"):
                        return str(node["Description"]["Hostname"])
        return ""

    def _nodes(self, host: H) -> list[dict[str, Any]]:
        nodes: list[dict[str, Any]] = host.engine.get("/nodes")
        return nodes

    def _in_parallel(self, acts: Iterable[Callable[[], object]]) -> None:
        """Runs all of these in a thread pool and waits for them.

        Raises:
            BaseException: the first error; operations that have not started are cancelled.
        """
        pool = ThreadPoolExecutor(PARALLEL_MAX, thread_name_prefix="lab")
        try:
            futures = [pool.submit(act) for act in acts]
            done, _ = wait(futures, return_when=FIRST_EXCEPTION)
            for future in done:
                future.result()
        except BaseException:
            with signals_ignored():
                pool.shutdown(wait=False, cancel_futures=True)
                if self.on_interrupt is not None:
                    self.on_interrupt()
                pool.shutdown()
            raise
        pool.shutdown()

    # ---------------------------------------------------------------- conditions

    def set_conditions(self, wanted: Mapping[str, Conditions]) -> None:
        """Replaces the conditions of these hosts, or of none if that fails. Restarts no swarmd.

        A host that is off gets them when it boots.
        """
        for name, conditions in wanted.items():
            self.hosts[name].check_conditions(conditions)
        before = {name: self.hosts[name].conditions for name in wanted}
        try:
            self._apply_conditions(wanted)
        except SwarmdError:
            self._apply_conditions(before)
            raise

    def _apply_conditions(self, wanted: Mapping[str, Conditions]) -> None:
        for name, conditions in wanted.items():
            host, port = self.hosts[name], self.switch.ports[name]
            before = host.conditions
            host.conditions = port.conditions = conditions
            if host.namespace.exists():
                if conditions.nat != before.nat:
                    port.unplug()
                    port.plug(host.name)
                host.apply_conditions(before)
        if self.switch.is_there():
            self.switch.apply_conditions(self.hosts)

    # -------------------------------------------------------------------- faults

    def power_cut(self, name: str) -> None:
        """Simulates a power failure of a host; ``start`` boots it again."""
        self.hosts[name].power_cut()

    def pause(self, name: str) -> None:
        """Freezes swarmd with SIGSTOP."""
        self.hosts[name].pause()

    def resume(self, name: str) -> None:
        """Continues a paused swarmd."""
        self.hosts[name].resume()

    def cut(self, name: str, *, from_: str | None = None, one_way: bool = False) -> None:
        """Partitions a host from another or from all; ``one_way`` drops only what it sends."""
        self.switch.cut(name, from_=from_, one_way=one_way)

    def heal(self, name: str | None = None) -> None:
        """Removes all partitions, or those of one host."""
        self.switch.heal(name)


def _addresses(host: Host) -> dict[str, str]:
    # A home router forwards no port, so its address is of no use to other nodes.
    advertised = "" if host.conditions.nat == HOME else host.address
    return {"ListenAddr": f"0.0.0.0:{SWARM_PORT}", "AdvertiseAddr": advertised}
