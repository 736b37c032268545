"""The endpoints for volumes, and the warnings about them in other responses."""

from dataclasses import replace

import pytest

from common.model.node import NodeState
from common.services.volume_labels import KEEP_ANONYMOUS
from manager.api.volumes import forget_on_removed_node
from manager.store.changes import Update
from tests.support.api_swarm import ApiSwarm, service_body
from tests.support.builders import task
from tests.support.volume_builders import DB, TRACKING, copy, mounting, new_node

MOVE = "/swarmd/volumes/data/move"


@pytest.fixture
async def swarm(swarm: ApiSwarm) -> ApiSwarm:
    cluster = replace(swarm.store.state.cluster(), features=TRACKING.features)
    await swarm.store.propose([Update(object=cluster)])
    await swarm.add(new_node("n1"), new_node("n2"), mounting("data"), copy("n1", DB))
    return swarm


async def test_a_move_is_started_once_and_can_be_cancelled(swarm: ApiSwarm) -> None:
    status, move = await swarm.call("POST", MOVE, json={"Node": "n2"})
    assert (status, move["From"], move["To"], move["Services"]) == (201, "n1", "n2", ["db"])
    assert await swarm.call("POST", MOVE, json={"Node": "n2"}) == (200, move)
    (listed,) = (await swarm.get("/swarmd/volumes", name="data", node="n1"))["Volumes"]
    assert (listed["State"], listed["Move"]) == ("moving", move)
    for _ in range(2):
        _, ended = await swarm.call("DELETE", f"/swarmd/volume-moves/{move['ID']}")
        assert (ended["Phase"], ended["Error"]) == ("failed", "it was cancelled")
    assert [one["State"] for one in (await swarm.get("/swarmd/volumes"))["Volumes"]] == ["current"]


async def test_a_move_to_where_the_volume_is_does_nothing(swarm: ApiSwarm) -> None:
    status, move = await swarm.call("POST", MOVE, json={"Node": "n1"})
    assert (status, move["Phase"], swarm.store.state.moves) == (200, "done", {})


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        (MOVE, {}, 400),
        (MOVE, [], 400),
        (MOVE, {"Node": 5}, 400),
        (MOVE, {"Node": "n9"}, 404),
        (MOVE, {"Node": "n1", "From": "n2"}, 404),
        ("/swarmd/volumes/other/move", {"Node": "n2"}, 404),
        ("/swarmd/volumes/other/use", {"Node": "n2", "Empty": True}, 404),
        ("/swarmd/volumes/data/use", {"Node": "n2"}, 404),
        ("/swarmd/volumes/data/use", {"Node": "n1", "Empty": True}, 409),
    ],
)
async def test_a_bad_request_changes_nothing(swarm: ApiSwarm, path, body, status) -> None:
    before = swarm.store.state.objects()
    assert (await swarm.call("POST", path, json=body))[0] == status
    assert swarm.store.state.objects() == before


async def test_nothing_new_is_written_before_every_manager_is_upgraded(swarm: ApiSwarm) -> None:
    await swarm.store.propose([Update(object=replace(swarm.store.state.cluster(), features=()))])
    status, message = await swarm.call("POST", MOVE, json={"Node": "n2"})
    assert (status, "until every manager runs" in message) == (409, True)


async def test_replicas_on_one_volume_get_a_warning_each_time(swarm: ApiSwarm) -> None:
    body = service_body(Mode={"Replicated": {"Replicas": 2}})
    body["TaskTemplate"]["ContainerSpec"]["Mounts"] = [
        {"Type": "volume", "Source": "up", "Target": "/up"}
    ]
    _, created = await swarm.call("POST", "/services/create", json=body)
    (warning,) = created["Warnings"]
    assert "every node has its own copy of volume up" in warning
    assert await swarm.get("/swarmd/services/web/warnings") == {"Warnings": [warning]}


@pytest.mark.parametrize("how", ["remove", "drain"])
async def test_giving_up_a_node_says_which_volume_will_be_empty(swarm: ApiSwarm, how) -> None:
    node = swarm.store.state.nodes["n1"]
    version = await swarm.store.propose(
        [Update(object=replace(node, status=replace(node.status, state=NodeState.DOWN)))]
    )
    if how == "remove":
        answer = await swarm.call("DELETE", "/nodes/n1")
    else:
        spec = {"Role": "worker", "Availability": "drain"}
        answer = await swarm.call("POST", f"/nodes/n1/update?version={version}", json=spec)
    text = "the data of volume data stays on n1: the volume will be empty when db starts on another node"
    text += "; it has no backup or other copy; `swarmctl node recover n1 --empty data` continues without its data"
    assert answer == (200, {"Warnings": [text]})


async def test_the_record_of_a_copy_on_a_removed_node_can_be_deleted(swarm: ApiSwarm) -> None:
    await swarm.add(copy("gone", node_name="w9"), copy("former", node_name="n1"))
    assert not await forget_on_removed_node(swarm.store, "data", "n1")
    assert await forget_on_removed_node(swarm.store, "data", "w9")
    assert await forget_on_removed_node(swarm.store, "data", "former")
    assert list(swarm.store.state.copies) == ["data@n1"]


async def test_a_service_that_leaves_its_anonymous_volumes_gets_a_warning(swarm: ApiSwarm) -> None:
    app = mounting(name="app", constraints=["node.id==n2"])
    app = replace(app, spec=replace(app.spec, labels={KEEP_ANONYMOUS: "true"}))
    await swarm.add(app, task(of=app, node_id="n1"))
    (warning,) = (await swarm.get("/swarmd/services/app/warnings"))["Warnings"]
    assert warning.startswith("service app leaves n1: any anonymous volumes stay there")


async def test_the_services_that_would_start_empty_are_listed_without_a_change(swarm) -> None:
    before = swarm.store.state.objects()
    expected = {"Volumes": [{"Name": "data", "Services": ["db"]}]}
    assert await swarm.get("/swarmd/nodes/n1/empty-starts") == expected
    assert await swarm.get("/swarmd/nodes/n2/empty-starts") == {"Volumes": []}
    assert swarm.store.state.objects() == before
