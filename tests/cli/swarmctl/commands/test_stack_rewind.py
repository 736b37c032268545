"""``stack rewind``: what it sends, and what it says about the data."""

import pytest

from cli.swarmctl.flags.moments import time_or_duration
from common.operation import OperationState
from tests.support.statuses import status
from tests.support.unix_api import Answer

REWIND = "POST /swarmd/stacks/shop/rewind"
POINT = {
    "ID": "p1",
    "Time": "2027-01-02T10:00:00Z",
    "AgeSeconds": 700,
    "Release": 41,
    "BeforeRelease": 42,
    "BeforeRewind": False,
    "Groups": [
        {
            "Volumes": ["db"],
            "NodeID": "n",
            "WrittenUntil": "2027-01-02T10:01:40Z",
            "AgeSeconds": 600,
        },
        {
            "Volumes": ["files"],
            "NodeID": "n",
            "WrittenUntil": "2027-01-02T10:10:40Z",
            "AgeSeconds": 60,
        },
    ],
}
PLAN = POINT | {"Changes": ["service web goes back to secret key1"], "NotCovered": ["volume cache"]}
RELEASE = {"ID": "r1", "Stack": "shop", "Release": 43, "Outcome": "pending"}


@pytest.mark.parametrize(
    "flags",
    [
        ("--yes",),
        ("--undo", "--at", "5m"),
        ("--at", "yesterday"),
        ("--at", ""),
        ("--at", "10"),
        ("--before-release", "0"),
    ],
)
def test_wrong_usage_sends_nothing(api, run, flags):
    assert (run("stack", "rewind", *flags, "shop")[0], api.requests) == (2, [])


def test_the_list_has_the_release_of_each_point(api, run):
    api.answer("GET /swarmd/stacks/shop/restore-points", {"Points": [POINT], "Warnings": []})
    row = " ".join(run("stack", "rewind", "shop")[1].splitlines()[1].split())
    assert (
        row
        == "2027-01-02T10:00:00Z 11m40s 41 before release 42, unchanged until 2027-01-02T10:01:40Z"
    )


def test_without_consent_it_only_shows_what_each_group_gives_up(api, run):
    api.answer(REWIND, PLAN)
    code, out, err = run("stack", "rewind", "--at", "10m", "shop")
    assert [request.query for request in api.requests if request.method == "POST"] == [
        {"at": "10m", "dry-run": "1"}
    ]
    assert "volume db since 2027-01-02T10:01:40Z (10m ago)" in out
    assert "volume files since 2027-01-02T10:10:40Z (1m ago)" in out
    assert "secret key1" in out
    assert (code, "volume cache is not rewound" in err) == (1, True)


def test_it_starts_the_point_that_it_has_shown_once(api, run, virtual_time):
    api.answer(REWIND, PLAN, Answer(status=503, body={"message": "no leader"}), RELEASE)
    assert run("stack", "rewind", "--at", "10m", "--yes", "--detach", "shop")[0] == 0
    _, first, repeated = (request.query for request in api.requests if request.method == "POST")
    assert (first["point"], first["id"]) == ("p1", repeated["id"])


@pytest.mark.parametrize(
    ("is_committed", "before", "text"),
    [
        (False, 43, "The data is unchanged"),
        (True, 43, "rewind --undo shop"),
        (True, 42, "not available now"),
    ],
)
def test_a_failure_says_whether_the_data_has_changed(api, run, is_committed, before, text):
    api.answer(
        "GET /swarmd/stacks/shop/restore-points",
        {"Points": [POINT | {"BeforeRelease": before}], "Warnings": []},
    )
    api.answer(REWIND, PLAN, RELEASE)
    api.answer("GET /swarmd/operations/release/r1", status(OperationState.FAILED, reason="why"))
    api.answer(
        "GET /swarmd/releases/r1",
        RELEASE | {"Outcome": "failed", "Rewind": {"Committed": is_committed}},
    )
    code, _, err = run("stack", "rewind", "--at", "10m", "--yes", "shop")
    assert (code, text in err) == (1, True)


def test_undo_cancels_a_rewind_that_is_not_committed(api, run):
    api.answer(
        "GET /swarmd/stacks/shop", {"Releases": [RELEASE | {"Rewind": {"Committed": False}}]}
    )
    api.answer("POST /swarmd/releases/r1/fail", RELEASE)
    code, out, _ = run("stack", "rewind", "--undo", "shop")
    assert (code, "was cancelled" in out, len(api.requests)) == (0, True, 2)


def test_days_and_times_of_day_are_understood():
    assert time_or_duration("2d") == "48h"
    assert float(time_or_duration("06:02:30")) - float(time_or_duration("06:02")) == 30
