"""The settings of backups, their start, and checks through the API."""

import base64
import json
from dataclasses import replace
from typing import Any

import pytest

from common.error_codes import CODE_HEADER, ErrorCode
from common.features import SUPPORTED
from common.model.backup import VolumeBackup
from common.model.node import Role
from common.model.restic import ResticFacts
from common.restic.client import Lock
from common.restic.errors import Failure
from common.restic.manifest import MANIFEST_TAG, Manifest, pack_manifest
from manager.store.changes import Update
from tests.support.api_swarm import ApiSwarm
from tests.support.builders import node

BACKUPS, CONFIG = "/swarmd/backups", "/swarmd/backups/config"
SETTINGS = {"Repository": "rest:https://ann:hidden@backups.example/", "PasswordSecret": "key"}
KEY = "a" * 25


async def prepare(swarm: ApiSwarm, features: tuple[str, ...] = SUPPORTED) -> None:
    await swarm.store.propose(
        [Update(object=replace(swarm.store.state.cluster(), features=features))]
    )
    secret = {"Name": "key", "Data": base64.b64encode(b"password").decode()}
    assert (await swarm.call("POST", "/secrets/create", json=secret))[0] == 201


async def configure(swarm: ApiSwarm, **settings: Any) -> tuple[int, Any]:
    return await swarm.call("POST", CONFIG, json=SETTINGS | settings)


def write_backup(swarm: ApiSwarm, swarm_id: str = "") -> None:
    storage = swarm.manager.storage
    volume = VolumeBackup(
        name="db", series="db", snapshot_id=storage.repository("db").add("_data", b"", ())
    )
    manifest = Manifest(
        id=KEY,
        swarm_id=swarm_id or swarm.store.state.cluster().id,
        started_at=1.0,
        ended_at=2.0,
        state_snapshot_id=storage.repository().add("swarm.snapshot", b"", ()),
        volumes=(volume,),
    )
    storage.repository().add("backup.json", pack_manifest(manifest), [MANIFEST_TAG])


async def check(swarm: ApiSwarm, **query: str) -> list[dict[str, Any]]:
    async with swarm.client.request("POST", f"{BACKUPS}/check", params=query) as answer:
        return [json.loads(line) for line in (await answer.text()).splitlines()]


async def kinds(swarm: ApiSwarm) -> list[str]:
    return [
        one["Kind"]
        for one in (await swarm.get("/swarmd/problems"))["Problems"]
        if one["ID"] == "backups"
    ]


async def test_configure_lists_what_backups_leave_out(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    await swarm.add(node("w1", features=SUPPORTED))
    options = {"DriverConfig": {"Name": "local", "Options": {"type": "tmpfs", "device": "tmpfs"}}}
    mounts = [
        {"Type": "bind", "Source": "/srv", "Target": "/a"},
        {"Type": "volume", "Target": "/b"},
        {
            "Type": "volume",
            "Source": "cache",
            "Target": "/c",
            "VolumeOptions": {"Labels": {"swarmd.backup": "false"}},
        },
        {"Type": "volume", "Source": "nfs", "Target": "/d", "VolumeOptions": options},
        {"Type": "volume", "Source": "x-{{.Task.ID}}", "Target": "/e"},
        {"Type": "volume", "Source": "data", "Target": "/f"},
        {"Type": "tmpfs", "Target": "/g"},
    ]
    await swarm.create(TaskTemplate={"ContainerSpec": {"Image": "web", "Mounts": mounts}})
    status, config = await configure(swarm)
    assert (status, config["Repository"]) == (200, "rest:https://ann:***@backups.example/")
    assert [(one["Target"], one["Reason"]) for one in config["Excluded"]] == [
        ("/a", "bind mount"),
        ("/b", "anonymous volume"),
        ("/c", "excluded by label"),
        ("/d", "volume with driver options"),
        ("/e", "its name depends on the task"),
    ]
    assert "restic is not installed on node w1" in config["Warnings"]


@pytest.mark.parametrize(
    ("settings", "status", "message"),
    [
        ({"PasswordSecret": ""}, 400, "need --repository and --password-secret"),
        ({"PasswordSecret": "other"}, 404, "secret other not found"),
        ({"EnvSecret": "key"}, 400, "must be separate secrets"),
        ({"Repository": "backups"}, 400, "unsupported repository"),
        ({"Schedule": "nightly"}, 400, "--schedule: invalid cron expression"),
        ({"Timezone": "Mars"}, 400, "--timezone: unknown time zone"),
        ({"KeepDaily": -1}, 400, "a number from 0 to 200"),
        ({"KeepDaily": "7"}, 400, "KeepDaily"),
    ],
)
async def test_invalid_settings_are_refused(
    swarm: ApiSwarm, settings: dict[str, Any], status: int, message: str
) -> None:
    await prepare(swarm)
    found, text = await configure(swarm, **settings)
    assert (found, message in text) == (status, True), text
    assert await swarm.get(f"{BACKUPS}/status") == {"Enabled": False, "Volumes": []}


async def test_backups_need_the_feature(swarm: ApiSwarm) -> None:
    await prepare(swarm, ("volumes",))
    status, message = await configure(swarm)
    assert (status, "needs the feature backups" in message) == (409, True)


async def test_settings_are_saved_only_if_the_repository_opens_and_is_this_swarms(
    swarm: ApiSwarm,
) -> None:
    await prepare(swarm)
    swarm.manager.storage.failure = Failure.WRONG_PASSWORD
    assert "wrong password" in (await configure(swarm))[1]
    swarm.manager.storage.failure = None
    write_backup(swarm, "other")
    assert "contains backups of another swarm" in (await configure(swarm))[1]
    assert (await swarm.call("GET", CONFIG))[0] == 404


async def test_settings_that_are_not_given_keep_their_values(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    _, first = await configure(swarm, Schedule="@daily", KeepDaily=7)
    _, second = await swarm.call("POST", CONFIG, json={"KeepWeekly": 4})
    assert second == first | {"Retention": {"Last": 0, "Daily": 7, "Weekly": 4, "Monthly": 0}}


async def test_backups_outlast_turning_them_off(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    write_backup(swarm)
    await configure(swarm)
    assert (await swarm.call("DELETE", "/secrets/key"))[0] == 400
    assert (await swarm.call("DELETE", CONFIG))[0] == 204
    assert await swarm.get(BACKUPS) == []
    await configure(swarm)
    assert (
        (await swarm.get(f"{BACKUPS}/latest"))["ID"]
        == (await swarm.get(f"{BACKUPS}/status"))["LastGoodID"]
        == KEY
    )


async def test_configure_shows_that_a_repository_was_emptied(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    write_backup(swarm)
    await configure(swarm)
    await configure(swarm, Repository="/same/repository/mounted")
    assert (await swarm.get(f"{BACKUPS}/status"))["LastGoodID"] == KEY
    swarm.manager.storage.repositories.clear()
    await configure(swarm, Repository="/same/repository/mounted")
    assert ((await swarm.get(f"{BACKUPS}/status"))["LastGoodID"], await kinds(swarm)) == (
        "",
        ["backup-failed"],
    )


async def test_a_start_can_be_repeated_and_only_one_backup_runs(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    assert "not configured" in (await swarm.call("POST", BACKUPS, json={}))[1]
    await configure(swarm)
    assert (await swarm.call("POST", BACKUPS, json={"ID": "../x"}))[0] == 400
    for _ in range(2):
        assert (await swarm.call("POST", BACKUPS, json={"ID": KEY}))[1]["Outcome"] == "running"
    refused = (
        ("POST", BACKUPS),
        ("DELETE", CONFIG),
        ("POST", f"{BACKUPS}/check"),
        ("POST", f"{BACKUPS}/unlock"),
    )
    for method, path in refused:
        status, message = await swarm.call(method, path, json={})
        assert (status, "is still running" in message) == (409, True)
    async with swarm.client.post(BACKUPS, json={}) as response:
        assert response.headers[CODE_HEADER] == ErrorCode.BACKUP_RUNNING
    assert (await configure(swarm, Repository="/elsewhere"))[0] == 409
    assert (await swarm.call("POST", f"{BACKUPS}/aaa/cancel"))[1]["Failures"] == [
        "it was cancelled"
    ]
    assert (await swarm.call("GET", f"{BACKUPS}/latest"))[0] == 404


async def test_damage_is_a_problem_until_a_check_that_could_find_it_succeeds(
    swarm: ApiSwarm,
) -> None:
    await prepare(swarm)
    write_backup(swarm)
    await configure(swarm)
    repository = swarm.manager.storage.repository("db")
    repository.is_damaged = True
    assert (await check(swarm, readData="true"))[-1] == {
        "Done": True,
        "Backups": 1,
        "Damaged": True,
    }
    await check(swarm)
    assert await kinds(swarm) == ["backup-damaged"]
    repository.is_damaged = False
    await check(swarm, readData="true")
    swarm.manager.storage.failure = Failure.UNREACHABLE
    assert "unreachable" in (await check(swarm))[-1]["error"]
    assert await kinds(swarm) == []
    swarm.manager.storage.failure = None
    repository.files.clear()
    assert {
        "Repository": "volume-db",
        "Problem": "a snapshot is missing from backup aaaaaaaaaaaa",
    } in await check(swarm)


async def test_unlock_reaches_the_repositories_of_volumes(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    write_backup(swarm)
    await configure(swarm)
    held = swarm.manager.storage.repository("db").held
    held.append(Lock(hostname="laptop", time=0.0, is_exclusive=True))
    assert ((await swarm.call("POST", f"{BACKUPS}/unlock"))[0], held) == (204, [])


async def test_a_restore_finds_a_backup_that_the_state_has_lost(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    await configure(swarm)
    write_backup(swarm)
    _, message = await swarm.call("POST", "/swarmd/restores", json={"Volumes": ["other"]})
    assert f"backup {KEY} has no volume other" in message


DEBIAN_13 = ResticFacts(version="0.18.0", backends=("gs", "rest"), distribution="debian 13")
AZURE = "AZURE_ACCOUNT_NAME=a\nAZURE_ACCOUNT_KEY=b"


async def add_node(swarm: ApiSwarm, role: Role, **description: Any) -> None:
    new = node("n9", features=SUPPORTED, **description)
    await swarm.add(replace(new, spec=replace(new.spec, role=role)))


async def add_environment(swarm: ApiSwarm, text: str) -> None:
    secret = {"Name": "env", "Data": base64.b64encode(text.encode()).decode()}
    assert (await swarm.call("POST", "/secrets/create", json=secret))[0] == 201


@pytest.mark.parametrize(("role", "expected"), [(Role.MANAGER, 409), (Role.WORKER, 200)])
async def test_a_missing_backend_is_refused_if_backups_need_the_node(
    swarm: ApiSwarm, role: Role, expected: int
) -> None:
    await prepare(swarm)
    await add_environment(swarm, AZURE)
    await add_node(swarm, role, has_restic=True, restic=DEBIAN_13)
    status, answer = await configure(swarm, Repository="azure:swarm", EnvSecret="env")
    assert status == expected
    assert "restic 0.18.0 on node n9 was built without the azure backend" in str(answer)
    assert "as /usr/local/bin/restic" in str(answer)


async def test_a_manager_that_joins_without_the_backend_is_a_problem(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    await add_environment(swarm, AZURE)
    await configure(swarm, Repository="azure:swarm", EnvSecret="env")
    await add_node(swarm, Role.MANAGER, has_restic=True, restic=DEBIAN_13)
    assert "without the azure backend" in str(await swarm.get("/swarmd/problems"))
    assert (await configure(swarm, Repository="azure:swarm", Schedule="@daily"))[0] == 200


async def test_an_old_restic_is_reported_with_advice(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    facts = ResticFacts(version="0.12.1", distribution="ubuntu 22.04")
    await add_node(swarm, Role.MANAGER, has_restic=False, restic=facts)
    for answer in ((await configure(swarm))[1]["Warnings"], await swarm.get("/swarmd/problems")):
        assert "restic 0.12.1 on node n9 is older than 0.14" in str(answer)
        assert "as /usr/local/bin/restic" in str(answer)


@pytest.mark.parametrize(("facts", "expected"), [(None, 409), (DEBIAN_13, 200)])
async def test_a_google_key_needs_nodes_that_understand_it(
    swarm: ApiSwarm, facts: ResticFacts | None, expected: int
) -> None:
    await prepare(swarm)
    await add_environment(swarm, '{"type": "service_account", "private_key": "k"}')
    await add_node(swarm, Role.MANAGER, has_restic=True, restic=facts)
    assert (await configure(swarm, Repository="gs:swarm", EnvSecret="env"))[0] == expected


async def test_the_storage_decides_whether_a_hash_starts_a_comment(swarm: ApiSwarm) -> None:
    await prepare(swarm)
    data = base64.b64encode(b"RESTIC_REST_USERNAME=shop\nRESTIC_REST_PASSWORD=our #1 shop").decode()
    await swarm.call("POST", "/secrets/create", json={"Name": "env", "Data": data})
    storage = swarm.manager.storage
    storage.failure = Failure.DENIED
    status, refusal = await configure(swarm, EnvSecret="env")
    assert (status, "line 2 " in str(refusal), "#1" in str(refusal)) == (500, True, False)
    assert swarm.store.state.backup.config() is None

    storage.failure = None
    for password, has_comments in (("our", True), ("our #1 shop", False)):
        storage.accepted = {"RESTIC_REST_USERNAME": "shop", "RESTIC_REST_PASSWORD": password}
        assert (await configure(swarm, EnvSecret="env"))[0] == 200
        assert swarm.store.state.backup.config().spec.env_has_comments is has_comments
    storage.accepted = None
    assert (await configure(swarm, EnvSecret="env"))[0] == 200
    assert not swarm.store.state.backup.config().spec.env_has_comments
    assert (await configure(swarm, EnvSecret=""))[0] == 200
    assert swarm.store.state.backup.config().spec.env_has_comments
