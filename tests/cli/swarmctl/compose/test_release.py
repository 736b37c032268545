"""``stack deploy``, ``rollback`` and ``history`` against a manager with releases, whose answers are chosen."""

import base64
import json

import pytest

from cli.swarmctl.compose import build
from common.operation import OperationState, Row
from tests.support.statuses import NO_ENDPOINT, status
from tests.support.unix_api import Answer

pytestmark = pytest.mark.usefixtures("virtual_time")

DIGEST, OTHER = "sha256:" + "1" * 64, "sha256:" + "2" * 64
FILE = "services: {web: {image: 'registry.test/web:1', network_mode: host, build: .}}\n"
UPDATE, READ = "POST /services/s1/update", "GET /swarmd/releases/r1"

CHECK = "POST /swarmd/stacks/shop/check"
FAIL = "POST /swarmd/releases/r1/fail"
STILL_PENDING = (
    "The release 2 of stack shop is still pending and may succeed later: "
    "see `swarmctl stack history shop`.\n"
)


def release(outcome="pending", *, reason="", **more):
    member = {"Name": "shop_web", "ID": "s1", "Revision": 1, "Outcome": outcome, "Reason": reason}
    return {
        "ID": "r1", "Stack": "shop", "Release": 2, "Current": True, "Outcome": outcome, "Reason": reason,
        "FailedService": "", "Submitted": True, "Atomic": False, "Previous": 1, "RollbackID": "",
        "Services": [member], "CreatedAt": "2026-01-01T00:00:00Z", "Message": "", "Unchanged": False, **more,
    }  # fmt: skip


STARTED = release(Submitted=False, Services=[])
STATUS, PENDING = "GET /swarmd/operations/release/r1", status("running")


def shown(state, reason="", *, name="shop_web", **row):
    """The status of a release whose one service has the same state."""
    row = Row(name, "1 of 1 tasks", OperationState(state), error=reason, **row)
    return status(state, reason, rows=(row,))


def error(code, message):
    return Answer(status=code, body={"message": message})


class Shop:
    """A stack of one service, which has been deployed once."""

    def __init__(self, api, run, file):
        self.api, self._run, self._file = api, run, file
        self.service = {}

    def deploy(self, *words, resolve="never"):
        return self._run(
            "stack", "deploy", "--resolve-image", resolve, "-c", self._file, *words, "shop"
        )

    def has(self, spec, **rollout):
        rollout = {"Revision": 1, "Outcome": "succeeded", **rollout}
        self.service = {"ID": "s1", "Version": {"Index": 5}, "Spec": spec, "SwarmdRollout": rollout}
        self.api.answer("GET /services", [self.service])


@pytest.fixture
def shop(api, run, tmp_path):
    (tmp_path / "compose.yaml").write_text(FILE)
    made = Shop(api, run, str(tmp_path / "compose.yaml"))
    for path in ("services", "networks", "secrets", "configs", "tasks"):
        api.answer(f"GET /{path}", [])
    api.answer("POST /services/create", {})
    assert made.deploy("--detach")[0] == 0
    made.has(api.sent("POST /services/create").json)
    api.answer("GET /swarmd/stacks/shop", {"Releases": [], "InUse": [], "KeptForRollback": []})
    api.answer("POST /swarmd/stacks/shop/deploy", STARTED)
    api.answer("POST /swarmd/releases/r1/submit", release())
    api.answer(STATUS, PENDING, shown("succeeded"))
    api.answer(UPDATE, {"SwarmdRevision": 1})
    return made


def test_an_unchanged_service_is_sent_again_in_the_release(api, shop):
    code, out, _ = shop.deploy()
    sent = api.sent(UPDATE)
    assert (code, out.splitlines()[-1]) == (0, "No changes to stack shop.")
    assert (sent.json["TaskTemplate"]["ContainerSpec"]["Image"]) == "registry.test/web:1"
    assert (sent.headers["X-Swarmd-Release"], sent.query["redeploy"]) == ("r1", "1")


def test_a_rebuilt_tag_is_reported_as_an_update(api, shop):
    api.answer(UPDATE, {"SwarmdRevision": 2})
    _, out, _ = shop.deploy()
    assert ("Updating service shop_web" in out, "No changes" in out) == (True, False)


def test_credentials_are_renewed_although_the_file_is_unchanged(api, shop, docker_config):
    auth = base64.b64encode(b"ci:new").decode()
    docker_config.parent.mkdir()
    docker_config.write_text(json.dumps({"auths": {"registry.test": {"auth": auth}}}))
    assert shop.deploy("--with-registry-auth", "--detach")[0] == 0
    assert b'"new"' in base64.urlsafe_b64decode(api.sent(UPDATE).headers["X-Registry-Auth"])


def test_a_build_is_deployed_although_the_registry_has_its_tag(api, shop, monkeypatch):
    monkeypatch.setattr(build, "build_image", lambda *_: "id1")
    api.answer("GET /distribution/registry.test/web:1/json", {"Descriptor": {"digest": OTHER}})
    api.answer(
        "GET /images/id1/json", {"SwarmdManifest": DIGEST, "Architecture": "amd64", "Os": "linux"}
    )
    assert shop.deploy("--build", resolve="always")[0] == 0
    built = api.sent(UPDATE).json
    assert built["TaskTemplate"]["ContainerSpec"]["Image"] == f"registry.test/web:1@{DIGEST}"
    shop.has(built)
    api.answer("GET /distribution/registry.test/web:1/json", error(503, "timeout"))
    _, out, err = shop.deploy("--detach", resolve="always")
    assert "No changes" in out
    assert f"service shop_web keeps its current image registry.test/web:1@{DIGEST}" in err


@pytest.mark.parametrize(("rolled_back", "sent"), [(OTHER, DIGEST), ("sha256:" + "3" * 64, OTHER)])
def test_a_build_that_was_rolled_back_is_not_deployed_by_its_tag(api, shop, rolled_back, sent):
    spec = shop.service["Spec"]
    spec["TaskTemplate"]["ContainerSpec"]["Image"] += f"@{DIGEST}"
    shop.has(spec, RolledBackDigest=rolled_back)
    api.answer("GET /distribution/registry.test/web:1/json", {"Descriptor": {"digest": OTHER}})
    code, _, err = shop.deploy(resolve="always")
    image = api.sent(UPDATE).json["TaskTemplate"]["ContainerSpec"]["Image"]
    assert (code, image) == (0, f"registry.test/web:1@{sent}")
    assert ("was rolled back" in err) == (sent == DIGEST)


def test_a_warning_about_the_origin_of_an_image_is_printed_once(api, shop):
    found = {"Descriptor": {"digest": OTHER}, "SwarmdWarnings": ["the build was not pushed"]}
    api.answer("GET /distribution/registry.test/web:1/json", found)
    assert shop.deploy("-q", resolve="always") == (0, "", "WARNING: the build was not pushed\n")


def test_a_leader_change_is_survived_while_writing_and_waiting(api, shop):
    no_leader = error(503, "The swarm does not have a leader.")
    api.answer(UPDATE, no_leader, error(500, "update out of sequence"), {"SwarmdRevision": 1})
    api.answer(STATUS, PENDING, no_leader, shown("succeeded"))
    assert shop.deploy()[0] == 0


ENDS = {
    "superseded": (
        release("superseded", reason="superseded by release 3", Current=False, Services=[]),
        "Error: release 2 of stack shop did not converge: superseded by release 3\n",
    ),
    "removed": (
        error(404, "release r1 not found"),
        "Error: release 2 of stack shop did not converge: the stack was removed\n",
    ),
    "an unchanged service fails": (
        release("failed", reason="no progress"),
        "Error: service shop_web: no progress\n",
    ),
}


@pytest.mark.parametrize(("end", "message"), ENDS.values(), ids=ENDS)
def test_only_the_success_of_its_own_release_exits_with_0(api, shop, end, message):
    found = end
    if not isinstance(end, Answer):
        found = (shown if end["Services"] else status)(end["Outcome"], end["Reason"])
    api.answer(STATUS, PENDING, found)
    api.answer(READ, end)
    code, _, err = shop.deploy()
    assert (code, err) == (1, message)


@pytest.mark.parametrize(("end", "message"), [*ENDS.values(), (release("succeeded"), "")])
def test_with_an_older_manager_the_stored_outcome_decides(api, shop, end, message):
    api.answer(STATUS, NO_ENDPOINT)
    api.answer("GET /services/shop_web", shop.service)
    api.answer(READ, STARTED, release(), end)
    code, _, err = shop.deploy()
    warning, _, rest = err.partition("\n")
    assert (code, rest, "older release" in warning) == (int(bool(message)), message, True)


def test_a_failure_between_two_writes_is_reported_like_any_other(api, shop, tmp_path):
    migration = "{migrate: {image: 'registry.test/web:1', network_mode: host}, web:"
    (tmp_path / "compose.yaml").write_text(FILE.replace("{web:", migration))
    member = {
        "Name": "shop_migrate",
        "ID": "s2",
        "Revision": 1,
        "Outcome": "failed",
        "Reason": "exit 3",
    }
    api.answer(STATUS, PENDING, shown("failed", "exit 3", name="shop_migrate"))
    api.answer(READ, release("failed", Submitted=False, Services=[member]))
    api.answer(UPDATE, error(409, "release 2 of stack shop is no longer active: it failed"))
    code, _, err = shop.deploy()
    assert (code, err) == (1, "Error: service shop_migrate: exit 3\n")


@pytest.mark.parametrize(
    ("outcome", "result"),
    [
        ("succeeded", "The stack shop was rolled back to release 1."),
        ("failed", "The rollback to release 1 did not converge: no image"),
    ],
)
def test_an_atomic_deploy_that_times_out_reports_its_rollback(api, shop, outcome, result):
    api.answer(STATUS, PENDING, shown("running"))
    api.answer("GET /swarmd/operations/release/r2", status(outcome, "no image"))
    api.answer(READ, release(Atomic=True))
    api.answer(FAIL, release("failed", Atomic=True, RollbackID="r2"))
    api.answer("GET /swarmd/releases/r2", release(outcome, reason="no image", ID="r2"))
    code, _, err = shop.deploy("--atomic", "--wait-timeout", "200ms")
    assert (code, err.splitlines()[-1]) == (1, result)
    assert "shop_web: not converged after 0.2 seconds" in err


def test_a_good_release_says_what_its_timeout_has_cut_short(api, shop):
    row = Row("shop_web", "0 of 0 tasks", OperationState.SUCCEEDED)
    api.answer(STATUS, PENDING, status("running", rows=(row,), waits_for=("the last sync",)))
    api.answer(READ, release("succeeded"))
    code, _, err = shop.deploy("--wait-timeout", "1s")
    assert (code, "WARNING: timed out while waiting for the last sync" in err) == (0, True)


@pytest.mark.parametrize("answers", [(PENDING, shown("paused")), (NO_ENDPOINT,)])
def test_manual_canaries_end_the_deploy_when_they_are_ready(api, shop, answers):
    api.answer(STATUS, *answers)
    shop.has(shop.service["Spec"], Outcome="pending", Canaries=1, CanariesReady=True)
    api.answer("GET /services/shop_web", shop.service | {"UpdateStatus": {"State": "updating"}})
    task = {"ServiceID": "s1", "Slot": 1, "CreatedAt": "1", "DesiredState": "running"}
    api.answer("GET /tasks", [{**task, "Status": {"State": "running"}}])
    api.answer(READ, STARTED, release())
    code, out, _ = shop.deploy()
    assert (code, "`swarmctl service promote shop_web`" in out) == (0, True)
    assert "Run `swarmctl stack promote shop`" in out


def test_a_pause_by_another_client_is_no_success(api, shop):
    api.answer(STATUS, PENDING, shown("paused", "paused by the user"))
    api.answer(READ, release())
    assert shop.deploy()[::2] == (
        1,
        f"Error: service shop_web: paused by the user\n{STILL_PENDING}",
    )


def test_a_timeout_leaves_the_release_pending_and_says_so(api, shop):
    api.answer(STATUS, PENDING, shown("running"))
    api.answer(READ, release())
    code, _, err = shop.deploy("--wait-timeout", "200ms")
    assert (code, err.endswith(STILL_PENDING)) == (1, True)


@pytest.mark.parametrize("command", ["deploy", "promote"])
def test_a_failure_that_the_leader_has_not_stored_is_recorded(api, shop, run, command):
    api.answer("POST /swarmd/stacks/shop/promote", {"Services": [], "ReleaseID": "r1"})
    api.answer(STATUS, PENDING, shown("failed", "node w2 is down") | {"ID": "r1"})
    api.answer(READ, release())
    api.answer(FAIL, release("failed", reason="node w2 is down"))
    code, _, err = shop.deploy() if command == "deploy" else run("stack", "promote", "shop")
    assert (code, err.endswith("node w2 is down\n")) == (1, True)
    assert api.sent(FAIL).query["reason"].endswith("node w2 is down")


@pytest.mark.parametrize("answer", [error(404, "page not found"), error(409, "needs the feature")])
def test_without_releases_a_deploy_works_and_atomic_is_refused(api, shop, run, answer):
    api.answer("GET /swarmd/stacks/shop", answer)
    for code, _, err in (shop.deploy("--atomic"), run("stack", "rollback", "shop")):
        assert (code, "upgrade swarmd on all managers" in err) == (1, True)
    assert shop.deploy("--detach")[:2] == (0, "No changes to stack shop.\n")
    assert [one.path for one in api.requests if one.method == "POST"][1:] == ["/services/create"]


def test_the_history_shows_outcome_revisions_and_reason(api, run):
    failed = release(
        "failed", reason="service shop_web: exit 1", Message="v2", Author="ci", Commit="c" * 40
    )
    api.answer("GET /swarmd/stacks/shop", {"Releases": [failed]})
    row = " ".join(run("stack", "history", "shop")[1].splitlines()[1].split())
    assert row.startswith("2 * ")
    assert row.endswith(" ago failed web=1 ci cccccccccccc v2: service shop_web: exit 1")


def test_the_history_shows_the_changed_services_first(api, run):
    def services(**changed):
        revisions = dict.fromkeys("edcba", 1) | changed
        return [
            {"Name": f"shop_{name}", "ID": name, "Revision": number, "Image": f"{name}:{number}"}
            for name, number in revisions.items()
        ]

    releases = [release(Services=services()), release(Services=services(e=2))]
    api.answer("GET /swarmd/stacks/shop", {"Releases": releases})
    out = run("stack", "history", "--format", "{{.Revisions}} {{.Images}}", "shop")[1]
    assert out.splitlines() == [
        "e=1 d=1 c=1 b=1 +1 a:1 b:1 c:1 d:1 +1",
        "e=2 d=1 c=1 b=1 +1 e:2 a:1 b:1 c:1 +1",
    ], "the field keeps the order of the release"
    _, first, second = run("stack", "history", "shop")[1].splitlines()
    assert "a=1 b=1 c=1 d=1 +1" in first
    assert "e=2 a=1 b=1 c=1 +1" in second


def test_an_image_that_cannot_be_resolved_is_reported_once(api, shop):
    warning = "image registry.test/web:1 could not be resolved: not found"
    api.answer("GET /distribution/registry.test/web:1/json", error(404, "not found"))
    api.answer(UPDATE, {"SwarmdRevision": 1, "Warnings": [warning]})
    assert shop.deploy("-q", resolve="always") == (0, "", f"WARNING: {warning}\n")
    api.answer(STATUS, PENDING, shown("succeeded"))
    api.answer(UPDATE, {"SwarmdRevision": 1, "Warnings": [f"{warning}\nUsing a cached image"]})
    lines = shop.deploy("-q", resolve="always")[2].splitlines()
    assert lines == [f"WARNING: {warning}", "WARNING: service shop_web: Using a cached image"]


def test_a_missing_image_grant_is_reported_once(api, shop):
    refusal, hint = "credential ci is not allowed to use image web", "it needs --allow-base-image"
    api.answer("GET /distribution/registry.test/web:1/json", error(403, f"{refusal} ({hint})"))
    warning = f"WARNING: image registry.test/web:1 could not be resolved: {refusal} ({hint})\n"
    api.answer(CHECK, {"Errors": []})
    assert shop.deploy("-q", resolve="always") == (0, "", warning), "it has the image already"

    api.answer("GET /services", [])
    api.answer(CHECK, {"Errors": [{"Line": 1, "Message": refusal, "Hint": hint}]})
    code, _, err = shop.deploy("-q", resolve="always")
    assert (code, err.count(refusal), err.count(hint)) == (1, 1, 1)
    assert "WARNING" not in err
