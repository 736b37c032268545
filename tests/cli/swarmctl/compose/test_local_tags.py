"""Tags that each node resolves itself, and that were built again."""

import pytest

from cli.swarmctl.client import Client
from cli.swarmctl.compose.local_tags import not_rolled_back
from cli.swarmctl.compose.run import Options, Planner
from tests.cli.swarmctl.compose.test_release import error

FILE = """
x-app: &app {image: "app:1", pull_policy: %s, network_mode: host}
services:
  migrate: *app
  api: {<<: *app, depends_on: {migrate: {condition: service_completed_successfully}}}
"""
BOTH = ["shop_migrate", "shop_api"]
TAG = "GET /images/app:1/json"


class Swarm:
    """One node, on which a test deploys by taking over the specs of a plan."""

    def __init__(self, api, folder, all_here):
        self.api, self.folder, self.all_here = api, folder, all_here
        self.client, self.services, self.policy = Client(api.host, {}), [], "never"
        for path in ("services", "networks", "secrets", "configs", "tasks"):
            api.answer(f"GET /{path}", [])
        api.answer("GET /info", {"Swarm": {"NodeID": "m1"}})

    def plan(self):
        options = Options(resolve="never", all_here=self.all_here)
        project = self.folder.load(FILE % self.policy)
        return Planner(self.client, project, options).checked_plan()[1]

    def changed(self):
        return [step.name for step in self.plan().steps]

    def deploy(self, image_id):
        self.services = [{"ID": name, "Spec": spec} for name, spec in self.plan().specs.items()]
        self.api.answer("GET /services", self.services)
        task = {"NodeID": "m1", "Slot": 1, "CreatedAt": "2026-01-01T00:00:00Z"}
        task |= {"DesiredState": "running", "Status": {"State": "running"}}
        self.api.answer("GET /tasks", [{**task, "ID": one, "ServiceID": one} for one in BOTH])
        self.runs(dict.fromkeys(BOTH, image_id))
        self.api.answer(TAG, {"Id": image_id})

    def runs(self, images):
        label = "com.docker.swarm.task.id"
        containers = [{"Labels": {label: task}, "ImageID": one} for task, one in images.items()]
        self.api.answer("GET /containers/json", containers)


@pytest.fixture(params=[True, False], ids=["compose up", "stack deploy"])
def swarm(api, folder, request):
    return Swarm(api, folder, request.param)


@pytest.mark.parametrize("was_there", [True, False])
def test_a_rebuilt_tag_is_rolled_out_once(api, swarm, was_there):
    if was_there:
        api.answer(TAG, {"Id": "sha256:1"})
    swarm.deploy("sha256:1")
    assert swarm.changed() == []
    api.answer(TAG, {"Id": "sha256:2"})
    assert swarm.changed() == BOTH
    swarm.deploy("sha256:2")
    assert swarm.changed() == []


def test_a_migration_without_a_container_follows_the_other_services_of_its_tag(api, swarm):
    swarm.deploy("sha256:1")
    swarm.runs({"shop_api": "sha256:1"})
    api.answer(TAG, {"Id": "sha256:2"})
    assert swarm.changed() == BOTH


def test_a_node_that_does_not_answer_is_a_warning(api, swarm, capsys):
    swarm.deploy("sha256:1")
    api.answer("GET /containers/json", error(503, "not connected"))
    assert swarm.changed() == []
    assert "cannot check whether app:1 was rebuilt" in capsys.readouterr().err


def test_compose_up_pulls_first_with_the_policy_always(api, folder):
    swarm = Swarm(api, folder, all_here=True)
    swarm.policy = "always"
    api.answer("POST /images/create", b"")
    swarm.plan()
    images = [one.path for one in api.requests if one.path.startswith("/images")]
    assert images == ["/images/create", "/images/app:1/json"]


def test_a_rollback_names_the_services_that_kept_the_newer_image(api, swarm):
    swarm.deploy("sha256:1")
    first = swarm.services
    api.answer(TAG, {"Id": "sha256:2"})
    swarm.deploy("sha256:2")
    api.answer("GET /services", first)
    swarm.runs({"shop_migrate": "sha256:1", "shop_api": "sha256:2"})
    (line,) = not_rolled_back(swarm.client, "shop", swarm.services)
    assert line.startswith("service shop_api still runs the newer image")
