"""``./test.sh chaos --only releases``: random pipeline steps on a service and a stack, under load.

Exit code 0 must mean that every replica answers with the submitted build, and that no request to a node that is ready
gets another; any other code must come with a reason, and leave the last good build serving in as many replicas as the
update policy allows. ``support.releases.observer`` checks that all the time, against the application's own answers. A
step may leave a paused rollout for the next one.

The docker CLI exits by its own reading of the task list. While a node is silent, the rule therefore applies to it only
once ``UpdateStatus`` is no longer "updating" (docs/guides/ci.md).
"""

import collections
import contextlib
import dataclasses
import random
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Literal

from integration.chaos.failing_releases import run_failing_releases
from integration.chaos.unanswering_releases import run_unanswering_releases
from integration.support.host import TODAY, Release
from integration.support.releases import pipeline as pipelines
from integration.support.releases.application import Fault, Version
from integration.support.releases.observer import Replica
from integration.support.releases.pipeline import (
    PORTS,
    SERVICE,
    Pipeline,
    Plan,
    ServicePipeline,
    StackPipeline,
)
from integration.support.releases.swarm import WORKERS, Client, Command, Swarm, running_swarm

STEPS_PER_ROUND = 6
ROUNDS_PER_JUDGED = 10
"""The releases that are judged by their requests are the same each time, and take five minutes."""
REPLICAS = (2, 3, 4)
FAULTS = (Fault.CRASH, Fault.UNHEALTHY, Fault.UNPLACEABLE, Fault.MISSING)
STORED_FAULTS = (Fault.CRASH, Fault.UNHEALTHY, Fault.UNPLACEABLE)
"""These always start a rollout; a missing image may be refused before."""
Silence = Literal["short pause", "long pause", "power cut"]
"""After a short pause the node is back as soon as the deploy has named it; otherwise only after the deploy."""
SILENCES: tuple[Silence, ...] = ("short pause", "long pause", "power cut")


class Run:
    """The swarm and its two pipelines."""

    def __init__(self, swarm: Swarm) -> None:
        self.swarm, self.rng = swarm, swarm.rng
        self.service, self.stack = ServicePipeline(swarm), StackPipeline(swarm)
        self.pipelines = (self.service, self.stack)

    def pipeline(self) -> Pipeline:
        return self.rng.choice((self.service, self.service, self.stack))

    def plan(self, **fixed: Any) -> Plan:
        """A random plan with some fields given."""
        rng = self.rng
        is_stop_first = (
            fixed.get("order", rng.choice(("start-first",) * 4 + ("stop-first",))) == "stop-first"
        )
        plan = Plan(
            client=self.swarm.client(),
            order="stop-first" if is_stop_first else "start-first",
            parallelism=1 if is_stop_first else rng.choice((1, 2, 2, 0, 0)),
            action=rng.choice(("rollback", "pause")),
            reuses_tag=rng.random() < 0.4,
            is_pushed=rng.random() < 0.25,
            changes_config=rng.random() < 0.5,
        )
        return dataclasses.replace(plan, **fixed)

    def deploy(self, pipeline: Pipeline, **fixed: Any) -> pipelines.Release:
        """Builds and deploys a release with a random plan."""
        release = pipeline.build(self.plan(**fixed))
        pipeline.deploy(release)
        return release

    def repair(self, pipeline: Pipeline) -> None:
        """Replaces what a failed deploy has left by a good release."""
        if pipeline.is_paused or pipeline.good != pipeline.released:
            self.deploy(pipeline, order="start-first", parallelism=0)

    def wait_for_first_replica(self, release: pipelines.Release, command: Command) -> None:
        """Waits until a container of a release has answered, or the deploy has ended."""
        count = self.swarm.observer.count_ever
        self.swarm.wait_for(
            "the first new replica",
            lambda: command.has_exited or any(count(*one) for one in release.versions.items()),
            pause=0.01,
        )


Step = Callable[[Run], object]


def run_releases(seed: int, rounds: int) -> None:
    """Runs ``STEPS_PER_ROUND`` random steps per round; stops at the first violation."""
    count = rounds * STEPS_PER_ROUND
    print(f"==> releases: {count} pipeline steps", flush=True)
    weights = [weight for weight, _ in STEPS.values()]
    titles = random.Random(seed).choices(list(STEPS), weights, k=count)
    run_steps(seed, ((title, STEPS[title][1]) for title in titles))
    repeats = max(1, rounds // ROUNDS_PER_JUDGED)
    run_failing_releases(seed, repeats)
    run_unanswering_releases(seed, repeats)


def run_steps(seed: int, steps: Iterable[tuple[str, Step]], release: Release = TODAY) -> None:
    """Deploys the service and the stack on a new swarm, and runs the steps."""
    started_at = time.monotonic()
    with running_swarm(PORTS, release) as swarm:
        run = Run(swarm)
        for number, (title, step) in enumerate([("first deploy", first_deploy), *steps]):
            # Polling draws a varying number of values, which must not affect the next step.
            swarm.rng.seed(f"{seed}:{number}")
            swarm.step_start, step_started_at = len(swarm.log), time.monotonic()
            swarm.note(f"step {number} of seed {seed}: {title}")
            try:
                step(run)
                swarm.check_violations()
            except Exception as error:
                error.add_note(f"in step {number} of seed {seed}: {title}")
                raise
            print(f"    {number}. {title}: {time.monotonic() - step_started_at:.1f} s", flush=True)
        requests = swarm.observer.requests
        print(
            f"    {time.monotonic() - started_at:.0f} s; {requests['answered']} requests answered, "
            f"{requests['failed']} failed where that is permitted",
            flush=True,
        )


def first_deploy(run: Run) -> None:
    releases = [pipeline.build(Plan()) for pipeline in run.pipelines]
    commands = [one.start(release) for one, release in zip(run.pipelines, releases, strict=True)]
    for pipeline, release, command in zip(run.pipelines, releases, commands, strict=True):
        pipeline.finish(release, command)


# ---------------------------------------------------------------------------------- releases


def bad_release(run: Run, fault: Fault) -> None:
    run.deploy(run.pipeline(), fault=fault)


def crash_late(run: Run) -> None:
    run.deploy(run.pipeline(), fault=Fault.LATE_CRASH, action="rollback")


def reuse_tag(run: Run, pipeline: Pipeline, client: Client) -> None:
    """Deploys the same spec twice; only the image behind the tag changes, and the manager that has built it."""
    first = run.deploy(pipeline, client=client, reuses_tag=True, changes_config=False)
    builder = run.swarm.manager(but=[first.builder])
    pipeline.deploy(pipeline.build(dataclasses.replace(first.plan, builder=builder)))


def deploy_twice(run: Run) -> None:
    """A deploy of what runs already succeeds and replaces no container."""
    pipeline = run.pipeline()
    release = run.deploy(pipeline)
    before = {one for service in pipeline.services for one in run.swarm.observer.replicas(service)}
    pipeline.deploy(release)
    replaced = before - set(run.swarm.observer.replicas())
    assert not replaced, f"an unchanged deploy has replaced {replaced}"


def retry_bad_release(run: Run) -> None:
    """The same command fails again, and takes no further replica."""
    pipeline = run.pipeline()
    pipeline.deploy(run.deploy(pipeline, fault=run.rng.choice(FAULTS)))


def retry_after_fix(run: Run, pipeline: Pipeline, **fixed: Any) -> None:
    """The same command succeeds after the tag has got a good image."""
    plan = run.plan(**{"fault": run.rng.choice((Fault.CRASH, Fault.UNHEALTHY)), **fixed})
    bad = pipeline.build(dataclasses.replace(plan, reuses_tag=True))
    pipeline.deploy(bad)
    good = dataclasses.replace(bad.plan, fault=Fault.NONE, changes_config=False)
    pipeline.deploy(pipeline.build(good))


def retry_after_late_build(run: Run) -> None:
    """The deploy has run before the build; the same command succeeds after it."""
    pipeline = run.pipeline()
    release = run.deploy(pipeline, fault=Fault.MISSING)
    number, image = release.versions[release.victim].build, release.images[release.victim]
    fixed = dataclasses.replace(
        release, victim="", plan=dataclasses.replace(release.plan, fault=Fault.NONE)
    )
    pipeline.permit(fixed)  # a paused rollout may have a task that waits for the image
    pipeline.build_image(number, Fault.NONE, [image], release.builder)
    pipeline.deploy(fixed)


def lose_registry(run: Run, pipeline: Pipeline) -> None:
    """While the registry is away, its tag never means the build before; the deploy succeeds once it is back."""
    swarm = run.swarm
    first = run.deploy(pipeline, client="swarmctl", reuses_tag=True, is_pushed=True)
    release = pipeline.build(first.plan)
    swarm.note("  the registry stops")
    swarm.registry.stop()
    try:
        hurried = pipeline.start(release, "--wait-timeout=1s")
        assert hurried.wait() == 1, "the deploy succeeded without its registry"
        assert "resolve-image" in hurried.stderr, f"the error names no option:\n{hurried.stderr}"
        pipeline.settle(first.versions)
        command = pipeline.start(release)
        swarm.wait_for("a retry", lambda: command.has_exited or command.has_printed("retrying"))
    finally:
        swarm.registry.start()
    pipeline.finish(release, command)


def build_without_registry(run: Run) -> None:
    """An image that was built in the swarm needs no registry."""
    run.swarm.registry.stop()
    try:
        run.deploy(run.pipeline(), is_pushed=False)
    finally:
        run.swarm.registry.start()


def fail_atomically(run: Run, **fixed: Any) -> None:
    """Both services return to the previous release and its config."""
    plan = {"fault": run.rng.choice(FAULTS), "changes_config": True, **fixed}
    run.deploy(run.stack, client="swarmctl", is_atomic=True, **plan)


def race(run: Run, pipeline: Pipeline) -> None:
    """Two pipelines deploy at once. A deploy that succeeds has run in every replica, and one of them remains."""
    run.repair(pipeline)
    fixed: dict[str, Any] = {"reuses_tag": False, "order": "start-first", "action": "rollback"}
    if pipeline is run.stack:
        fixed["client"] = "swarmctl"  # docker updates each service on its own
    is_one_bad = pipeline is run.service and run.rng.random() < 0.3
    faults = run.rng.sample([Fault.NONE, Fault.CRASH if is_one_bad else Fault.NONE], 2)
    releases = [pipeline.build(run.plan(fault=fault, **fixed)) for fault in faults]
    commands = [pipeline.start(releases[0])]
    if run.rng.random() < 0.6:
        run.wait_for_first_replica(releases[0], commands[0])
    commands.append(pipeline.start(releases[1]))
    pending, winners = list(zip(releases, commands, strict=True)), []
    while pending:
        run.swarm.wait_for(
            "a deploy to end", lambda: any(one.has_exited for _, one in pending), pause=0.01
        )
        release, command = pending.pop(
            next(n for n, (_, one) in enumerate(pending) if one.has_exited)
        )
        if pipeline.has_succeeded(release, command):
            _assert_has_run(run, pipeline, release)
            winners.append(release.versions)
    assert winners or is_one_bad, "both deploys of good releases failed"
    # The good release may have succeeded before the bad one came, although its client saw only the rollback.
    sound = [one.versions for one in releases if one.plan.fault is Fault.NONE]
    pipeline.settle_released(*(winners or [pipeline.good, *sound]))


def overtake(run: Run, client: Client) -> None:
    """A deploy whose rollout is replaced halfway does not count as a success, although docker exits with 0."""
    service = run.service
    fixed: dict[str, Any] = {"reuses_tag": False, "order": "start-first"}
    slow = service.build(run.plan(client=client, parallelism=1, delay_seconds=3600, **fixed))
    fast = service.build(run.plan(**fixed))
    overtaken = service.start(slow)
    run.wait_for_first_replica(slow, overtaken)
    service.deploy(fast)
    assert not service.has_succeeded(slow, overtaken), "an overtaken deploy succeeded"
    assert overtaken.wait() == {"swarmctl": 1, "docker": 0}[client], (
        "docs/guides/ci.md gives another code"
    )


def _assert_has_run(run: Run, pipeline: Pipeline, release: pipelines.Release) -> None:
    """The other pipeline may have begun to replace it already."""
    run.swarm.observer.replicas()
    for service, version in release.versions.items():
        count = run.swarm.observer.count_ever(service, version)
        assert count >= pipeline.replicas, (
            f"the deploy succeeded, but {version} has run in {count} of {pipeline.replicas} replicas of {service}"
        )


def kill_client(run: Run, pipeline: Pipeline) -> None:
    """A rollout ends without its client. So does a release of a stack, which only swarmctl submits as a whole."""
    fixed = {"client": "swarmctl"} if pipeline is run.stack else {}
    release = pipeline.build(run.plan(order="start-first", **fixed))
    command = pipeline.start(release)
    run.wait_for_first_replica(release, command)
    command.kill()
    pipeline.settle_released(release.versions)


def interrupt_client(run: Run, client: Client) -> None:
    """A cancelled job does not succeed, and its rollout continues."""
    service = run.service
    release = service.build(
        run.plan(client=client, order="start-first", parallelism=1, delay_seconds=1)
    )
    command = service.start(release)
    run.wait_for_first_replica(release, command)
    command.process.send_signal(signal.SIGINT)
    if command.wait() == 0 and client == "swarmctl":
        service.assert_running(release.versions)
    service.settle_released(release.versions)


def kill_client_and_retry(run: Run) -> None:
    """The client is killed at any point, and the job runs again at once."""
    pipeline = run.pipeline()
    plan = run.plan()
    is_atomic = pipeline is run.stack and plan.client == "swarmctl" and run.rng.random() < 0.5
    release = pipeline.build(dataclasses.replace(plan, is_atomic=is_atomic))
    command = pipeline.start(release)
    time.sleep(run.rng.random() * 0.8)  # the moment of the fault
    command.kill()
    pipeline.deploy(release)


def kill_atomic_deploy(run: Run, fault: Fault) -> None:
    """Without its client, an atomic deploy still ends with all services on one release."""
    stack = run.stack
    run.repair(stack)
    plan = run.plan(
        fault=fault, client="swarmctl", is_atomic=True, changes_config=True, order="start-first"
    )
    release = stack.build(plan)
    command = stack.start(release)
    run.wait_for_first_replica(release, command)
    command.kill()
    stack.settle_released(stack.good if release.victim else release.versions)


# --------------------------------------------------------------------------------- rollbacks


def roll_back_good_release(run: Run, pipeline: Pipeline, *, prunes: bool = False) -> None:
    """A rollback returns to the build before, also if its tag was reused or all unused images were removed."""
    fixed = {"client": "swarmctl"} if pipeline is run.stack else {}
    if pipeline is run.stack:  # the history of a stack has only the deploys of swarmctl
        run.deploy(pipeline, **fixed)
    before = pipeline.good
    run.deploy(pipeline, **fixed)
    if prunes:
        prune(run)
    _roll_back(run, pipeline, before)


def roll_back_bad_releases(run: Run, pipeline: Pipeline, count: int) -> None:
    """A rollback skips every release that has failed."""
    fixed = {"client": "swarmctl"} if pipeline is run.stack else {}
    if pipeline is run.stack:
        run.deploy(pipeline, **fixed)
    before = pipeline.good
    for _ in range(count):
        run.deploy(pipeline, fault=run.rng.choice(STORED_FAULTS), action="pause", **fixed)
    _roll_back(run, pipeline, before)


def roll_back_to_revision(run: Run) -> None:
    service = run.service
    run.repair(service)
    before = service.good
    revision = run.swarm.get(f"/services/{SERVICE}")["SwarmdRollout"]["Revision"]
    run.deploy(service)
    run.deploy(service, fault=run.rng.choice((Fault.NONE, Fault.CRASH)))
    service.permit_versions(before)
    run.swarm.start("swarmctl", "service", "rollback", f"--to={revision}", SERVICE).succeed()
    service.confirm(before)


def _roll_back(run: Run, pipeline: Pipeline, versions: pipelines.Versions) -> None:
    pipeline.permit_versions(versions)
    pipeline.roll_back(run.swarm.client()).succeed()
    pipeline.confirm(versions)


# ---------------------------------------------------------------------------- rollout control


def canary(run: Run, end: str, *, drains: bool = False) -> None:
    """One new replica runs beside the old ones until the update is promoted or rolled back."""
    service, observer = run.service, run.swarm.observer
    run.repair(service)
    release = service.build(run.plan(client="swarmctl", order="start-first"))
    if end == "promote-after":
        service.deploy(release, "--canary=1", "--promote-after=1s")
        return
    old = set(observer.replicas(SERVICE))
    service.start(release, "--canary=1").succeed()
    now = set(observer.replicas(SERVICE))
    assert old <= now, f"{old - now} stopped before the promotion"
    assert [one.version for one in now - old] == [release.versions[SERVICE]], (
        f"the canaries are {now - old}"
    )
    if drains:
        old = _drain_beside_canary(run, release.versions[SERVICE])
    if end == "rollback":
        _roll_back(run, service, service.good)
        assert set(observer.replicas(SERVICE)) == old, "the rollback has replaced old replicas"
        return
    client = run.swarm.client()
    words = (
        ("promote",)
        if client == "swarmctl"
        else ("update", "--label-add=swarmd.update.action=promote")
    )
    run.swarm.start(client, "service", *words, SERVICE).succeed()
    service.confirm(release.versions, is_stop_first=False)


def _drain_beside_canary(run: Run, version: Version) -> set[Replica]:
    """A drain moves old replicas and the canary, and promotes nothing. Returns the old replicas."""
    service, observer = run.service, run.swarm.observer
    _drain_node(run, SERVICE)
    wanted = {service.good[SERVICE]: service.replicas, version: 1}
    run.swarm.wait_for(
        f"these replicas after the drain: {wanted}",
        lambda: collections.Counter(one.version for one in observer.replicas(SERVICE)) == wanted,
    )
    run.stack.settle(run.stack.good)
    return {one for one in observer.replicas(SERVICE) if one.version != version}


def bad_canary(run: Run) -> None:
    """A canary that fails takes no replica, whatever the order."""
    service = run.service
    run.repair(service)
    old = set(run.swarm.observer.replicas(SERVICE))
    plan = run.plan(client="swarmctl", fault=run.rng.choice((Fault.CRASH, Fault.UNHEALTHY)))
    service.deploy(service.build(plan), "--canary=1")
    assert old <= set(run.swarm.observer.replicas(SERVICE)), "a bad canary has replaced a replica"


def pause_and_resume(run: Run) -> None:
    """The deploy of a rollout that is paused fails; resuming it completes the rollout."""
    service = run.service
    run.repair(service)
    release = service.build(run.plan(order="start-first", parallelism=1, delay_seconds=3600))
    command = service.start(release)
    run.wait_for_first_replica(release, command)
    run.swarm.start("swarmctl", "service", "pause", SERVICE).succeed()
    assert command.wait() != 0, "the deploy succeeded although its rollout was paused"
    assert "paused" in command.stderr, command.stderr
    run.swarm.start(
        "swarmctl", "service", "update", "--detach", "--update-delay=0s", SERVICE
    ).succeed()
    count = run.swarm.observer.count_ever(SERVICE, release.versions[SERVICE])
    assert count == 1, f"{count} replicas were updated, although the rollout was paused after one"
    run.swarm.start("swarmctl", "service", "resume", SERVICE).succeed()
    service.confirm(release.versions, is_stop_first=False)


def restart(run: Run) -> None:
    """A restart replaces every container, and keeps the build although its tag has moved."""
    service = run.service
    release = run.deploy(service, reuses_tag=True, order="start-first")
    service.build(release.plan)
    old = set(run.swarm.observer.replicas(SERVICE))
    run.swarm.start("swarmctl", "service", "restart", SERVICE).succeed()
    service.confirm(service.good, is_stop_first=False)
    kept = old & set(run.swarm.observer.replicas(SERVICE))
    assert not kept, f"the restart has not replaced {kept}"


def scale(run: Run, pipeline: Pipeline) -> None:
    """Scales after the tag ``latest`` has moved to a build that nobody deploys."""
    for is_pushed in (False, True):
        pipeline.build(Plan(reuses_tag=True, is_pushed=is_pushed))
    before = pipeline.replicas
    pipeline.scale(run.rng.choice([n for n in REPLICAS if n != before]), run.swarm.client())
    if pipeline is run.stack:  # back to what its compose file says
        pipeline.scale(before, run.swarm.client())


def scale_while_paused(run: Run, pipeline: Pipeline, **fixed: Any) -> None:
    run.deploy(pipeline, **{"fault": run.rng.choice(STORED_FAULTS), "action": "pause", **fixed})
    scale(run, pipeline)


# ------------------------------------------------------------------------------------- hosts


def prune(run: Run) -> None:
    """Removes stopped containers and unused images on every host."""
    for node, host in run.swarm.cluster.hosts.items():
        host.engine.post("/containers/prune")
        run.swarm.start("docker", "image", "prune", "--all", "--force", node=node).succeed()


def drain(run: Run) -> None:
    _drain_node(run)
    _settle_all(run)


def _drain_node(run: Run, service: str = "") -> None:
    """Drains a node that has replicas, of one service or of any, and makes it active again."""
    swarm = run.swarm
    nodes = sorted({replica.node for replica in swarm.observer.replicas(service)})
    node = nodes[int(run.rng.random() * len(nodes))]
    _permit_moves(run)

    def left() -> list[object]:
        return [replica for replica in swarm.observer.replicas() if replica.node == node]

    if swarm.client() == "swarmctl":
        swarm.start("swarmctl", "node", "drain", node).succeed()
        assert not left(), f"the drain succeeded, but {left()} still run"
    else:
        swarm.start("docker", "node", "update", "--availability=drain", node).succeed()
        swarm.wait_for(f"the replicas to leave {node}", lambda: not left())
    swarm.start("swarmctl", "node", "update", "--availability=active", node).succeed()


def rebalance(run: Run) -> None:
    """Crowds the service on two nodes; after the others are back, a rebalance gives each replica its own."""
    swarm, service = run.swarm, run.service
    away = run.rng.sample(list(swarm.cluster.hosts), 3)
    for pipeline in run.pipelines:
        run.repair(pipeline)
    for node in away:
        swarm.start("swarmctl", "node", "update", "--availability=pause", node).succeed()
    run.deploy(service)
    for node in away:
        swarm.start("swarmctl", "node", "update", "--availability=active", node).succeed()
    _permit_moves(run)
    swarm.start("swarmctl", "service", "rebalance", run.rng.choice((SERVICE, "--all"))).succeed()
    _settle_all(run)
    nodes = collections.Counter(replica.node for replica in swarm.observer.replicas(SERVICE))
    assert max(nodes.values()) == 1, f"the rebalance succeeded, but the replicas are on {nodes}"


def disturb_deploy(run: Run, disturbance: Callable[[Run], None]) -> None:
    """A drain or a prune during a rollout changes neither its result nor how many replicas must serve."""
    pipeline = run.pipeline()
    run.repair(pipeline)
    release = pipeline.build(run.plan(parallelism=1, client="swarmctl"))
    command = pipeline.start(release)
    run.wait_for_first_replica(release, command)
    disturbance(run)
    pipeline.finish(release, command)
    _settle_all(run)


def crash_leader(run: Run, pipeline: Pipeline, **fixed: Any) -> None:
    """The leader's swarmd is killed at any point of a deploy through another manager; the result is the same."""
    swarm, cluster = run.swarm, run.swarm.cluster
    leader = cluster.leader()
    fault = run.rng.choice((Fault.NONE, Fault.NONE, Fault.UNHEALTHY))
    is_atomic = pipeline is run.stack and run.rng.random() < 0.5
    plan = {"client": "swarmctl", "fault": fault, "is_atomic": is_atomic, **fixed}
    release = pipeline.build(run.plan(**plan))
    command = pipeline.start(release, node=swarm.manager(but=[leader]))
    time.sleep(run.rng.random())  # the moment of the fault
    swarm.note(f"  SIGKILL for swarmd on the leader, {leader}")
    cluster.kill(leader)
    cluster.start(leader)
    pipeline.finish(release, command)
    _wait_for_all_nodes(run)


def cut_leader_power(run: Run, pipeline: Pipeline) -> None:
    """The leader's host fails during a rollout, and stays down until the deploy has ended."""
    swarm = run.swarm
    leader = swarm.cluster.leader()
    plan = run.plan(builder=swarm.manager(but=[leader]), order="start-first")
    release = pipeline.build(plan)
    command = pipeline.start(release, node=swarm.manager(but=[leader]))
    run.wait_for_first_replica(release, command)
    with _powered_off(run, leader):
        # A new task that was lost with its host may fail the rollout, and docker does not wait for a leader.
        if pipeline.has_succeeded(release, command):
            _assert_has_run(run, pipeline, release)
            pipeline.settle_released(release.versions)
        else:
            swarm.wait_for(f"{leader} to be down", lambda: _state_of(swarm, leader) == "down")
            pipeline.deploy(release)


def lose_builder(run: Run) -> None:
    """A tag whose only image is on a lost host never means the build before; a retry succeeds once the host is back."""
    swarm, service = run.swarm, run.service
    plan = Plan(reuses_tag=True, parallelism=0)
    service.deploy(first := service.build(plan))
    release = service.build(dataclasses.replace(plan, builder=swarm.manager(but=[first.builder])))
    with _powered_off(run, release.builder):
        swarm.wait_for("the host to be down", lambda: _state_of(swarm, release.builder) == "down")
        hurried = dataclasses.replace(release, plan=dataclasses.replace(plan, is_stuck=True))
        if service.has_succeeded(hurried, service.start(hurried)):
            service.assert_running(release.versions)
            service.settle_released(release.versions)
    service.deploy(release)


def silence_node(run: Run, pipeline: Pipeline, silence: Silence, client: Client) -> None:
    """A worker falls silent before an update, and again before a deploy that changes nothing."""
    for one in run.pipelines:
        run.repair(one)
    release = pipeline.build(run.plan(client=client, order="start-first", parallelism=0))
    _deploy_beside_silent_node(run, pipeline, release, silence)
    if client == "swarmctl":  # without a change there is no update status for docker to wait for
        _deploy_beside_silent_node(run, pipeline, release, silence)


def _deploy_beside_silent_node(
    run: Run, pipeline: Pipeline, release: pipelines.Release, silence: Silence
) -> None:
    swarm, cluster, node = run.swarm, run.swarm.cluster, run.rng.choice(WORKERS)
    # A new task that is lost with its node may fail the rollout; a paused node gets none, and still balances.
    swarm.start("swarmctl", "node", "update", "--availability=pause", node).succeed()
    _permit_loss(run, node)
    swarm.observer.silent.add(node)
    swarm.note(f"  {silence} of {node}")
    (cluster.power_cut if silence == "power cut" else cluster.pause)(node)
    command, is_silent = pipeline.start(release), True
    if silence == "short pause":
        swarm.wait_for(
            f"the deploy to name {node}",
            lambda: command.has_exited or command.has_printed(f"node {node} "),
        )
        if not command.has_exited:
            cluster.resume(node)
            is_silent = False
    assert pipeline.has_succeeded(release, command), f"the deploy failed:\n{command.output}"
    if command.client == "docker":
        swarm.wait_for("the update to complete", lambda: not pipeline.is_updating(), pause=0.01)
    assert not is_silent or _state_of(swarm, node) == "down", (
        f"the deploy succeeded while {node} was silent, and not down"
    )
    pipeline.check_success(release.versions)
    if is_silent:
        (cluster.start if silence == "power cut" else cluster.resume)(node)
    swarm.start("swarmctl", "node", "update", "--availability=active", node).succeed()
    pipeline.may_stop_first = False
    pipeline.settle_released(release.versions)
    _end_loss(run)
    swarm.observer.silent.clear()


@contextlib.contextmanager
def _powered_off(run: Run, node: str) -> Iterator[None]:
    run.swarm.note(f"  power cut of {node}")
    _permit_loss(run, node)
    run.swarm.cluster.power_cut(node)
    yield
    run.swarm.cluster.start(node)
    _end_loss(run)


def _permit_loss(run: Run, node: str) -> None:
    observer = run.swarm.observer
    observer.has_lost_host = True
    for pipeline in run.pipelines:
        for service in pipeline.services:
            here = sum(replica.node == node for replica in observer.replicas(service))
            # A replacement may be starting there, too.
            left = observer.expected[service].replicas_min - here - 1
            pipeline.expect(service, replicas_min=left)


def _end_loss(run: Run) -> None:
    _wait_for_all_nodes(run)
    run.swarm.cluster[run.swarm.manager()].wait_networks()
    run.swarm.observer.has_lost_host = False


def _state_of(swarm: Swarm, node: str) -> str:
    return str(swarm.get(f"/nodes/{node}")["Status"]["State"])


def _wait_for_all_nodes(run: Run) -> None:
    def are_ready() -> bool:
        return all(
            node["Status"]["State"] == "ready"
            and node.get("ManagerStatus", {}).get("Reachability", "reachable") == "reachable"
            for node in run.swarm.get("/nodes")
        )

    run.swarm.wait_for("all nodes to be ready", are_ready)
    _settle_all(run)


def _permit_moves(run: Run) -> None:
    for pipeline in run.pipelines:
        for service in pipeline.services if pipeline.may_stop_first else ():
            pipeline.permit_outage(service, pipeline.lost[service] + 1)


def _settle_all(run: Run) -> None:
    for pipeline in run.pipelines:
        pipeline.settle(pipeline.good)


STEPS: Mapping[str, tuple[int, Step]] = {
    "good release": (22, lambda run: run.deploy(run.pipeline())),
    "crashing release": (8, lambda run: bad_release(run, Fault.CRASH)),
    "unhealthy release": (6, lambda run: bad_release(run, Fault.UNHEALTHY)),
    "unplaceable release": (4, lambda run: bad_release(run, Fault.UNPLACEABLE)),
    "missing release": (5, lambda run: bad_release(run, Fault.MISSING)),
    "late crashing release": (2, crash_late),
    "reused tag": (4, lambda run: reuse_tag(run, run.pipeline(), run.swarm.client())),
    "same release twice": (4, deploy_twice),
    "retry of a bad release": (2, retry_bad_release),
    "retry after a fix": (2, lambda run: retry_after_fix(run, run.pipeline())),
    "retry after a late build": (2, retry_after_late_build),
    "registry outage": (2, lambda run: lose_registry(run, run.pipeline())),
    "build during a registry outage": (1, build_without_registry),
    "atomic deploy": (2, lambda run: run.deploy(run.stack, client="swarmctl", is_atomic=True)),
    "failed atomic deploy": (3, fail_atomically),
    "two pipelines at once": (6, lambda run: race(run, run.pipeline())),
    "overtaken deploy": (2, lambda run: overtake(run, run.swarm.client())),
    "killed client": (2, lambda run: kill_client(run, run.pipeline())),
    "interrupted client": (1, lambda run: interrupt_client(run, run.swarm.client())),
    "killed client and retry": (3, kill_client_and_retry),
    "killed atomic deploy": (1, lambda run: kill_atomic_deploy(run, Fault.NONE)),
    "killed atomic deploy that fails": (2, lambda run: kill_atomic_deploy(run, Fault.UNPLACEABLE)),
    "rollback": (2, lambda run: roll_back_good_release(run, run.pipeline())),
    "rollback after a prune": (2, lambda run: roll_back_good_release(run, run.pipeline(), prunes=True)),
    "rollback of bad releases": (2, lambda run: roll_back_bad_releases(run, run.pipeline(), run.rng.choice((1, 2)))),
    "rollback to a revision": (1, roll_back_to_revision),
    "canary": (3, lambda run: canary(run, run.rng.choice(("promote", "promote-after", "rollback")))),
    "canary with a drain": (3, lambda run: canary(run, run.rng.choice(("promote", "rollback")), drains=True)),
    "bad canary": (1, bad_canary),
    "pause and resume": (1, pause_and_resume),
    "restart": (1, restart),
    "scale": (6, lambda run: scale(run, run.pipeline())),
    "scale while paused": (2, lambda run: scale_while_paused(run, run.pipeline())),
    "prune": (5, prune),
    "drain": (4, drain),
    "drain during a deploy": (2, lambda run: disturb_deploy(run, _drain_node)),
    "prune during a deploy": (1, lambda run: disturb_deploy(run, prune)),
    "rebalance": (1, rebalance),
    "silent node": (4, lambda run: silence_node(run, run.pipeline(), run.rng.choice(SILENCES), run.swarm.client())),
    "leader crash": (3, lambda run: crash_leader(run, run.pipeline())),
    "leader power cut": (1, lambda run: cut_leader_power(run, run.pipeline())),
    "power cut of the builder": (1, lose_builder),
}  # fmt: skip
"""The relative frequency and the function of each step."""
