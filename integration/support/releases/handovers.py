"""Releases that give a route to another service, judged by continuous requests."""

import signal

from integration.support.host import wait_for
from integration.support.releases.gated_stack import GatedStack, Json
from integration.support.releases.traffic import Traffic

ONE_AFTER_THE_OTHER = ["start 1.1", "stop 1.1", "exit 1.1", "start 2.1"]


def cancel_a_rename_and_repeat_it(stack: GatedStack) -> None:
    """SIGTERM during the migration leaves the old site, and the next release replaces it."""
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    with stack.answering("web 1", "www 3") as traffic:
        with stack.holding("migrate 2"):
            client = stack.deploy(stack.with_migration("www", 2))
            stack.wait_for_step("migrate 2")
            client.process.send_signal(signal.SIGTERM)
            client.expect_exit(-signal.SIGTERM)
            assert stack.outcomes() == ["succeeded", "failed"]
        stack.wait_for_containers("web", "web")
        wait_for("a row in status", lambda: "release 2" in " ".join(stack.problems()))
        assert (stack.services(), traffic.seen()) == ({"migrate", "web"}, {"web 1"})

        stack.deploy(stack.with_migration("www", 3)).expect_exit(0)
        assert stack.services() == {"migrate", "www"}
    assert stack.steps("migrate") == ["migrate 1", "migrate 2", "migrate 3"]
    assert stack.steps("start 2") == []
    assert "release 2" not in " ".join(stack.problems())


def swap_blue_and_green(stack: GatedStack) -> None:
    """Two services exchange their host names, and keep their containers."""
    live, preview = stack.route, f"next.{stack.route}"

    def services(blue: str, green: str) -> Json:
        return {"blue": stack.server("blue", 1, blue), "green": stack.server("green", 2, green)}

    stack.deploy(services(live, preview)).expect_exit(0)
    with (
        stack.answering("blue 1", "green 2"),
        Traffic(stack.cluster, preview).expecting("green 2", "blue 1"),
    ):
        stack.deploy(services(preview, live)).expect_exit(0)
    assert sorted(stack.steps()) == ["start 1.1", "start 2.1"]


def rename_a_writer(stack: GatedStack) -> None:
    """The old writer of a volume exits before the new one starts, and requests wait in between."""
    old, new = stack.server("web", 1), stack.server("www", 2)
    for service in (old, new):
        service["volumes"].append("data:/data")
    stack.deploy({"web": old}, volumes={"data": {}}).expect_exit(0)
    with stack.answering("web 1", "www 2") as traffic:
        with stack.holding("stop 1.1"):
            client = stack.deploy({"www": new}, volumes={"data": {}})
            stack.wait_for_step("stop 1.1")
            traffic.wait_until_queued()
        client.expect_exit(0)
    assert stack.steps() == ONE_AFTER_THE_OTHER
    builds = stack.manager.ctl("exec", f"{stack.name}_www.1", "cat", "/data/builds").stdout
    assert builds.split() == ["1", "2"]
