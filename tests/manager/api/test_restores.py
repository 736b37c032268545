"""``/swarmd/restores``: bad requests, and what is never shown."""

import json
from dataclasses import replace

import pytest

from common.features import BACKUPS
from common.model.restore import LostNode, Restore, RestoreSource, VolumeRestore
from manager.store.changes import Update
from tests.support.api_swarm import ApiSwarm

SOURCE = RestoreSource(backup_id="b", volume="db", series="db", snapshot_id="0", key="hidden-key")


@pytest.fixture
async def restoring(swarm: ApiSwarm) -> ApiSwarm:
    restore = Restore(
        id="r1",
        backup_id="b",
        repository="rest:http://user:hidden-password@127.0.0.1/",
        environment={"RESTIC_REST_PASSWORD": "hidden-value"},
        is_swarm=True,
        lost_nodes=(LostNode(id="old", name="w1", successor_name="w1"),),
    )
    volume = VolumeRestore(id="v1", restore_id="r1", name="db", source=SOURCE, lost_node_id="old")
    cluster = replace(swarm.store.state.cluster(), features=(BACKUPS,))
    await swarm.store.propose([Update(object=cluster)])
    await swarm.add(restore, volume)
    return swarm


async def test_no_credential_is_shown(restoring: ApiSwarm) -> None:
    status, body = await restoring.call("POST", "/swarmd/restores/r1/resume", json={"Skip": ["db"]})
    assert (status, body["Volumes"][0]["Phase"]) == (200, "skipped")
    assert "hidden" not in json.dumps([body, await restoring.call("GET", "/swarmd/restores")])


@pytest.mark.parametrize(
    ("endpoint", "body", "status", "text"),
    [
        ("POST /r1/resume", {"Skip": ["other"]}, 404, "no volume other"),
        ("POST /r1/resume", {"Successors": {"w9": "a"}}, 404, "its nodes are w1"),
        ("POST /r1/resume", {"NodeWait": -1}, 400, "NodeWait"),
        ("POST /r1/resume", {"Environment": {"LD_PRELOAD": "x"}}, 400, "must not set LD_PRELOAD"),
        ("POST /r2/resume", {}, 404, "restore r2 not found"),
        ("DELETE /r1", None, 409, "cannot be cancelled"),
        ("POST ", {"Volumes": ["db"]}, 409, "backups are not configured"),
        (
            "POST /swarm",
            {"Repository": "sftp:host:/", "Password": "p"},
            400,
            "unsupported repository",
        ),
        ("POST /swarm", {"Repository": "/backups"}, 400, "password is empty"),
        (
            "POST /swarm",
            {"Repository": "/backups", "Password": "p"},
            503,
            "already part of a swarm",
        ),
    ],
)
async def test_a_bad_request_changes_nothing(
    restoring: ApiSwarm, endpoint, body, status, text
) -> None:
    method, _, path = endpoint.partition(" ")
    index = restoring.store.state.index
    found, message = await restoring.call(method, f"/swarmd/restores{path}", json=body)
    assert (found, text in message, restoring.store.state.index) == (status, True, index), message
