"""stack clone, the flags of a rehearsal, and clones in lists, against chosen answers."""

import os

import pytest

from tests.support.unix_api import Answer

AT, ID = "2026-01-01T00:00:0{}Z", "00" * 13
CLONE = {
    "Name": "copy",
    "Source": "shop",
    "Phase": "ready",
    "Error": "",
    "Rehearsal": None,
    "CopiedFrom": "standby",
    "DataAt": AT.format(0),
    "BytesDone": 0,
    "BytesTotal": 0,
    "Kept": "",
    "ReleaseID": "",
    "CreatedAt": AT.format(0),
    "Author": "ci",
    "Commit": "",
}


@pytest.fixture
def files(tmp_path):
    (tmp_path / "compose.yaml").write_text("services: {web: {image: a}}")
    return ("-c", str(tmp_path / "compose.yaml"))


@pytest.fixture
def cloning(api, monkeypatch, virtual_time):
    monkeypatch.setattr(os, "urandom", bytes)
    api.answer("GET /swarmd/stacks/shop", {"Clone": None})
    api.answer(
        "POST /swarmd/stacks/shop/clone", Answer(status=503, body={"message": "no leader"}), CLONE
    )
    return lambda *states: api.answer(f"GET /swarmd/clones/{ID}", *(CLONE | one for one in states))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("deploy --keep shop", "--keep needs --rehearse"),
        ("deploy --rehearse=false --allow-outbound shop", "--allow-outbound needs --rehearse"),
        ("deploy --rehearse=first shop", "use only, true or false"),
        ("deploy --rehearse only shop", "Unexpected extra argument: shop"),
        ("clone shop shop", "another name"),
        ("clone --at 10m --from latest shop copy", "either --from or --at"),
        ("clone --at noon shop copy", "invalid time"),
        ("clone --build shop copy", "need --compose-file"),
    ],
)
def test_wrong_usage_sends_nothing(api, run, words, message):
    code, _, err = run("stack", *words.split())
    assert (code, api.requests) == (2, [])
    assert message in err


@pytest.mark.parametrize("words", ["deploy --rehearse shop", "clone shop copy"])
def test_an_older_manager_gets_no_write(api, run, files, words):
    api.answer("GET /swarmd/stacks/shop", {"Releases": []})
    code, _, err = run("stack", *words.split(), *files)
    assert (code, {one.method for one in api.requests}) == (1, {"GET"})
    assert "needs swarmd 0.4.0" in err


def test_a_time_is_sent_only_to_a_manager_with_restore_points(api, run, cloning):
    words, path = (
        ("stack", "clone", "--at", "1s", "shop", "copy"),
        "GET /swarmd/stacks/shop/restore-points",
    )
    api.answer(path, Answer(status=404, body={"message": "page not found"}), {})
    assert "does not support --at" in run(*words)[2]
    assert {request.method for request in api.requests} == {"GET"}
    cloning({"CopiedFrom": "point"})
    assert "from a restore point of stack shop" in run(*words)[1]


def test_errors_in_the_files_come_before_the_copy(api, run, files, tmp_path):
    (tmp_path / "compose.yaml").write_text("services: {web: {imag: a}}")
    assert (run("stack", "clone", "shop", "copy", *files)[0], api.requests) == (1, [])


def test_a_clone_survives_an_election_and_says_where_its_data_is_from(api, run, cloning):
    cloning({"Phase": "copying", "BytesDone": 500, "BytesTotal": 1000}, {})
    code, out, _ = run("stack", "clone", "--replace", "shop", "copy")
    assert code == 0
    for text in (
        "50% of 1kB",
        f"standbys of stack shop, as of {AT.format(0)}",
        "forward copy_SERVICE",
    ):
        assert text in out
    first, second = (one for one in api.requests if one.method == "POST")
    assert first == second
    assert first.json == {"Name": "copy", "Backup": "", "Replace": True, "AllowOutbound": False}


@pytest.mark.parametrize(
    ("state", "message"),
    [
        ({"Phase": "failed", "Error": "no room"}, "cannot copy stack shop: no room"),
        ({"Phase": "copying"}, "continues in the background"),
    ],
)
def test_a_copy_that_fails_or_is_late_exits_with_1(run, cloning, state, message):
    cloning(state)
    code, _, err = run("stack", "clone", "--wait-timeout", "5s", "shop", "copy")
    assert code == 1
    assert message in err


def test_the_latest_release_stays_the_last_line_of_the_history(api, run):
    release = {"Stack": "shop", "Services": [], "Message": "", "Unchanged": False, "Reason": ""}
    release |= {"Outcome": "succeeded", "Current": False}
    rehearsal = {"Outcome": "failed", "Reason": "duplicate key", "Message": "", "DeployedAs": 0}
    record = {
        "Releases": [release | {"Release": one, "CreatedAt": AT.format(2 * one)} for one in (1, 2)],
        "Rehearsals": [
            CLONE | {"Rehearsal": rehearsal, "CreatedAt": AT.format(one)} for one in (3, 5)
        ],
    }
    api.answer("GET /swarmd/stacks/shop", record)
    lines = run("stack", "history", "shop")[1].splitlines()
    assert [line.split()[0] for line in lines] == ["RELEASE", "1", "rehearsal", "rehearsal", "2"]
    assert lines[2].endswith("duplicate key (stack copy)")
    for flag in ("-q", "--format={{.Release}}"):
        assert run("stack", "history", flag, "shop")[1] == "1\n2\n"

    record["Releases"][1]["Outcome"] = "failed"
    rehearsal |= {"Outcome": "succeeded", "Reason": "", "DeployedAs": 2}
    api.answer("GET /swarmd/stacks/shop", record)
    assert "(followed by release 2: failed)" in run("stack", "history", "shop")[1]


def test_the_list_has_a_column_for_clones_only_if_there_is_one(api, run):
    api.answer("GET /services", [{"Spec": {"Labels": {"com.docker.stack.namespace": "copy"}}}])
    api.answer("GET /swarmd/protections", [])
    api.answer("GET /swarmd/clones", [CLONE], [CLONE | {"Phase": "removed"}])
    assert run("stack", "ls")[1].split()[3:] == ["CLONE", "OF", "copy", "1", "shop"]
    assert run("stack", "ls")[1].split() == ["NAME", "SERVICES", "PROTECTION", "copy", "1"]


def test_rm_leaves_the_removal_of_a_rehearsal_to_the_managers(api, run, cloning):
    api.answer(
        "GET /swarmd/stacks/copy", {"Clone": CLONE | {"ID": ID, "Rehearsal": {"Outcome": "failed"}}}
    )
    api.answer("DELETE /swarmd/stacks/copy", None)
    cloning({"Phase": "removing"}, {"Phase": "removed"})
    assert run("stack", "rm", "copy")[0] == 0
    assert [one.method for one in api.requests] == ["GET", "DELETE", "GET", "GET"]


def test_rm_ends_as_soon_as_a_volume_of_the_rehearsal_is_kept(api, run, cloning):
    api.answer(
        "GET /swarmd/stacks/copy", {"Clone": CLONE | {"ID": ID, "Rehearsal": {"Outcome": "failed"}}}
    )
    api.answer("DELETE /swarmd/stacks/copy", None)
    kept = "volume copy_db is kept: it is mounted by service report"
    cloning({"Phase": "removing", "Error": "no room"}, {"Phase": "removing", "Kept": kept})
    code, _, err = run("stack", "rm", "copy")
    assert (code, [one.method for one in api.requests]) == (1, ["GET", "DELETE", "GET", "GET"])
    assert kept in err


def nodes(*hostnames):
    return [
        {"ID": f"n{number}", "Spec": {}, "Description": {"Hostname": name}}
        for number, name in enumerate(hostnames, 1)
    ]


@pytest.mark.parametrize(
    ("answer", "node"),
    [
        (nodes("w1", "w2"), "w1"),
        (nodes("w1", "w1"), "n1"),
        (Answer(status=403, body={"message": "denied"}), "n1"),
    ],
)
def test_rm_says_how_to_delete_the_volumes_of_a_clone(api, run, answer, node):
    api.answer("GET /nodes", answer)
    api.answer("GET /swarmd/stacks/copy", {"Clone": CLONE})
    for nouns in ("services", "secrets", "configs", "networks"):
        api.answer(f"GET /{nouns}", [])
    volumes = [
        {"Name": name, "NodeID": "n1", "State": "current"} for name in ("copy_db", "shop_db")
    ]
    api.answer("GET /swarmd/volumes", {"Volumes": volumes})
    assert run("stack", "rm", "copy")[2].endswith(
        f"with data of stack shop. To delete them:\n  swarmctl volume rm --node {node} copy_db\n"
    )


def test_rm_names_the_standbys_of_a_clone_first_and_the_copies_that_were_set_aside(api, run):
    api.answer("GET /nodes", [])
    api.answer("GET /swarmd/stacks/copy", {"Clone": CLONE})
    for nouns in ("services", "secrets", "configs", "networks"):
        api.answer(f"GET /{nouns}", [])
    kept = "copy_db-standby-20261231-035435"
    volumes = [
        {"Name": "copy_db", "NodeID": "n1", "State": "current"},
        {"Name": kept, "NodeID": "n2", "State": "stale"},
    ]
    standbys = [{"Name": one, "NodeID": "n2", "State": "standby"} for one in ("copy_db", "shop_db")]
    api.answer("GET /swarmd/volumes", {"Volumes": volumes, "Standbys": standbys})
    assert run("stack", "rm", "copy")[2].splitlines()[-4:] == [
        "  swarmctl volume rm --node n2 copy_db",
        "  # continue once `swarmctl volume ls --all-nodes` no longer lists these standbys",
        "  swarmctl volume rm --node n1 copy_db",
        f"  swarmctl volume rm --node n2 {kept}",
    ]
