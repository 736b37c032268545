"""Collects the problems of the whole swarm, or of some services, into a bounded list."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from common.labels.table import ROUTE
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.services.scaling import is_asleep
from common.services.standby_labels import interval_of
from manager.routes.routers import routing_of
from manager.services.blocked_ports import BlockedPorts
from manager.services.stacks.history import services_of
from manager.status.problems.access import api_port_problems, credential_problems
from manager.status.problems.addresses import AddressCheck, has_encrypted_traffic
from manager.status.problems.clear_text import clear_text_problems
from manager.status.problems.clocks import clock_problems
from manager.status.problems.damage import damage_problems
from manager.status.problems.hosts import data_path_problems, port_problems, with_stranded_services
from manager.status.problems.limits import service_limit_problems, swarm_limit_notes
from manager.status.problems.nodes import (
    Managers,
    newest_version,
    node_problems,
    quorum_problems,
    upgrade_problems,
)
from manager.status.problems.path_mtu import narrow_path_notes
from manager.status.problems.problem import (
    FAILOVER_IMPOSSIBLE,
    Incident,
    ObjectType,
    Problem,
    Severity,
    natural,
)
from manager.status.problems.services import ServiceCheck
from manager.status.problems.stacks import stack_problems
from manager.status.problems.subnets import subnet_notes
from manager.status.problems.volumes import copy_problems, failover_problems, last_copy_problems
from manager.status.problems.webhook import webhook_problems
from manager.store.filtered import unfiltered
from manager.store.indexes import hosts_of
from manager.store.state import State

if TYPE_CHECKING:
    from manager.status.problems.drill.forecast import Outcome

LISTED_PER_TYPE_MAX: Final = 500
"""Per type, so that many nodes that are down do not hide the services. All problems are counted."""
DRILL_STEPS_PER_REFRESH: Final = 2000
"""For a survey that is repeated. It takes under half a second, and completes the drill of a small swarm."""


class Survey:
    """One pass over the state. The state may change between steps; each object is checked as it is at its turn."""

    def __init__(
        self,
        state: State,
        managers: Managers,
        now: float,
        *,
        has_quorum: bool,
        drill_steps_max: int | None = None,
    ) -> None:
        """If a drill takes more than ``drill_steps_max``, the survey uses the results of the previous one."""
        self._state, self._managers, self._now = state, managers, now
        self._calendar_now = now + state.time.offset_seconds
        self._has_quorum, self._drill_steps_max = has_quorum, drill_steps_max
        self.unknown_kinds: set[str] = set()
        """It could not check for these."""
        self.rest_of_drill: Iterable[None] = ()
        """Steps that a later survey would otherwise have to take."""
        self._listed: dict[ObjectType, list[Problem]] = {kind: [] for kind in ObjectType}
        self.counts: Counter[tuple[ObjectType, str]] = Counter()
        """All problems by type and kind."""
        self.notes: list[Problem] = []
        self.incidents: list[Incident] = []
        """The lost nodes, each with the listed problems and notes that follow from it. None for some services only."""
        self._outcome: Outcome | None = None
        self.survival: dict[str, dict[str, Any]] = {}
        """The answer for each protected stack, as the API gives it."""
        self._restarts: dict[str, dict[str, set[str]]] = {}
        self._is_of_some = False
        self._blocked_ports = BlockedPorts(unfiltered(state).nodes.values())
        self.nodes = self.services = self.running_tasks = 0
        """What was checked."""
        self.replicas: dict[str, tuple[int, int]] = {}
        """Running and desired tasks by service id."""

    def steps(self, only: Sequence[Service] | None = None) -> Iterator[None]:
        """Runs the checks, and yields after each small step so that the caller can let other work run.

        With ``only``, it checks these services, their stacks and volumes, and whether the quorum is lost.
        """
        state, self._is_of_some = self._state, only is not None
        if only is None or not self._has_quorum:
            self._add(quorum_problems(state, self._managers, has_quorum=self._has_quorum))
        if only is None:
            yield from self._check_nodes()
            self._add(clock_problems(state))
            yield from map(self._add, subnet_notes(state))
            yield from self._check_access()
            for webhook in state.webhooks.values():
                self._add(webhook_problems(webhook))
            yield from self._check_backups()
            self._check_dns()
            self._check_rehearsals()
        for service_id in list(state.services) if only is None else [one.id for one in only]:
            if (service := state.services.get(service_id)) is not None:
                yield from self._check_service(service)
        yield from self._check_sleeping(only)
        yield from self._check_routes(only)
        if only is None:
            self._check_records()
        yield from self._check_standbys(only)
        stacks = {one.spec.labels.get(STACK_LABEL) for one in only or ()}
        for name in [one for one in state.stacks if only is None or one in stacks]:
            self._add(stack_problems(state, name))
            if state.protected_stacks.of(name) and services_of(state, name):
                yield from self._check_survival(name)
            yield
        yield from self._check_volumes(None if only is None else {one.spec.name for one in only})
        if only is None:
            yield from self._find_incidents()

    def problems(self) -> list[Problem]:
        """The listed problems, by type and name."""
        return [
            problem
            for of_type in self._listed.values()
            for problem in sorted(of_type, key=lambda one: natural(one.name))
        ]

    def _find_incidents(self) -> Iterator[None]:
        problems = [*self.problems(), *self.notes]
        if not any(one.kind == "down" or one.type is ObjectType.VOLUME for one in problems):
            return
        from manager.status.problems.incidents import IncidentCheck  # noqa: PLC0415 - rarely needed

        check = IncidentCheck(self._state, self._managers, problems, self._now)
        yield from check.steps(self._restarts)
        self.incidents = sorted(check.incidents, key=lambda one: natural(one.name))

    def _check_nodes(self) -> Iterator[None]:
        state, managers = self._state, self._managers
        nodes = list(state.nodes.values())
        newest = newest_version(nodes)
        self.nodes = len(nodes)
        addresses = AddressCheck(
            state.nodes, state.cluster(), managers, lambda node: has_encrypted_traffic(state, node)
        )
        for node in nodes:
            found = [*addresses.node_problems(node, has_quorum=self._has_quorum)]
            found += data_path_problems(state, node)
            self._add(with_stranded_services(state, node, problem) for problem in found)
            self._add(node_problems(node, state.tasks_of_node(node.id), managers))
            self._add(damage_problems(node))
            self._add(upgrade_problems(node, newest, state.cluster(), managers))
            yield
        self._add(addresses.swarm_problems())
        self._add(clear_text_problems(state, self._now))
        self._add(narrow_path_notes(state.nodes, state.cluster()))

    def _check_access(self) -> Iterator[None]:
        state = self._state
        if (cluster := state.cluster()) is None:
            return
        for node_id in cluster.api_listeners:
            if (node := state.nodes.get(node_id)) is not None:
                self._add(api_port_problems(node, cluster))
        for credential in list(state.credentials.values()):
            self._add(credential_problems(credential, cluster, self._calendar_now))
            yield

    def _check_backups(self) -> Iterator[None]:
        state = self._state
        if (config := state.backup.config()) is None:
            return
        from manager.status.problems import backups  # noqa: PLC0415 - only with backups

        self._add(backups.backup_problems(state, config, self._now))
        for node in list(state.nodes.values()):
            self._add(backups.restic_problems(state, node))
            yield

    def _check_dns(self) -> None:
        if self._state.dns_zones or self._state.dns_challenges:
            from manager.status.problems.dns import dns_problems  # noqa: PLC0415 - only with a DNS provider

            self._add(dns_problems(self._state, self._now))

    def _check_rehearsals(self) -> None:
        if unfiltered(self._state).clones:
            from manager.status.problems.clones import leftover_problems  # noqa: PLC0415 - only with clones

            self._add(leftover_problems(self._state, self._now))

    def _check_sleeping(self, only: Sequence[Service] | None) -> Iterator[None]:
        services = self._state.services.values() if only is None else only
        if not (asleep := list(filter(is_asleep, services))):
            return
        from manager.status.problems.waking import WakeCheck  # noqa: PLC0415 - only with sleep

        check = WakeCheck(self._state, self._now)
        yield from check.steps(asleep)
        self._add(check.problems)

    def _check_routes(self, only: Sequence[Service] | None) -> Iterator[None]:
        services = self._state.services.values() if only is None else only
        routed = [one for one in services if ROUTE.name in one.spec.labels]
        if not any(map(hosts_of, routed)):
            return
        from manager.status.problems.routes import RouteCheck  # noqa: PLC0415 - only with routes

        check = RouteCheck(self._state, self._calendar_now)
        self._add(check.router_problems())
        for service in routed:
            self._add(check.service_problems(service))
            yield

    def _check_records(self) -> None:
        dns = routing_of(unfiltered(self._state)).dns
        if dns.manages_records or dns.is_paused:
            from manager.status.problems.dns_records import record_problems  # noqa: PLC0415 - only with records

            self._add(record_problems(self._state, self._now))

    def _check_standbys(self, only: Sequence[Service] | None) -> Iterator[None]:
        services = self._state.services.values() if only is None else only
        asking = [one for one in services if self._may_have_standby(one)]
        copies = self._state.copies.values() if only is None else ()
        is_used = asking or self._state.standbys or self._state.protected_stacks.keys()
        if not (is_used or any(one.standby_seconds for one in copies)):
            return
        from manager.status.problems.standbys import StandbyCheck  # noqa: PLC0415 - only with standbys

        check = StandbyCheck(self._state, self._now, has_quorum=self._has_quorum)
        if self._has_quorum:
            yield from check.drill(asking, self._managers, self._drill_steps_max)
            self.rest_of_drill, self._outcome = check.rest_of_drill, check.outcome
            self.unknown_kinds = {FAILOVER_IMPOSSIBLE} if check.lacks_drill else set()
        for service in asking:
            self._add(check.service_problems(service))
            yield
        if only is None:
            self._add(check.idle_notes())
        if any(one.protection for one in asking):
            from manager.status.problems.split_groups import split_problems  # noqa: PLC0415 - only with protection

            self._add(split_problems(self._state, asking, self._now))

    def _check_survival(self, stack: str) -> Iterator[None]:
        from manager.status.problems.drill import forecast, survival_text  # noqa: PLC0415 - only with protection

        found = forecast.survival_by(self._outcome, unfiltered(self._state), stack, self._now)
        if not self._has_quorum:
            found = found.without_quorum()
        self.survival[stack] = survival_text.render_survival(self._state, found)
        yield from repeat(None, forecast.SURVEY_STEPS_PER_STEP)

    def _may_have_standby(self, service: Service) -> bool:
        copies = self._state.volumes.of_service(service.spec.name)
        return bool(interval_of(service)) or any(one.standby_seconds for one in copies)

    def _check_service(self, service: Service) -> Iterator[None]:
        check = ServiceCheck(service, self._state, self._now)
        yield from check.steps()
        problems = [*check.problems(), *service_limit_problems(service)]
        self._add([*problems, *port_problems(self._blocked_ports, service)])
        is_explained = any(one.severity is Severity.CRITICAL for one in problems)
        if (failure := self._state.route_failures.get(service.id)) and not is_explained:
            from manager.status.problems.failing_routes import failing_problems  # noqa: PLC0415 - rarely needed

            self._add(failing_problems(self._state, service, failure, self._now))
        for node_id, hosts in check.restarts.items():
            self._restarts.setdefault(node_id, {})[service.spec.name] = hosts
        self.services += 1
        self.replicas[service.id] = check.running, check.desired
        self.running_tasks += check.running
        yield

    def _check_volumes(self, services: set[str] | None) -> Iterator[None]:
        self._add(copy_problems(self._state, services, self._now))
        self._add(failover_problems(self._state, services))
        yield
        if services is None:
            self._add(last_copy_problems(self._state, self._now))
            self._add(swarm_limit_notes(self._state))

    def _add(self, problems: Iterable[Problem]) -> None:
        if unfiltered(self._state).clones:
            from manager.status.problems.clones import reported  # noqa: PLC0415 - only with clones

            problems = reported(self._state, problems, is_asked=self._is_of_some)
        for problem in problems:
            listed = self.notes if problem.is_note else self._listed[problem.type]
            if not problem.is_note:
                self.counts[problem.type, problem.kind] += 1
            if len(listed) < LISTED_PER_TYPE_MAX:
                listed.append(problem)
