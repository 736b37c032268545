from collections.abc import Callable, Sequence
from typing import Any

import click
import pytest
from typing_extensions import override

from cli.swarmctl.client import CannotConnectError, Client
from cli.swarmctl.output.progress import RECONNECT_SECONDS, STUCK_SECONDS, wait_for_convergence
from common.system.stopwatch import Stopwatch

Look = dict[str, Any] | type[BaseException]


class Time(Stopwatch):
    """Time that passes by waiting only."""

    seconds_max = 60.0

    def __init__(self) -> None:
        self.passed = 0.0

    @override
    def read(self) -> float:
        return self.passed

    @override
    def sleep(self, seconds: float) -> None:
        self.passed = round(self.passed + seconds, 3)
        assert self.passed < self.seconds_max, "waited for ever"


def look(*tasks: str, update: str = "", replicas: int = 1) -> dict[str, Any]:
    """A service with its tasks: "1 running", "2 rejected reason"."""
    message = "update in progress" if update == "updating" else "m"
    parsed = [text.split(" ", 2) for text in tasks]
    return {
        "service": {
            "Spec": {"Mode": {"Replicated": {"Replicas": replicas}}},
            **({"UpdateStatus": {"State": update, "Message": message}} if update else {}),
        },
        "tasks": [
            {
                "ID": f"t{number}",
                "Slot": int(slot),
                "CreatedAt": f"{number}",
                "DesiredState": "running" if state == "running" else "shutdown",
                "Status": {"State": state, "Err": rest[0] if rest else ""},
                **({"NodeID": rest[0].partition(":")[0]} if state == "rejected" and rest else {}),
            }
            for number, (slot, state, *rest) in enumerate(parsed)
        ],
    }


class Looks(Client):
    """A client that sees one service in one look after another; the last stays."""

    def __init__(self, *looks: Look, others: Sequence[dict[str, Any]] = ()) -> None:
        super().__init__("unix:///nowhere", {})
        self._looks, self._others = list(looks), list(others)
        self._now: dict[str, Any] = {}

    @override
    def get(self, path: str, /, **query: str) -> Any:
        if path.startswith("/services/"):
            found = self._looks.pop(0) if len(self._looks) > 1 else self._looks[0]
            if isinstance(found, type):
                raise found("gone")
            self._now = found
            return found["service"]
        if path == "/nodes":
            return [
                {"ID": "n1", "Status": {"State": "ready"}, "Spec": {"Availability": "active"}},
                {"ID": "n2", "Status": {"State": "down"}, "Spec": {"Availability": "active"}},
                {"ID": "n3", "Status": {"State": "ready"}, "Spec": {"Availability": "active"}},
                {"ID": "n4", "Status": {"State": "ready"}, "Spec": {"Availability": "drain"}},
            ]
        more = [] if "_up-to-date" in query["filters"] else self._others
        return [*self._now["tasks"], *more]


Wait = Callable[..., float]


@pytest.fixture
def wait() -> Wait:
    """Waits for the looks; gives how long it took."""

    def wait_for(client: Client, *, quiet: bool = False, **more: Any) -> float:
        time = Time()
        wait_for_convergence(client, "id", name="web", quiet=quiet, stopwatch=time, **more)
        return time.passed

    return wait_for


def test_waits_until_the_update_is_complete(wait: Wait, capsys: pytest.CaptureFixture[str]) -> None:
    updating = look("1 running", update="updating")
    took = wait(Looks(updating, updating, look("1 running", update="completed")))
    assert took == pytest.approx(0.2)
    assert capsys.readouterr().out == (
        "overall progress: 1 out of 1 tasks\nverify: Service web converged\n"
    )


def test_without_an_update_the_tasks_are_watched_for_five_seconds(wait: Wait) -> None:
    running, starting = look("1 running"), look("1 starting")
    assert wait(Looks(starting, running)) == pytest.approx(5.1)
    assert wait(Looks(running, running, starting, running)) == pytest.approx(5.3)


def test_scaling_to_nothing_converges(wait: Wait, capsys: pytest.CaptureFixture[str]) -> None:
    wait(Looks(look("1 running", replicas=0), look(replicas=0)))
    assert "overall progress: 0 out of 0 tasks" in capsys.readouterr().out


def test_a_global_service_covers_the_nodes_that_are_ready(
    wait: Wait, capsys: pytest.CaptureFixture[str]
) -> None:
    found = look("0 running")
    found["service"]["Spec"]["Mode"] = {"Global": {}}
    found["tasks"][0]["NodeID"] = "n1"
    wait(Looks(found))
    assert "overall progress: 1 out of 1 tasks" in capsys.readouterr().out


def test_quiet_says_nothing(wait: Wait, capsys: pytest.CaptureFixture[str]) -> None:
    wait(Looks(look("1 running", update="completed")), quiet=True)
    assert capsys.readouterr().out == ""


def test_errors_are_shown_once(wait: Wait, capsys: pytest.CaptureFixture[str]) -> None:
    pending = look("1 pending no suitable node")
    wait(Looks(pending, pending, look("1 running", update="completed")))
    assert capsys.readouterr().out == (
        "overall progress: 0 out of 1 tasks\n1/1: pending (no suitable node)\n"
        "overall progress: 1 out of 1 tasks\nverify: Service web converged\n"
    )


def test_a_paused_update_is_an_error_with_its_reason(wait: Wait) -> None:
    with pytest.raises(click.ClickException, match=r"^service update paused: m: no image"):
        wait(Looks(look("1 rejected no image", update="paused")))


def test_a_rollback_is_an_error_with_the_reason_of_what_was_given_up(wait: Wait) -> None:
    given_up = look("1 rejected no image")["tasks"]
    with pytest.raises(click.ClickException, match=r"^service rolled back: m: no image$"):
        wait(Looks(look("1 running", update="rollback_completed"), others=given_up))


def test_a_rollback_that_was_asked_for_is_none(wait: Wait) -> None:
    wait(Looks(look("1 running", update="rollback_completed")), rollback_asked=True)


def test_a_failed_slot_without_a_new_task_is_given_up_after_a_while(wait: Wait) -> None:
    client = Looks(look("1 failed exit 1"))
    with pytest.raises(click.ClickException, match=r"^exit 1 \(1 attempt\)$"):
        wait(client)
    healed = Looks(*[look("1 failed exit 1")] * int(STUCK_SECONDS / 0.1 - 1), look("1 running"))
    wait(healed)  # its replacement was being made


def test_three_failures_are_given_up_at_once(wait: Wait) -> None:
    failed = ["1 failed exit 1"] * 3
    with pytest.raises(click.ClickException, match=r"^exit 1 \(3 attempts\)$"):
        wait(Looks(look(*failed, "1 ready")))


def test_a_service_is_given_up_soon_once_every_node_has_refused_it(wait: Wait) -> None:
    refused = look("1 rejected n1: disk full", "1 rejected n3: disk full")
    with pytest.raises(click.ClickException, match=r"^n3: disk full \(2 attempts\)$"):
        wait(Looks(refused))


def test_a_service_is_not_given_up_while_there_are_nodes_to_ask(wait: Wait) -> None:
    refused = [look(*["1 rejected n1: no image"] * count) for count in (1, 2, 3)]
    seconds_10 = [each for each in refused for _ in range(33)]
    assert wait(Looks(*seconds_10, look("1 running"))) == pytest.approx(14.9)
    with pytest.raises(click.ClickException, match=r"^n1: no image \(3 attempts\)$"):
        wait(Looks(refused[-1]))


def test_a_restart_of_swarmd_is_waited_for(wait: Wait) -> None:
    away = [CannotConnectError] * 50
    wait(Looks(look("1 running"), *away, look("1 running", update="completed")))


def test_a_swarmd_that_stays_away_is_an_error(
    wait: Wait, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(CannotConnectError):
        wait(Looks(look("1 starting"), CannotConnectError))
    assert "Operation continuing in background." in capsys.readouterr().err
    assert RECONNECT_SECONDS < 60


def test_an_interrupt_says_that_the_operation_goes_on(
    wait: Wait, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(KeyboardInterrupt):
        wait(Looks(look("1 running", update="updating"), KeyboardInterrupt))
    assert capsys.readouterr().err == (
        "Operation continuing in background.\nUse `swarmctl service ps web` to check progress.\n"
    )


def test_a_task_on_a_node_that_is_down_does_not_count() -> None:
    client = Looks(look("1 running node w1 is down", update="completed"))
    expected = r"^not converged after 20 seconds: 1/1: running \(node w1 is down\)$"
    with pytest.raises(click.ClickException, match=expected):
        wait_for_convergence(client, "id", quiet=True, timeout_seconds=20, stopwatch=Time())


def test_an_update_says_what_it_waits_for(capsys: pytest.CaptureFixture[str]) -> None:
    moving = look(update="updating")
    moving["service"]["UpdateStatus"]["Message"] = (
        "update in progress: waiting for volume db to move"
    )
    with pytest.raises(click.ClickException, match=r"seconds: waiting for volume db to move$"):
        wait_for_convergence(Looks(moving), "id", quiet=False, timeout_seconds=1, stopwatch=Time())
    assert capsys.readouterr().out.count("waiting for volume db to move") == 1


def test_a_timeout_does_not_cut_the_verification_short() -> None:
    time = Time()
    client = Looks(look("1 running"))
    wait_for_convergence(client, "id", quiet=True, timeout_seconds=1, stopwatch=time)
    assert time.passed == pytest.approx(5.0)
