"""The messages that stand in for codes are those in the source of the released commits."""

import ast
import subprocess
from collections.abc import Iterator
from itertools import takewhile

import pytest

from common.error_codes import ErrorCode, received_code
from common.model import task_errors
from common.restic.errors import Failure, ResticError, is_outage
from integration.support.former_release import require
from integration.support.host import REPOSITORY

FIRST, SECOND, THIRD = RELEASES = ("1f96696", "58baf7b", "eb62412")
MESSAGES = [
    (ErrorCode.UNKNOWN_ENDPOINT, FIRST, "page not found", ""),
    (ErrorCode.NOT_A_MANAGER, FIRST, "This node is not a swarm manager. ", ""),
    (
        ErrorCode.NO_LEADER,
        FIRST,
        (
            "The swarm does not have a leader. It's possible that too few managers are online. "
            "Make sure more than half of the managers are online."
        ),
        "",
    ),
    (ErrorCode.OUT_OF_SEQUENCE, FIRST, "update out of sequence", ""),
    (ErrorCode.OUT_OF_SEQUENCE, FIRST, "rpc error: code = Unknown desc = update out of sequence", ""),
    (ErrorCode.NAME_TAKEN, FIRST, "network with name {} already exists", "web"),
    (ErrorCode.NAME_TAKEN, FIRST, "rpc error: code = AlreadyExists desc = {} {} already exists", "secret"),
    (
        ErrorCode.NAME_TAKEN,
        FIRST,
        "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service {} already exists",
        "web",
    ),
    (ErrorCode.NAME_INVALID, FIRST, "name must be valid as a DNS name component", ""),
    (ErrorCode.NAME_TOO_LONG, FIRST, "name must be {} characters or fewer", "63"),
    (ErrorCode.PORT_IN_USE, FIRST, "port '{}' is already in use by service '{}' ({}) as {}", "80"),
    (ErrorCode.MODE_CHANGE, FIRST, "service mode change is not allowed", ""),
    (ErrorCode.ONLY_LABELS, FIRST, "only updates to Labels are allowed", ""),
    (ErrorCode.UNKNOWN_LABEL, FIRST, "unknown label {}", "swarmd.new"),
    (ErrorCode.NO_SUCH_IMAGE, FIRST, "No such image: {}", "web:1"),
    (ErrorCode.DOCKERFILE_INVALID, SECOND, "dockerfile parse error on line {}: {}", "3"),
    (ErrorCode.NO_CREDENTIAL, THIRD, "this connection uses no credential, and has all rights", ""),
    (ErrorCode.BACKUP_RUNNING, THIRD, "backup {} is still running", "b1"),
    (ErrorCode.RELEASE_ENDED, THIRD, "release {} of stack {} is no longer active: {}", "3"),
    (ErrorCode.RELEASE_ENDED, THIRD, "the release is no longer active: its stack was removed or deployed again", ""),
    (ErrorCode.OTHER, THIRD, "a restore is still running", ""),
    (ErrorCode.OTHER, THIRD, "This node is not a swarm manager: only managers store the swarm state", ""),
]  # fmt: skip
"""The code, the first release with the message, the message as in its source, and a value for its fields."""


def _git(*words: str) -> str:
    return subprocess.check_output(["git", *words], cwd=REPOSITORY, text=True)


def _templates(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.JoinedStr):
            yield "".join(
                str(part.value) if isinstance(part, ast.Constant) else "{}" for part in node.values
            )
        elif isinstance(node, ast.Constant):
            yield str(node.value)


def _assert_released(template: str, since: str, until: str = "") -> None:
    words = max(template.split("{}"), key=len)[:40]
    for release in takewhile(lambda one: one != until, RELEASES[RELEASES.index(since) :]):
        require(release)
        files = _git("grep", "-lF", words, release, "--", "*.py", ":!tests", ":!integration")
        assert any(template in _templates(_git("show", name)) for name in files.split()), release


@pytest.mark.parametrize(("code", "since", "template", "value"), MESSAGES)
def test_a_released_message_has_its_code(
    code: ErrorCode, since: str, template: str, value: str
) -> None:
    _assert_released(template, since)
    assert received_code(None, template.replace("{}", value)) is code


def test_a_task_that_waits_names_the_other_task() -> None:
    _assert_released("waiting for task {} to stop, which uses {}", SECOND, THIRD)
    _assert_released("waiting for task {} to stop and release {}", THIRD)
    written = task_errors.waiting_for("t1", "volume t2")
    assert written == "waiting for task t1 to stop and release volume t2"
    for err in (written, "waiting for task t1 to stop, which uses volume t2"):
        assert [task_errors.is_waiting_for(one, err) for one in ("t1", "t2")] == [True, False]


def test_an_exit_and_a_failed_start_are_told_apart() -> None:
    _assert_released("task: non-zero exit ({})", FIRST)
    _assert_released("starting container failed: {}", FIRST)
    errors = ["task: non-zero exit (3)", "starting container failed: no user", ""]
    assert [task_errors.has_exited(err) for err in errors] == [True, False, False]
    assert [task_errors.has_failed_to_start(err) for err in errors] == [False, True, False]
    assert [task_errors.exited(3, ""), task_errors.start_failed("no user")] == errors[:2]


def test_only_an_unreachable_repository_is_an_outage() -> None:
    _assert_released("repository {} is unreachable", THIRD)
    assert is_outage("repository s3:host/bucket is unreachable")
    errors = {one: ResticError(one, "s3:host/bucket", "it is unreachable") for one in Failure}
    assert [one for one in Failure if is_outage(str(errors[one]))] == [Failure.UNREACHABLE]
