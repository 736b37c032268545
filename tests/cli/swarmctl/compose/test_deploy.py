"""The order in which services are deployed, and when it is done, with a manager that keeps no releases."""

import json
from typing import Any

import pytest
from typing_extensions import override

from cli.swarmctl.client import Client
from cli.swarmctl.compose.cluster import Applied, Cluster
from cli.swarmctl.compose.deploy import Deployment
from cli.swarmctl.compose.plan import Present, Step, plan
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of
from cli.swarmctl.errors import FailureError
from common.system.stopwatch import Stopwatch
from tests.cli.swarmctl.compose.conftest import Folder

TEXT = """
services:
  web: {image: a, depends_on: {api: {condition: service_healthy}}}
  api: {image: a, depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}}
  db: {image: a, volumes: ["data:/data"]}
  migrate: {image: a, depends_on: [db]}
volumes: {data: }
"""


class LongTime(Stopwatch):
    """Time that passes only by waiting."""

    def __init__(self) -> None:
        self.passed = 0.0

    @override
    def read(self) -> float:
        return self.passed

    @override
    def sleep(self, seconds: float) -> None:
        self.passed = round(self.passed + seconds, 3)
        assert self.passed < 700, "waited forever"


class FakeCluster(Client):
    """A swarm in which a service starts as many looks after its creation as ``takes`` says; some fail."""

    def __init__(self, *, takes: int = 3, fails: str = "") -> None:
        super().__init__("unix:///nowhere", {})
        self.created: list[str] = []
        self.errors: dict[str, str] = {}
        self.migration_looks = 0
        self._specs: dict[str, Any] = {}
        self._ages: dict[str, int] = {}
        self._takes, self._fails = takes, fails

    def apply(self, step: Step) -> Applied:
        if step.noun == "service":
            self.created.append(step.name.removeprefix("shop_"))
            self._specs[step.name], self._ages[step.name] = step.spec, 0
        return Applied()

    def unmet(self, _dependencies: object) -> None:
        """As a manager of release 0.1.0."""

    @override
    def get(self, path: str, /, **query: str) -> Any:
        if path.startswith("/services/"):
            name = path.removeprefix("/services/")
            paused = (
                {"State": "paused", "Message": "exit 3"} if name == f"shop_{self._fails}" else None
            )
            return {"ID": name, "Spec": self._specs[name], "UpdateStatus": paused}
        assert path == "/tasks"
        self._ages = {name: age + 1 for name, age in self._ages.items()}
        asked = json.loads(query["filters"]).get("service", self._specs)
        return [task for name in asked for task in self._tasks(name)]

    def _tasks(self, name: str) -> list[dict[str, Any]]:
        state = "running" if self._ages[name] > self._takes else "starting"
        if name.endswith("migrate") and self._ages[name] > self._takes + self.migration_looks:
            state = "complete"
        status = {"State": state, "Err": self.errors.get(name, "")}
        return [{"Slot": 1, "DesiredState": "running", "Status": status}]

    @override
    def with_timeout(self, seconds: float | None) -> "FakeCluster":
        return self


def deployment(folder: Folder, fake: FakeCluster, wait_seconds: float = 0.0) -> Deployment:
    stack = stack_of(folder.load(TEXT), Placed())
    found = plan(stack, Present(), lambda *_: False)
    cluster: Cluster = fake  # type: ignore[assignment]
    screen = Screen(is_quiet=True)
    return Deployment(fake, cluster, stack, found, screen, LongTime(), wait_seconds=wait_seconds)


def test_each_service_comes_after_those_that_it_depends_on(folder: Folder) -> None:
    fake = FakeCluster()
    deployment(folder, fake).run(waits=True)
    assert fake.created == ["db", "migrate", "api", "web"]


def test_an_old_manager_gets_no_dependent_while_a_long_migration_runs(folder: Folder) -> None:
    fake = FakeCluster()
    fake.migration_looks = 10**6
    with pytest.raises(FailureError, match="shop_migrate: not converged after 60 seconds"):
        deployment(folder, fake, 60).run(waits=True)
    assert fake.created == ["db", "migrate"]


def test_a_service_on_a_node_that_is_down_fails_and_holds_back_its_dependents(
    folder: Folder,
) -> None:
    fake = FakeCluster()
    fake.errors["shop_db"] = "node w1 is down"
    with pytest.raises(FailureError, match="service shop_db: no progress for 600 seconds"):
        deployment(folder, fake).run(waits=True)
    assert fake.created == ["db"]


def test_without_waiting_all_are_created_in_that_order(folder: Folder) -> None:
    fake = FakeCluster()
    deployment(folder, fake).run(waits=False)
    assert fake.created == ["db", "migrate", "api", "web"]


def test_what_depends_on_a_service_that_fails_is_not_deployed(folder: Folder) -> None:
    fake = FakeCluster(fails="migrate")
    with pytest.raises(FailureError) as caught:
        deployment(folder, fake).run(waits=True)
    assert fake.created == ["db", "migrate"]
    assert caught.value.message.splitlines() == [
        "service shop_migrate: service update paused: exit 3",
        "service shop_api: not deployed, because another service failed",
        "service shop_web: not deployed, because another service failed",
    ]


def test_a_timeout_names_what_each_service_waits_for(folder: Folder) -> None:
    with pytest.raises(FailureError) as caught:
        deployment(folder, FakeCluster(), 0.1).run(waits=True)
    assert caught.value.message.splitlines()[:2] == [
        "service shop_db: not converged after 0.1 seconds: 0 out of 1 tasks",
        "service shop_api: not converged after 0.1 seconds: waiting for shop_db, shop_migrate",
    ]
