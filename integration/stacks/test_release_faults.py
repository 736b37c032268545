"""Releases that rename a routed service on three managers: killed clients and leaders, failures and rollbacks."""

import base64
import contextlib
import os
import signal
from collections.abc import Iterator

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for
from integration.support.releases.gated_stack import GatedStack, Json, gated_stack
from integration.support.releases.handovers import ONE_AFTER_THE_OTHER
from integration.support.releases.observer import timestamp
from integration.support.releases.submission_proxy import SubmissionProxy
from integration.support.releases.traffic import Traffic
from integration.support.routes.application import import_image

pytestmark = pytest.mark.exhaustive
MANAGERS = ("m1", "m2", "m3")
GATES = {
    "started": (),
    "submitted": (),
    "migrating": ("migrate 2",),
    "created": ("start 2.1", "start 2.2"),
    "running": ("start 2.2",),
    "switched": (),
    "pruned": ("stop 1.1", "stop 1.2"),
}
"""The steps of a release, with those of its containers that keep it there."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-rk{os.getpid()}", MANAGERS) as made:
        made.start()
        made.form(MANAGERS)
        import_image(made["m1"])
        yield made


@pytest.fixture
def stack(cluster: Cluster) -> Iterator[GatedStack]:
    """Its commands go through a follower."""
    wait_for("all nodes", lambda: cluster.ready(cluster["m1"]) == set(MANAGERS))
    with gated_stack(cluster) as made:
        leader = cluster.leader()
        made.manager = next(cluster[name] for name in MANAGERS if name != leader)
        yield made


@contextlib.contextmanager
def leader_killed(cluster: Cluster) -> Iterator[None]:
    """Its HAProxy keeps serving. It restarts at the end, once another manager leads."""
    leader = cluster.leader()
    print(f"{timestamp()} SIGKILL for {leader}")
    cluster.kill(leader)
    try:
        yield
        wait_for("a new leader", lambda: cluster.leader(list(cluster.running)) != leader)
    finally:
        cluster.start(leader)


def leased(stack: GatedStack, name: str, build: int) -> Json:
    service = stack.server(name, build)
    service["deploy"]["labels"]["swarmd.disconnect.stop-after"] = "60s"
    return service


@pytest.mark.parametrize("step", GATES)
@pytest.mark.parametrize("victim", ["client", "leader", "both"])
def test_a_kill_leaves_one_whole_release(stack: GatedStack, victim: str, step: str) -> None:
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    is_lost = step == "started" and victim != "leader"
    survivor, results = ("web", ["web 1"]) if is_lost else ("www", ["web 1", "www 2"])
    proxy = SubmissionProxy(
        stack.directory / "api", stack.manager.socket, holds_response=step != "started"
    )
    if step not in ("started", "submitted"):
        proxy.resume(drops=False)

    with proxy.running(), stack.answering(*results) as traffic:
        with contextlib.ExitStack() as outage, stack.holding(*GATES[step]):
            client = stack.deploy(stack.with_migration("www", 2), socket=proxy.url)
            wait_for("the submission", lambda: proxy.has_held)
            for gate in GATES[step]:
                stack.wait_for_step(gate)
            if step == "running":
                wait_for("a new task", lambda: stack.manager.running(f"{stack.name}_www"))
                traffic.wait_for_results()
                assert traffic.seen() == {"web 1"}
            if step == "switched":
                wait_for("a new response", lambda: "www 2" in traffic.seen())
            if victim != "leader":
                client.process.kill()
            if victim != "client":
                outage.enter_context(leader_killed(stack.cluster))
            proxy.resume(drops=victim != "leader")
        if victim == "leader":
            client.expect_exit(0)
        assert stack.outcomes() == ["succeeded", "failed" if is_lost else "succeeded"]
        assert stack.services() == {"migrate", survivor}
        stack.wait_for_containers(survivor, survivor)
    assert stack.steps("migrate") == ["migrate 1", "migrate 2"][: len(results)]
    assert len(stack.steps("start")) == 2 * len(results)


@pytest.mark.parametrize("lost", ["request", "response"])
def test_a_lost_submission_is_applied_once(stack: GatedStack, lost: str) -> None:
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    proxy = SubmissionProxy(
        stack.directory / "api", stack.manager.socket, holds_response=lost == "response"
    )
    proxy.resume(drops=True)
    with proxy.running(), stack.answering("web 1", "www 2"):
        stack.deploy(stack.with_migration("www", 2), socket=proxy.url).expect_exit(0)
    assert proxy.has_held
    assert stack.steps("migrate") == ["migrate 1", "migrate 2"]


def test_a_client_of_the_killed_leader_follows_its_release(stack: GatedStack) -> None:
    stack.manager = stack.cluster[stack.cluster.leader()]
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    with stack.answering("web 1", "www 2"):
        with contextlib.ExitStack() as outage, stack.holding("migrate 2"):
            client = stack.deploy(stack.with_migration("www", 2))
            stack.wait_for_step("migrate 2")
            outage.enter_context(leader_killed(stack.cluster))
        client.expect_exit(0)
    assert stack.steps("migrate") == ["migrate 1", "migrate 2"]


def test_the_old_service_stays_for_the_router_of_a_killed_leader(stack: GatedStack) -> None:
    stack.deploy({"web": stack.server("web", 1)}).expect_exit(0)
    placement = {"constraints": [f"node.hostname=={stack.manager.hostname}"]}
    with stack.answering("web 1", "www 2") as traffic:
        with contextlib.ExitStack() as outage:
            with stack.holding("start 2.1"):
                client = stack.deploy({"www": stack.server("www", 2, placement=placement)})
                stack.wait_for_step("start 2.1")
                silent = f"node {stack.cluster.leader()} "
                outage.enter_context(leader_killed(stack.cluster))
            wait_for("the client to name the node", lambda: silent in client.log.read_text())
            traffic.wait_for_results()
            assert stack.steps("stop") == []
        client.expect_exit(0)


@pytest.mark.parametrize("server", [GatedStack.server, leased], ids=["plain", "lease"])
def test_a_pruned_service_finishes_its_requests(stack: GatedStack, server) -> None:
    old = server(stack, "web", 1)
    old["environment"]["SLOW"] = "4"
    stack.deploy({"web": old}).expect_exit(0)
    with stack.answering("web 1", "www 2"):
        stack.deploy({"www": server(stack, "www", 2)}).expect_exit(0)


def test_a_service_with_a_lease_serves_during_the_migration(stack: GatedStack) -> None:
    def services(name: str, build: int) -> Json:
        release = stack.with_migration(name, build)
        release[name] |= leased(stack, name, build)
        return release

    stack.deploy(services("web", 1)).expect_exit(0)
    with stack.answering("web 1", "www 2", "web 1") as traffic:
        with stack.holding("migrate 2"):
            client = stack.deploy(services("www", 2))
            stack.wait_for_step("migrate 2")
            traffic.wait_for_results()
        client.expect_exit(0)
        traffic.wait_for_results()
        with stack.holding("stop 2.1"):
            client = stack.start("rollback")
            stack.wait_for_step("stop 2.1")
            traffic.wait_until_queued()
        client.expect_exit(0)
    assert stack.steps() == [
        "migrate 1", "start 1.1", "migrate 2", "stop 1.1", "exit 1.1", "start 2.1", "stop 2.1", "exit 2.1", "start 1.1",
    ]  # fmt: skip


@pytest.mark.parametrize("flags", [(), ("--atomic",)], ids=["plain", "atomic"])
@pytest.mark.parametrize("step", ["migrate 2", "start 2.2"])
def test_ctrl_c_fails_only_a_release_that_waits_for_dependencies(
    stack: GatedStack, step: str, flags: tuple[str, ...]
) -> None:
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    fails = step == "migrate 2"
    survivor, results = ("web", ["web 1"]) if fails else ("www", ["web 1", "www 2"])
    with stack.answering(*results):
        with stack.holding(step):
            client = stack.deploy(stack.with_migration("www", 2), *flags)
            stack.wait_for_step(step)
            client.process.send_signal(signal.SIGINT)
            client.expect_exit(130)
        outcomes = ["failed", *["succeeded"] * len(flags)] if fails else ["succeeded"]
        assert stack.outcomes()[1:] == outcomes
        assert stack.services() == {"migrate", survivor}
        stack.wait_for_containers(survivor, survivor)


def test_a_rollback_undoes_a_rename(stack: GatedStack) -> None:
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    with stack.answering("web 1", "www 2", "web 1") as traffic:
        stack.deploy(stack.with_migration("www", 2)).expect_exit(0)
        traffic.wait_for_results()
        stack.start("rollback").expect_exit(0)
        assert stack.services() == {"migrate", "web"}
        stack.wait_for_containers("web", "web")
    assert stack.steps("migrate") == ["migrate 1", "migrate 2"]


@pytest.mark.parametrize("flags", [(), ("--atomic",)], ids=["plain", "atomic"])
def test_a_broken_successor_never_gets_the_route(stack: GatedStack, flags: tuple[str, ...]) -> None:
    stack.deploy(stack.with_migration("web", 1)).expect_exit(0)
    broken = stack.with_migration("www", 2)
    broken["www"]["environment"]["CRASH"] = "1"
    with stack.answering("web 1", "www 3"):
        assert "non-zero exit (3)" in stack.deploy(broken, *flags).expect_exit(1)
        assert stack.outcomes() == ["succeeded", "failed", *["succeeded"] * len(flags)]
        assert stack.services() == {"migrate", "web"} | (set() if flags else {"www"})
        assert stack.steps("stop 1") == []
        stack.deploy(stack.with_migration("www", 3)).expect_exit(0)
        stack.wait_for_containers("www", "www")


def test_an_atomic_deploy_restores_a_service_that_had_to_stop_first(stack: GatedStack) -> None:
    stack.deploy({"web": leased(stack, "web", 1)}).expect_exit(0)
    broken = leased(stack, "www", 2)
    broken["environment"]["CRASH"] = "1"
    with stack.answering("web 1"):
        stack.deploy({"www": broken}, "--atomic").expect_exit(1)
    assert stack.services() == {"web"}
    assert stack.steps()[:4] == ONE_AFTER_THE_OTHER


@pytest.mark.parametrize("fault", ["none", "SIGTERM", "SIGKILL", "leader"])
def test_requests_wait_while_a_service_with_a_lease_stops(stack: GatedStack, fault: str) -> None:
    stack.deploy({"web": leased(stack, "web", 1)}).expect_exit(0)
    with stack.answering("web 1", "www 2") as traffic:
        with contextlib.ExitStack() as outage, stack.holding("stop 1.1"):
            client = stack.deploy({"www": leased(stack, "www", 2)})
            stack.wait_for_step("stop 1.1")
            traffic.wait_until_queued()
            if fault == "leader":
                outage.enter_context(leader_killed(stack.cluster))
            elif fault != "none":
                client.process.send_signal(signal.Signals[fault])
                client.expect_exit(-signal.Signals[fault])
        if fault in ("none", "leader"):
            client.expect_exit(0)
        assert stack.outcomes() == ["succeeded", "succeeded"]
    assert stack.steps() == ONE_AFTER_THE_OTHER


@pytest.mark.parametrize("source", ["files", "command"])
@pytest.mark.parametrize("option", ["basic-auth", "allow"])
def test_a_route_stays_protected_between_its_services(
    stack: GatedStack, option: str, source: str
) -> None:
    cluster, label = stack.cluster, f"swarmd.route.{option}"
    value, refusal = (cluster.switch.address, "403") if option == "allow" else ("users", "401")
    (stack.directory / "users").write_text("ann:secret\n")
    secrets = {"users": {"file": "./users"}}
    old, new = leased(stack, "web", 1), leased(stack, "www", 2)
    for service in (old, new):
        service["secrets"] = ["users"]
        if source == "files":
            service["deploy"]["labels"][label] = value
    stack.deploy({"web": old}, secrets=secrets).expect_exit(0)
    if source == "command":
        stack.manager.ctl("service", "update", f"--label-add={label}={value}", f"{stack.name}_web")
    password = {"Authorization": f"Basic {base64.b64encode(b'ann:secret').decode()}"}
    with (
        Traffic(cluster, stack.route, password).expecting("web 1", "www 2") as admitted,
        Traffic(cluster, stack.route, namespace=cluster["m1"].namespace).expecting(refusal),
    ):
        with stack.holding("stop 1.1"):
            client = stack.deploy({"www": new}, secrets=secrets)
            stack.wait_for_step("stop 1.1")
            admitted.wait_until_queued()
        client.expect_exit(0)


@pytest.mark.parametrize("need", ["reservation", "host", "ingress"])
def test_a_successor_gets_the_reservation_or_the_port(stack: GatedStack, need: str) -> None:
    node = stack.cluster["m1"]
    memory_bytes = node.engine.get("/nodes/m1")["Description"]["Resources"]["MemoryBytes"]

    def services(name: str, build: int) -> Json:
        service = stack.server(name, build, placement={"constraints": ["node.hostname==m1"]})
        if need == "reservation":
            reserved = {"memory": str(memory_bytes * 2 // 3)}
            service["deploy"]["resources"] = {"reservations": reserved}
        else:
            service["ports"] = [{"target": 80, "published": 8080, "mode": need}]
        return {name: service}

    stack.deploy(services("web", 1)).expect_exit(0)
    with stack.answering("web 1", "www 2"):
        stack.deploy(services("www", 2)).expect_exit(0)
        assert need == "reservation" or node.page() == "www 2 0"
        stack.wait_for_containers("www")
