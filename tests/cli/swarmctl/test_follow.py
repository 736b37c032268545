"""The one loop that follows the status of an operation, and its display."""

import pytest

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.failover import FAILOVER_SECONDS
from cli.swarmctl.follow import OLDER_MANAGER, Operation, follow, has_stopped
from cli.swarmctl.output.status_screen import StatusScreen
from common.operation import BYTES, OperationState, Row, Status
from common.system.stopwatch import Stopwatch
from tests.support.statuses import NO_ENDPOINT, NO_LEADER, SINCE, status
from tests.support.unix_api import Answer

ENDPOINT = "GET /swarmd/operations/kind/x"
OPERATION = Operation("kind", "x", {"a": "b"}, "It continues.")
RUNNING, DONE = status("running"), status("succeeded")
pytestmark = pytest.mark.usefixtures("virtual_time")


def followed(api, *answers, operation=OPERATION, is_quiet=False, **more):
    api.answer(ENDPOINT, *answers)
    return follow(Client(api.host, {}), operation, StatusScreen(is_quiet=is_quiet), **more)


def test_it_continues_where_it_was_after_an_election_and_a_lost_connection(api, virtual_time):
    assert followed(api, RUNNING, NO_LEADER, Answer(raw=b""), DONE).state == "succeeded"
    first, *later = (one.query for one in api.requests)
    assert first == {"a": "b", "wait": "10.000"}
    assert later == [first | {"after": "running", "since": str(SINCE)}] * 3


def test_news_are_followed_without_a_pause(api, virtual_time):
    followed(api, RUNNING, status("running", "more"), DONE)
    assert virtual_time == [0]


@pytest.mark.parametrize(("waited", "pause"), [(0.2, 0.01), (4.0, 0.2), (600.0, 0.5)])
def test_news_of_a_long_operation_are_followed_after_a_pause(
    api, virtual_time, monkeypatch, waited, pause
):
    pauses: list[float] = []
    monkeypatch.setattr(Stopwatch, "sleep", lambda _, seconds: pauses.append(seconds))

    def until(found):
        if len(api.requests) == 1:
            virtual_time[0] += waited
        return has_stopped(found)

    followed(api, RUNNING, status("running", "more"), DONE, until=until)
    assert pauses == [pytest.approx(pause)]


def test_it_gives_up_without_a_leader(api, virtual_time):
    with pytest.raises(ApiError):
        followed(api, RUNNING, NO_LEADER)
    assert virtual_time == [FAILOVER_SECONDS]


def test_a_daemon_that_stays_away_leaves_the_operation_running(api, capsys):
    with pytest.raises(CannotConnectError):
        followed(api, RUNNING, Answer(raw=b""))
    assert capsys.readouterr().err == "It continues.\n"


def test_ctrl_c_leaves_the_operation_running(api, capsys):
    def interrupt(_status):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        followed(api, RUNNING, until=interrupt)
    assert capsys.readouterr().err == "It continues.\n"


def test_a_timeout_limits_each_request_and_returns_the_last_status(api, virtual_time):
    assert followed(api, RUNNING, timeout_seconds=3).state == "running"
    assert (virtual_time, api.requests[0].query["wait"]) == ([3], "3.000")


def test_an_older_manager_is_polled_and_named_once(api, capsys):
    states = iter([OperationState.RUNNING, OperationState.RUNNING, OperationState.FAILED])
    operation = OPERATION._replace(fallback=lambda: Status("kind", "x", next(states)))
    assert followed(api, NO_ENDPOINT, operation=operation).state == "failed"
    assert (len(api.requests), capsys.readouterr().err) == (1, f"WARNING: {OLDER_MANAGER}\n")


def copying(state, done):
    rows = (
        Row("copy", "copying", done=done, total=1000, unit=BYTES),
        Row("1/2", "running", parent="copy"),
        Row("2/2", "pending", error="no room", parent="copy"),
    )
    return status(state, rows=rows, waits_for=("node w1",), notes=("note",), warnings=("careful",))


STATUSES = (copying("running", 10), copying("running", 20), copying("succeeded", 1000))


def test_a_log_gets_each_change_once(api, capsys):
    followed(api, *STATUSES)
    out, err = capsys.readouterr()
    assert out.splitlines() == [
        "note",
        "copy: copying, 0% of 1kB",
        "waiting for node w1",
        "2/2: pending (no room)",
        "copy: copying, 100% of 1kB",
    ]
    assert err == "WARNING: careful\n"


def test_quiet_leaves_warnings_and_notes(api, capsys):
    followed(api, *STATUSES, is_quiet=True)
    assert capsys.readouterr() == ("", "WARNING: careful\nnote\n")
