import threading
from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any

import pytest

from cli.lab.cluster import Cluster
from cli.lab.conditions import Conditions
from cli.lab.host import Host
from cli.lab.links import Switch
from common.engine_client.client import ApiError


class Bare(Cluster[Host]):
    def __init__(self) -> None:
        super().__init__(Switch("x", "10.124.0.0/24"), {})

    def do(self, acts: Iterable[Callable[[], object]]) -> None:
        self._in_parallel(acts)


def test_does_it_at_the_same_time() -> None:
    together = threading.Barrier(3, timeout=10)
    Bare().do([together.wait] * 3)


def test_the_first_that_fails_ends_the_others() -> None:
    cluster, end = Bare(), threading.Event()
    cluster.on_interrupt = end.set

    def fail() -> None:
        raise ValueError("said why")

    with pytest.raises(ValueError, match="said why"):
        cluster.do([lambda: end.wait(10), fail])
    assert end.is_set()


def test_nothing_to_do_is_done() -> None:
    Bare().do([])


class Engine:
    """Of a manager that has no leader when it is first asked for the nodes."""

    def __init__(self) -> None:
        node = {"Description": {"Hostname": "m1"}, "Status": {"State": "ready"}}
        self._nodes = iter([ApiError(503, "The swarm does not have a leader."), [node]])

    def post(self, _path: str, _body: object) -> None:
        pass

    def get(self, path: str) -> Any:
        if path == "/swarm":
            return {"JoinTokens": {"Manager": "m", "Worker": "w"}}
        answer = next(self._nodes)
        if isinstance(answer, ApiError):
            raise answer
        return answer


def test_a_swarm_is_formed_though_managers_have_no_leader_for_a_moment() -> None:
    host: Any = SimpleNamespace(engine=Engine(), conditions=Conditions(), address="10.124.0.1")
    Cluster(Switch("x", "10.124.0.0/24"), {"m1": host}).form(("m1",))
