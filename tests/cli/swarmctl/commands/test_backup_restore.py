"""backup restore: exit code 0 only when the data is in place."""

import json
import time
from pathlib import Path
from typing import Any

import pytest

from cli.swarmctl.follow import OLDER_MANAGER
from common.model.engine_json import rfc3339
from common.operation import Row
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT, NO_LEADER, status
from tests.support.unix_api import Answer, UnixApi

START, FOLLOW, LIST = "POST /swarmd/restores", "GET /swarmd/restores/r1", "GET /swarmd/restores"
SWARM, RESUME = "POST /swarmd/restores/swarm", "POST /swarmd/restores/r1/resume"
STATUS = "GET /swarmd/operations/restore/r1"
pytestmark = pytest.mark.usefixtures("virtual_time")


def restore(phase: str, state: str = "running", *, swarm: bool = False, **more: Any) -> dict:
    names = {
        "ID": "v1",
        "Name": "db",
        "SavedName": "db",
        "BackupID": "b1",
        "Node": "w1",
        "LostNode": "",
        "Services": [],
    }
    progress = {"Phase": phase, "BytesDone": 1000, "BytesTotal": 2000, "MayHaveChanged": False}
    volume = {**names, **progress, "WaitsFor": "", "Blocked": False, **more}
    head = {"ID": "r1", "BackupID": "b1", "Repository": "/backups", "Swarm": swarm, "LostNodes": []}
    return {
        **head,
        "MissingImages": [],
        "State": state,
        "Error": "w1: disk full" * (state == "failed"),
        "Volumes": [volume],
    }


def lines(*messages: dict) -> Answer:
    return Answer(chunks=[json.dumps(message).encode() + b"\n" for message in messages])


@pytest.fixture
def swarm_command(api: UnixApi, tmp_path: Path) -> list[str]:
    (tmp_path / "key").write_bytes("\ufeffpass word\r\n".encode())
    api.answer("GET /info", {"Swarm": {"NodeID": "n1"}})
    api.answer("GET /swarm", {"JoinTokens": {"Worker": "token"}, "Spec": {"EncryptionConfig": {}}})
    api.answer("GET /nodes/n1", {"ManagerStatus": {"Addr": "10.0.0.1:2377"}})
    api.answer("GET /swarmd/access/credentials", [])
    api.answer(LIST, [restore("done", "complete", swarm=True)])
    api.answer(STATUS, status("succeeded", "Restored the swarm from backup b1"))
    return [
        "backup",
        "restore",
        "--swarm",
        "--repository",
        "/backups",
        "--password-file",
        str(tmp_path / "key"),
    ]


def test_it_shows_progress_and_waits_for_the_services(api: UnixApi, run: Run) -> None:
    api.answer(START, restore("fetching", Services=["job"]))
    api.answer(FOLLOW, restore("done", "complete", Services=["job", "pg"]))
    installing = status("running", rows=(Row("db on w1", "installing"),))
    api.answer(STATUS, installing, status("succeeded", "Restored volume db"))
    api.answer("GET /services/job", {"ID": "job", "JobStatus": {"JobIteration": {}}})
    api.answer("GET /services/pg", {"ID": "pg", "Spec": {"Name": "pg", "Mode": {}}})
    api.answer("GET /swarmd/operations/rollout/pg", status("failed", "exit 3"))
    code, out, err = run("backup", "restore", "--volume", "shop", "--as", "db", "b1")
    assert (code, out) == (1, "db on w1: installing\nRestored volume db\n")
    assert err == "Error: the data is restored, but service pg is not running: exit 3\n"
    wanted = {"Backup": "b1", "Volumes": ["shop"], "Name": "db", "Replace": False, "Node": ""}
    assert api.sent(START).json == wanted


@pytest.mark.parametrize(
    ("changed", "text"), [(False, "no volume was changed"), (True, "db may have the backup's data")]
)
def test_a_failure_on_an_older_manager_says_whether_data_has_changed(
    api: UnixApi, run: Run, changed, text
) -> None:
    api.answer(START, restore("fetching"))
    api.answer(STATUS, NO_ENDPOINT)
    api.answer(
        FOLLOW,
        restore("installing"),
        NO_LEADER,
        restore("failed", "failed", MayHaveChanged=changed),
    )
    code, _, err = run("backup", "restore", "--volume", "db", "--replace")
    assert (code, f"w1: disk full; {text}" in err, OLDER_MANAGER in err) == (1, True, True)


def test_a_volume_of_a_swarm_restore_is_followed_alone(api: UnixApi, run: Run) -> None:
    api.answer(START, restore("waiting", swarm=True))
    api.answer(STATUS, status("paused", "the restore is incomplete"))
    assert run("backup", "restore", "--volume", "db@w1") == (
        1,
        "",
        "Error: the restore is incomplete\n",
    )
    assert api.sent(STATUS).query["volumes"] == "db"


def test_a_blocked_volume_ends_the_wait_on_an_older_manager(api: UnixApi, run: Run) -> None:
    blocked = restore("waiting", swarm=True, Blocked=True, WaitsFor="the backup lacks it")
    api.answer(LIST, [blocked])
    api.answer(RESUME, blocked)
    api.answer(STATUS, NO_ENDPOINT)
    api.answer(FOLLOW, blocked)
    code, _, err = run("backup", "restore", "--resume")
    assert (code, "db: the backup lacks it" in err) == (1, True)
    api.answer(FOLLOW, blocked, restore("skipped", "complete", swarm=True))
    assert run("backup", "restore", "--resume", "--skip", "db")[:2] == (0, "Restored backup b1\n")


def test_only_storage_credentials_are_taken_from_the_environment(
    api: UnixApi, run: Run, swarm_command: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "HTTPS_PROXY", "SSL_CERT_FILE", "OTHER"):
        monkeypatch.setenv(name, "value")
    api.answer(SWARM, lines({}, {"NodeID": "n1"}))
    code, out, _ = run(*swarm_command, "--wait-for-nodes", "0s", "--map-node", "w1=a")
    assert (code, "swarm join --token token 10.0.0.1:2377" in out) == (0, True)
    sent = api.sent(SWARM).json
    assert (sent["Password"], sent["NodeWait"], sent["Successors"]) == ("pass word", 0, {"w1": "a"})
    assert sent["Environment"].keys() & {
        "AWS_ACCESS_KEY_ID",
        "HTTPS_PROXY",
        "SSL_CERT_FILE",
        "OTHER",
    } == {"AWS_ACCESS_KEY_ID"}


@pytest.mark.parametrize(
    ("messages", "text"),
    [
        ([{"error": "wrong password"}], "wrong password"),
        ([{"Status": "Loading image"}], "Run the same command again"),
    ],
)
def test_an_incomplete_swarm_is_no_success(
    api: UnixApi, run: Run, swarm_command, messages, text
) -> None:
    api.answer(SWARM, lines(*messages))
    code, _, err = run(*swarm_command)
    assert (code, text in err) == (1, True), err


def test_a_missing_image_also_fails_the_repeated_command_on_an_older_manager(
    api: UnixApi, run: Run, swarm_command
) -> None:
    lacking = restore("done", "complete", swarm=True) | {"MissingImages": ["web:1"]}
    api.answer(SWARM, lines({"MissingImage": "web:1", "Reason": "damaged"}, {"NodeID": "n1"}))
    api.answer(LIST, [lacking])
    api.answer(RESUME, lacking)
    api.answer(STATUS, NO_ENDPOINT)
    api.answer(FOLLOW, lacking)
    for words in (swarm_command, ("backup", "restore", "--resume")):
        code, _, err = run(*words)
        assert (code, "the backup lacks web:1" in err) == (1, True), err


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ((), "exactly one of"),
        (("--swarm", "--volume", "db"), "exactly one of"),
        (("--swarm",), "needs --repository and --password-file"),
        (("--volume", "db", "--skip", "db"), "--skip cannot be used with --volume"),
        (("--resume", "b1"), "BACKUP cannot be used with --resume"),
    ],
)
def test_wrong_usage_sends_nothing(api: UnixApi, run: Run, words, text) -> None:
    code, _, err = run("backup", "restore", *words)
    assert (code, text in err, api.requests) == (2, True, [])


@pytest.mark.parametrize(("age", "code"), [(60, 0), (86400, 1)])
def test_repeating_a_finished_swarm_restore_succeeds_only_soon_after(
    api: UnixApi, run: Run, swarm_command: list[str], age: int, code: int
) -> None:
    ended = restore("done", "complete", swarm=True) | {"EndedAt": rfc3339(time.time() - age)}
    api.answer("GET /info", {"Swarm": {"ControlAvailable": True}})
    api.answer(LIST, [ended])
    api.answer(RESUME, ended)
    found, _, err = run(*swarm_command)
    assert (found, "already restored from backup b1" in err) == (code, bool(code))


def test_an_env_file_whose_value_is_cut_at_a_comment_gets_a_warning(
    api: UnixApi, run: Run, tmp_path: Path
) -> None:
    (tmp_path / "env").write_text("RESTIC_REST_USERNAME=shop\nRESTIC_REST_PASSWORD=our #1 shop\n")
    api.answer(LIST, [])
    err = run("backup", "restore", "--resume", "--env-file", str(tmp_path / "env"))[2]
    assert f"WARNING: the value in line 2 of {tmp_path}/env ends before its #" in err
    assert "#1" not in err
