"""The order in which services are deployed, and when it is done: with a cluster of values."""

import json
from typing import Any

import click
import pytest
from typing_extensions import override

from cli.swarmctl.client import Client
from cli.swarmctl.compose.cluster import Applied, Cluster
from cli.swarmctl.compose.deploy import Deployment, in_order
from cli.swarmctl.compose.plan import Present, Step, plan
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of
from tests.cli.swarmctl.compose.conftest import Folder
from tests.cli.swarmctl.output.test_progress import Time

TEXT = """
services:
  web: {image: a, depends_on: {api: {condition: service_healthy}}}
  api: {image: a, depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}}
  db: {image: a, volumes: ["data:/data"]}
  migrate: {image: a, depends_on: [db]}
volumes: {data: }
"""


class LongTime(Time):
    """Time for deployments that wait for minutes."""

    seconds_max = 600.0


class FakeCluster(Client):
    """A swarm in which a service starts as many looks after its creation as ``takes`` says; some fail."""

    def __init__(self, *, takes: int = 3, fails: str = "", homeless: str = "") -> None:
        super().__init__("unix:///nowhere", {})
        self.created: list[str] = []
        self.errors: dict[str, str] = {}
        self.migration_looks = 0
        self._specs: dict[str, Any] = {}
        self._ages: dict[str, int] = {}
        self._takes, self._fails, self._homeless = takes, fails, homeless

    def apply(self, step: Step) -> Applied:
        if step.noun == "service":
            self.created.append(step.name.removeprefix("shop_"))
            self._specs[step.name], self._ages[step.name] = step.spec, 0
        return Applied()

    def unmet(self, _dependencies: object) -> None:
        """As a manager of release 0.1.0."""

    @override
    def get(self, path: str, /, **query: str) -> Any:
        if path == "/services":
            return [{"ID": name, "Spec": spec} for name, spec in self._specs.items()]
        if path == "/swarmd/volumes":
            return {"Volumes": []}
        assert path == "/tasks"
        self._ages = {name: age + 1 for name, age in self._ages.items()}
        asked = json.loads(query["filters"]).get("service", self._specs)
        return [task for name in asked for task in self._tasks(name)]

    def _tasks(self, name: str) -> list[dict[str, Any]]:
        state = "running" if self._ages[name] > self._takes else "starting"
        if name.endswith("migrate") and self._ages[name] > self._takes + self.migration_looks:
            state = "complete"
        if name == f"shop_{self._fails}":
            state = "failed"
        if name == f"shop_{self._homeless}":
            status = {"State": "pending", "Err": "no suitable node (1 node not available)"}
            return [
                {
                    "ServiceID": name,
                    "Slot": 1,
                    "CreatedAt": "1",
                    "DesiredState": "running",
                    "Status": status,
                }
            ]
        error = "exit 3" if state == "failed" else self.errors.get(name, "")
        task = {
            "ID": name,
            "ServiceID": name,
            "Slot": 1,
            "CreatedAt": "1",
            "DesiredState": "running",
        }
        status = {"State": state, "Err": error, "ContainerStatus": {"ContainerID": "c"}}
        return [{**task, "Status": status}] * (3 if state == "failed" else 1)

    @override
    def with_timeout(self, seconds: float | None) -> "FakeCluster":
        return self

    @override
    def stream(self, path: str, /, **query: str) -> Any:
        yield b"\x01\x00\x00\x00\x00\x00\x00\x05oops\n"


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
    with pytest.raises(click.ClickException, match="shop_migrate: not converged after 60 seconds"):
        deployment(folder, fake, 60).run(waits=True)
    assert fake.created == ["db", "migrate"]


def test_a_service_on_a_node_that_is_down_fails_and_holds_back_its_dependents(
    folder: Folder,
) -> None:
    fake = FakeCluster()
    fake.errors["shop_db"] = "node w1 is down"
    with pytest.raises(
        click.ClickException, match="service shop_db: node w1 is down, for 60 seconds"
    ):
        deployment(folder, fake).run(waits=True)
    assert fake.created == ["db"]


def test_an_update_waits_for_a_move_but_not_for_a_volume_that_cannot_move(folder: Folder) -> None:
    states = ["moving", "moving", "current"]
    update = {"State": "updating", "Message": "update in progress: volume data is on node w1"}

    class Moving(FakeCluster):
        @override
        def get(self, path: str, /, **query: str) -> Any:
            if path == "/swarmd/volumes":
                other = {"Name": "other", "State": "moving", "Services": ["blog"]}
                return {
                    "Volumes": [
                        other,
                        {"Name": "shop_data", "State": states.pop(0), "Services": []},
                    ]
                }
            found = super().get(path, **query)
            if path == "/services" and found:
                found[0]["UpdateStatus"] = update
            return found

    with pytest.raises(click.ClickException, match="shop_db: volume data is on node w1, for 60"):
        deployment(folder, Moving()).run(waits=True)
    assert states == []


def test_without_waiting_all_are_created_in_that_order(folder: Folder) -> None:
    fake = FakeCluster()
    deployment(folder, fake).run(waits=False)
    assert fake.created == ["db", "migrate", "api", "web"]


def test_what_depends_on_a_service_that_fails_is_not_deployed(folder: Folder) -> None:
    fake = FakeCluster(fails="migrate")
    with pytest.raises(click.ClickException) as caught:
        deployment(folder, fake).run(waits=True)
    assert fake.created == ["db", "migrate"]
    assert caught.value.message.splitlines() == [
        "service shop_migrate: exit 3 (3 attempts)",
        "  | oops",
        "service shop_api: not deployed, because another service failed",
        "service shop_web: not deployed, because another service failed",
    ]


WAITS = {
    "what no node can take ends it after a minute": (
        0.0,
        "db",
        ["service shop_db: no suitable node (1 node not available), for 60 seconds"],
    ),
    "the user's bound counts instead": (
        5.0,
        "db",
        ["service shop_db: not converged after 5 seconds: 1/1: pending (no suitable node (1 node not available))"],
    ),
    "and for services that take long": (
        0.1,
        "",
        ["service shop_db: not converged after 0.1 seconds: 1/1: starting"],
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", WAITS)
def test_it_does_not_wait_for_ever(folder: Folder, case: str) -> None:
    wait_seconds, homeless, lines = WAITS[case]
    with pytest.raises(click.ClickException) as caught:
        deployment(folder, FakeCluster(homeless=homeless), wait_seconds).run(waits=True)
    told = [line for line in caught.value.message.splitlines() if "shop_db:" in line]
    assert told == lines


def test_services_without_dependencies_stay_in_the_files_order() -> None:
    assert in_order({}, ["b", "a", "c"]) == ["b", "a", "c"]
