"""The endpoints of recoveries and histories."""

from dataclasses import replace

import pytest

from common.model.backup import BackupConfig
from common.model.node import NodeState
from common.model.secret import Secret, SecretSpec
from common.model.volume import Staleness, StaleReason
from manager.store.changes import Update
from tests.support.fake_backups import SPEC
from tests.support.volume_builders import DB, TRACKING, copy, mounting, new_node

RECOVER = "/swarmd/nodes/n1/recover"


@pytest.fixture
async def swarm(swarm):
    cluster = replace(swarm.store.state.cluster(), features=TRACKING.features)
    await swarm.store.propose([Update(object=cluster)])
    moved = Staleness(reason=StaleReason.MOVED, since=60.0, successor="n1")
    await swarm.add(
        new_node("n1", state=NodeState.DOWN),
        new_node("n2"),
        mounting("data"),
        copy("n1", DB),
        copy("n2", stale=moved),
    )
    return swarm


async def test_a_confirmed_plan_starts_once(swarm):
    _, shown = await swarm.call("POST", RECOVER, json={"DryRun": True})
    [volume] = shown["Volumes"]
    assert (shown["ID"], volume["FromNode"], volume["To"], swarm.store.state.recoveries) == (
        "",
        "n2",
        "n2",
        {},
    )
    for _ in range(2):
        _, started = await swarm.call("POST", RECOVER, json={"Confirm": shown["Confirm"]})
        assert [started["ID"]] == list(swarm.store.state.recoveries)


async def test_the_backup_storage_is_opened_only_for_a_backup(swarm):
    async def lost(*_):
        raise AssertionError("it would wait for a storage on the lost host")

    await swarm.add(Secret(id="key", spec=SecretSpec(name="key", data=b"password")))
    await swarm.add(BackupConfig(id="config", spec=SPEC))
    swarm.open_storage = lost
    _, started = await swarm.call("POST", RECOVER, json={})
    assert [started["ID"]] == list(swarm.store.state.recoveries)


@pytest.mark.parametrize(
    ("path", "body", "status", "text"),
    [
        (RECOVER, {"Confirm": {"Digest": "other"}}, 409, "the plan has changed"),
        (RECOVER, {"Empty": ["typo"]}, 400, "had no volume typo"),
        (RECOVER, {"From": "typo"}, 404, "backup typo not found"),
        (RECOVER, {"To": "n1"}, 409, "it is down"),
        ("/swarmd/nodes/n2/recover", {}, 409, "not down"),
        ("/swarmd/nodes/n9/recover", {}, 404, "node n9 not found"),
        ("/swarmd/volumes/data/forget", {}, 400, "History is required"),
        ("/swarmd/volumes/data/forget", {"History": "typo"}, 404, "no history typo"),
    ],
)
async def test_a_bad_request_changes_nothing(swarm, path, body, status, text):
    index = swarm.store.state.index
    found, message = await swarm.call("POST", path, json=body)
    assert (found, text in message, swarm.store.state.index) == (status, True, index), message


async def test_copies_of_an_earlier_release_share_the_history_of_their_move(swarm):
    found = await swarm.get("/swarmd/volumes/data/histories")
    [history] = found["Histories"]
    assert (history["Origin"], [one["Node"] for one in history["Copies"]]) == (
        "adopted",
        ["n1", "n2"],
    )
    assert found["NeededBy"] == [{"Service": "db", "Kind": "service"}]
