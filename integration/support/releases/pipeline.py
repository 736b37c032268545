"""The pipelines of a service and of a stack: they build and deploy releases, and know what must run afterwards.

A pipeline derives that from its own commands and their exit codes, not from swarmd's answers.
"""

import abc
import dataclasses
import itertools
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from typing_extensions import override

from integration.support.releases.application import (
    CONFIG_PATH,
    LATE_CRASH_SECONDS,
    REASONS,
    Fault,
    Version,
    write_context,
)
from integration.support.releases.observer import Expectation
from integration.support.releases.swarm import Client, Command, Swarm

SERVICE, STACK = "web", "shop"
PORTS = {SERVICE: 8080, f"{STACK}_api": 8081, f"{STACK}_front": 8082}
IMPOSSIBLE = "node.labels.zone==nowhere"
MONITOR_MILLISECONDS, LONG_MONITOR_MILLISECONDS = 300, (LATE_CRASH_SECONDS + 4) * 1000
MONITOR, RESTART_DELAY = f"{MONITOR_MILLISECONDS}ms", "1s"
DEADLINE, SHORT_DEADLINE = "30s", "2s"
"""The short one is for releases that can make no progress."""
Versions = Mapping[str, Version]
"""By service."""
_numbers = itertools.count(1)


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The choices for one release."""

    fault: Fault = Fault.NONE
    client: Client = "swarmctl"
    order: Literal["start-first", "stop-first"] = "start-first"
    parallelism: int = 2
    action: Literal["rollback", "pause"] = "rollback"
    delay_seconds: int = 0
    reuses_tag: bool = False
    is_pushed: bool = False
    """Whether the image goes through the registry."""
    changes_config: bool = False
    is_atomic: bool = False
    is_stuck: bool = False
    """Whether a release without a fault may make no progress, and so gets the short deadline."""
    builder: str = ""
    """The manager that builds it; random by default."""


@dataclass(frozen=True, kw_only=True)
class Release:
    """The images of a plan."""

    plan: Plan
    versions: Versions
    images: Mapping[str, str]
    victim: str
    """The service that has the fault; "" in a good release."""
    builder: str


class Pipeline(abc.ABC):
    """What the pipelines of a service and of a stack have in common."""

    def __init__(self, swarm: Swarm, services: Sequence[str]) -> None:
        self.swarm, self.services = swarm, services
        self.replicas = 2
        self.good: Versions = {}
        """The last good version of each service."""
        self.released: Versions = {}
        """The last release that was good in all services. It differs after a stack deploy has failed in one."""
        self.baseline: Versions = {}
        """What a failed deploy by docker has left since then. The next release records it as a good one."""
        self.failed: dict[str, set[Version]] = {service: set() for service in services}
        """The versions of paused rollouts, which may still have containers."""
        self.lost = dict.fromkeys(services, 0)
        """How many replicas a paused stop-first rollout may have taken."""
        self.may_stop_first = False
        """Whether the spec in force may be one with that order."""

    @property
    def is_paused(self) -> bool:
        return any(self.failed.values())

    # ------------------------------------------------------------------------------ commands

    def build(self, plan: Plan) -> Release:
        """Builds the images of a release on one manager. In a stack, only one service has the fault."""
        builder = plan.builder or self.swarm.manager()
        victim = self.swarm.rng.choice(self.services) if plan.fault is not Fault.NONE else ""
        config = self._config(plan)
        prefix = f"{self.swarm.registry.host}/" if plan.is_pushed else ""
        versions, images = {}, {}
        groups = {plan.fault: [victim]} if victim else {}
        if others := [service for service in self.services if service != victim]:
            groups[Fault.NONE] = others
        for fault, services in groups.items():
            number = next(_numbers)
            tag = "latest" if plan.reuses_tag and fault is not Fault.MISSING else number
            versions |= {service: Version(number, config) for service in services}
            images |= {service: f"{prefix}{service}:{tag}" for service in services}
            if fault is not Fault.MISSING:
                self.build_image(number, fault, [images[one] for one in services], builder)
        release = Release(
            plan=plan, versions=versions, images=images, victim=victim, builder=builder
        )
        self.swarm.note(f"  {plan.fault} release{f' of {victim}' if victim else ''}: {versions}")
        return release

    def build_image(self, number: int, fault: Fault, tags: Sequence[str], builder: str) -> None:
        context = self.swarm.cluster.directory / "context"
        write_context(context, number, fault)
        flags = [f"--tag={tag}" for tag in tags]
        if tags[0].startswith(self.swarm.registry.host):
            flags.append("--push")
        words = ("build", "--progress=quiet", *flags, str(context))
        self.swarm.start("swarmctl", *words, node=builder).succeed()

    def start(self, release: Release, *flags: str, node: str = "") -> Command:
        """Starts to deploy a release, by default through a manager that has not built it."""
        self.permit(release)
        node = node or self.swarm.manager(but=[release.builder])
        return self.swarm.start(release.plan.client, *self._deploy_words(release, flags), node=node)

    def deploy(self, release: Release, *flags: str) -> None:
        """Deploys a release, and checks the promise."""
        self.finish(release, self.start(release, *flags))

    def finish(self, release: Release, command: Command) -> None:
        """Checks the exit code and the output of a deploy, and what runs afterwards."""
        has_succeeded = self.has_succeeded(release, command)
        if not release.victim:
            assert has_succeeded, f"the deploy of a good release failed:\n{command.output}"
            self.confirm(release.versions, is_stop_first=release.plan.order == "stop-first")
            return
        assert not has_succeeded, f"the deploy of a {release.plan.fault} release succeeded"
        self.check_reason(release, command)
        self.settle_failed(release)

    def has_succeeded(self, release: Release, command: Command) -> bool:
        """Waits for a deploy. After docker, whose exit code is not enough, it runs the check of docs/guides/ci.md."""
        if command.wait() != 0:
            assert command.stderr.strip(), f"`{command.title}` failed without a reason"
            return False
        if command.client == "swarmctl":
            return True
        for service, image in release.images.items():
            found = self.swarm.get(f"/services/{service}")
            deployed = found["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].partition("@")[0]
            if deployed != image or _update_state(found).startswith("rollback"):
                self.swarm.note(f"  but {service} has {deployed}, {_update_state(found)}")
                return False
        return True

    def check_reason(self, release: Release, command: Command) -> None:
        plan = release.plan
        if command.client == "docker":
            if plan.action == "pause":
                assert command.wait() != 0, "docker exited with 0 although the update was paused"
                assert "update paused" in command.stderr, command.stderr
            # docker prints nothing about a rollback that starts and ends between two of its requests.
            history = self.swarm.get(f"/swarmd/services/{release.victim}/revisions")
            reason = next(one["Reason"] for one in reversed(history) if not one["Restores"])
            assert re.search(REASONS[plan.fault], reason), (
                f"the history gives the reason {reason!r}"
            )
            return
        assert re.search(REASONS[plan.fault], command.stderr), (
            f"the error does not say that the release is {plan.fault}:\n{command.stderr}"
        )

    def scale(self, replicas: int, client: Client) -> None:
        """Scales all services. That neither changes the build nor resumes a paused rollout."""
        smaller = min(replicas, self.replicas)
        for service in self.services:
            self.expect(service, replicas_min=smaller - self.lost[service])
        words = [f"{service}={replicas}" for service in self.services]
        command = self.swarm.start(client, "service", "scale", *words)
        self.replicas = replicas
        if command.wait() != 0:
            assert self.is_paused, f"scaling failed:\n{command.stderr}"
            assert "paused" in command.stderr, f"scaling failed:\n{command.stderr}"
        elif not self.is_paused:
            self.assert_running(self.good)
        self.settle(self.good)

    @abc.abstractmethod
    def _deploy_words(self, release: Release, flags: Sequence[str]) -> Sequence[str]: ...

    @abc.abstractmethod
    def roll_back(self, client: Client) -> Command:
        """Starts a rollback."""

    def _config(self, plan: Plan) -> int:
        return 0

    # -------------------------------------------------------------------------- expectations

    def expect(self, service: str, **changes: Any) -> None:
        expected = self.swarm.observer.expected
        expected[service] = dataclasses.replace(expected[service], **changes)

    def permit(self, release: Release) -> None:
        """Loosens the expectations by what the rollout of a release may do."""
        plan = release.plan
        if plan.is_atomic and release.victim:
            self.permit_versions(self.baseline or self.released)
        for service, version in release.versions.items():
            if service not in self.swarm.observer.expected:
                continue
            fault = plan.fault if service == release.victim else Fault.NONE
            if fault in (Fault.NONE, Fault.LATE_CRASH):
                self.permit_versions({service: version})
            elif fault is Fault.UNHEALTHY:
                tolerated = self.swarm.observer.expected[service].tolerated
                self.expect(service, tolerated=tolerated | {version})
            if fault is Fault.LATE_CRASH:  # it may replace every replica before the first crash
                self.expect(service, replicas_min=0, may_fail=True)
            elif plan.order == "stop-first" and fault not in (Fault.UNPLACEABLE, Fault.MISSING):
                self.permit_outage(service, plan.parallelism)

    def permit_versions(self, versions: Versions) -> None:
        for service, version in versions.items():
            self.expect(service, serving=self.swarm.observer.expected[service].serving | {version})

    def permit_outage(self, service: str, replicas: int) -> None:
        """Permits a stop-first replacement of so many replicas at a time."""
        now = self.swarm.observer.expected[service].replicas_min
        self.expect(service, replicas_min=min(now, self.replicas - replicas), may_fail=True)

    def assert_running(self, versions: Versions) -> None:
        """Every replica answers with these versions now, without any wait."""
        replicas = self.swarm.observer.replicas()
        for service, version in versions.items():
            own = [replica for replica in replicas if replica.service == service]
            count = sum(replica.version == version for replica in own)
            assert count >= self.replicas, (
                f"the command succeeded, but {count} of {self.replicas} replicas of {service} run {version}: {own}"
            )

    def confirm(self, versions: Versions, *, is_stop_first: bool = True) -> None:
        """Checks the promise of exit code 0, and waits for the old replicas to stop."""
        self.check_success(versions)
        self.may_stop_first = is_stop_first
        self.settle_released(versions)

    def check_success(self, versions: Versions) -> None:
        """From now on only these versions answer, in every replica and through every node that is ready."""
        for service, version in versions.items():
            if (before := self.swarm.observer.expected.get(service)) is not None:
                stopping = before.serving | before.tolerated
                self.expect(service, serving=frozenset({version}), tolerated=stopping)
        # A load balancer takes its tasks in turn, and may know an old one for each new one.
        requests = itertools.product(range(2 * self.replicas), self.swarm.ready_nodes(), versions)
        for _, node, service in requests:
            self.swarm.observer.request(node, service)
        self.swarm.check_violations()
        self.assert_running(versions)

    def is_updating(self) -> bool:
        states = (_update_state(self.swarm.get(f"/services/{one}")) for one in self.services)
        return "updating" in states

    def settle_released(self, *outcomes: Versions) -> None:
        """Like ``settle``, for outcomes that are complete releases and leave no paused rollout."""
        self.forget_failures()
        self.settle(*outcomes)
        self.released, self.baseline = self.good, {}

    def forget_failures(self, *services: str) -> None:
        for service in services or self.services:
            self.failed[service], self.lost[service] = set(), 0

    def settle_failed(self, release: Release) -> None:
        """Checks what a failed release leaves: its good services are updated too, unless the deploy was atomic."""
        plan, victim = release.plan, release.victim
        self.may_stop_first |= plan.order == "stop-first"
        if plan.is_atomic:
            self.forget_failures()
            self.settle(self.baseline or self.released, self.good)
            return
        others = [service for service in self.services if service != victim]
        if others:
            self.forget_failures(*others)
        if plan.action == "rollback":
            self.forget_failures(victim)
        else:
            self.failed[victim].add(release.versions[victim])
            if plan.order == "stop-first" and plan.fault in (Fault.CRASH, Fault.UNHEALTHY):
                self.lost[victim] = max(self.lost[victim], plan.parallelism)
        self.settle({**release.versions, victim: self.good[victim]})
        if plan.client == "docker":
            self.baseline = self.good

    def settle(self, *outcomes: Versions) -> None:
        """Waits until no rollout is in progress and exactly one of the outcomes runs; that is then expected."""
        differences: list[str] = []

        def has_settled() -> bool:
            differences.clear()
            for outcome in outcomes:
                if not (found := self._differences(outcome)):
                    self.good = outcome
                    return True
                differences.extend(found)
            return False

        try:
            self.swarm.wait_for("the services to settle", has_settled)
        except AssertionError as error:
            raise AssertionError(f"{error}\nnot settled: {'; '.join(differences)}") from None
        for service, version in self.good.items():
            self.swarm.observer.expected[service] = Expectation(
                serving=frozenset({version}),
                tolerated=frozenset(self.failed[service]),
                replicas_min=self.replicas - self.lost[service],
                may_fail=self.lost[service] >= self.replicas,
            )

    def _differences(self, outcome: Versions) -> list[str]:
        found = []
        replicas = self.swarm.observer.replicas()
        for service, version in outcome.items():
            own = [
                r
                for r in replicas
                if r.service == service and r.version not in self.failed[service]
            ]
            is_complete = self.replicas - self.lost[service] <= len(own) <= self.replicas
            if not is_complete or any(replica.version != version for replica in own):
                found.append(f"{service} should run {version} {self.replicas} times, not {own}")
        for service in () if found else outcome:
            state = _update_state(self.swarm.get(f"/services/{service}"))
            if state in ("updating", "rollback_started"):
                found.append(f"the update state of {service} is {state}")
        return found


def _update_state(service: Mapping[str, Any]) -> str:
    return str(service.get("UpdateStatus", {}).get("State", ""))


def _labels(plan: Plan) -> dict[str, str]:
    is_stuck = plan.is_stuck or plan.fault in (Fault.UNPLACEABLE, Fault.MISSING)
    return {"swarmd.update.deadline": SHORT_DEADLINE if is_stuck else DEADLINE}


def _monitor_milliseconds(plan: Plan) -> int:
    """A crash is certain to be noticed only if the monitor period is much longer than the time until it."""
    return LONG_MONITOR_MILLISECONDS if plan.fault is Fault.LATE_CRASH else MONITOR_MILLISECONDS


class ServicePipeline(Pipeline):
    """Deploys with ``service update``."""

    def __init__(self, swarm: Swarm) -> None:
        super().__init__(swarm, [SERVICE])
        self.replicas = 3

    @override
    def _deploy_words(self, release: Release, flags: Sequence[str]) -> Sequence[str]:
        plan, image = release.plan, release.images[SERVICE]
        policy = (
            f"--update-order={plan.order}", f"--update-parallelism={plan.parallelism}",
            f"--update-failure-action={plan.action}", f"--update-monitor={_monitor_milliseconds(plan)}ms",
            f"--update-delay={plan.delay_seconds}s",
        )  # fmt: skip
        if not self.good:
            return (
                "service", "create", f"--name={SERVICE}", f"--replicas={self.replicas}",
                f"--publish={PORTS[SERVICE]}:80", f"--env=SERVICE={SERVICE}", f"--restart-delay={RESTART_DELAY}",
                "--rollback-order=start-first", "--rollback-parallelism=2", f"--rollback-monitor={MONITOR}",
                *policy, image,
            )  # fmt: skip
        labels = [f"--label-add={name}={value}" for name, value in _labels(plan).items()]
        if not any(flag.startswith("--canary") for flag in flags):
            labels.append("--label-rm=swarmd.update.canary")
        if not any(flag.startswith("--promote-after") for flag in flags):
            labels.append("--label-rm=swarmd.update.promote-after")
        if plan.client == "docker" and self._changes_only_settings(release):
            flags = (*flags, "--force")
        constraint = (
            f"--constraint-{'add' if plan.fault is Fault.UNPLACEABLE else 'rm'}={IMPOSSIBLE}"
        )
        return (
            "service",
            "update",
            f"--image={image}",
            *policy,
            *labels,
            constraint,
            *flags,
            SERVICE,
        )

    def _changes_only_settings(self, release: Release) -> bool:
        """Whether docker needs ``--force`` (docs/guides/ci.md): its request equals an update without ``--image``."""
        plan, spec = release.plan, self.swarm.get(f"/services/{SERVICE}")["Spec"]
        template, update = spec["TaskTemplate"], spec["UpdateConfig"]
        if template["ContainerSpec"]["Image"] != release.images[SERVICE]:
            return False
        is_constrained = bool(template.get("Placement", {}).get("Constraints"))
        return (
            spec["Labels"] != _labels(plan)
            or is_constrained != (plan.fault is Fault.UNPLACEABLE)
            or (update["Order"], update["Parallelism"], update["FailureAction"])
            != (plan.order, plan.parallelism, plan.action)
            or (update["Monitor"], update.get("Delay", 0))
            != (_monitor_milliseconds(plan) * 10**6, plan.delay_seconds * 10**9)
        )

    @override
    def roll_back(self, client: Client) -> Command:
        return self.swarm.start(client, "service", "rollback", SERVICE)


class StackPipeline(Pipeline):
    """Deploys two services and a config with ``stack deploy``."""

    def __init__(self, swarm: Swarm) -> None:
        super().__init__(swarm, [service for service in PORTS if service != SERVICE])
        self._configs = 1

    @override
    def _config(self, plan: Plan) -> int:
        self._configs += plan.changes_config
        return self._configs

    @override
    def _deploy_words(self, release: Release, flags: Sequence[str]) -> Sequence[str]:
        plan, first = release.plan, release.versions[self.services[0]]
        directory = self.swarm.cluster.directory / f"checkout-{first.build}"
        directory.mkdir(exist_ok=True)
        (directory / "settings").write_text(str(first.config))
        config = {"file": "./settings"}
        if plan.client == "docker":  # it cannot change the content of a config
            config["name"] = f"{STACK}_settings_{first.config}"
        services = {
            service.removeprefix(f"{STACK}_"): self._compose_service(release, service)
            for service in self.services
        }
        compose = {"version": "3.9", "services": services, "configs": {"settings": config}}
        (directory / "compose.yaml").write_text(json.dumps(compose))
        own = ["--atomic"] if plan.is_atomic else ["--detach=false"] * (plan.client == "docker")
        return ("stack", "deploy", "-c", str(directory / "compose.yaml"), *own, *flags, STACK)

    def _compose_service(self, release: Release, service: str) -> dict[str, Any]:
        plan = release.plan
        if service != release.victim:
            plan = dataclasses.replace(plan, fault=Fault.NONE)
        return {
            "image": release.images[service],
            "environment": {"SERVICE": service},
            "ports": [f"{PORTS[service]}:80"],
            "configs": [{"source": "settings", "target": CONFIG_PATH}],
            "deploy": {
                "replicas": self.replicas,
                "labels": _labels(plan),
                "placement": {"constraints": [IMPOSSIBLE] * (plan.fault is Fault.UNPLACEABLE)},
                "restart_policy": {"delay": RESTART_DELAY},
                "update_config": {
                    "order": plan.order,
                    "parallelism": plan.parallelism,
                    "failure_action": plan.action,
                    "monitor": f"{_monitor_milliseconds(plan)}ms",
                },
                "rollback_config": {"order": "start-first", "parallelism": 2, "monitor": MONITOR},
            },
        }

    @override
    def check_reason(self, release: Release, command: Command) -> None:
        super().check_reason(release, command)
        if command.client == "swarmctl" and release.plan.fault is Fault.CRASH:
            line = f"build {release.versions[release.victim].build} cannot start"
            assert line in command.stderr, (
                f"the error lacks the log of the failed release:\n{command.stderr}"
            )

    @override
    def roll_back(self, client: Client) -> Command:
        return self.swarm.start("swarmctl", "stack", "rollback", STACK)
