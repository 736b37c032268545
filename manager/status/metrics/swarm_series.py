"""The series of the swarm as a whole. Whether something is healthy comes from ``manager.status.problems``."""

from collections import Counter
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import Final

from common.features import OUTCOMES, is_enabled
from common.model.engine_json import shown_time
from common.model.node import NodeState, Reachability, node_name
from common.model.service import JobStatus, Service
from common.model.stack import STACK_LABEL
from common.model.task import TaskState
from common.pki.certificate import expiry_in
from common.services.jobs import is_one_off, last_success_at, pending_run
from common.services.revisions import awaits_promotion, current_revision
from common.services.scaling import autoscale_of, is_asleep, sleep_after_seconds
from manager.data.backups.last_good import last_good
from manager.status.metrics.exposition import Families, Labels
from manager.status.problems.jobs import failed_run
from manager.status.problems.nodes import Managers
from manager.status.problems.survey import DRILL_STEPS_PER_REFRESH, Survey
from manager.store.state import State
from manager.volumes.claims import name_of_node

OBJECTS_MAX: Final = 10_000
"""Services, nodes and volumes with series of their own, each."""
_TASKS_PER_STEP: Final = 20
_LOSSES: Final = {
    "host": "LossSeconds",
    "network": "PauseLossSeconds",
    "daemon": "CutOffLossSeconds",
}
_root_expiry = lru_cache(maxsize=2)(expiry_in)


class SwarmSeries:
    """Collects the series in small steps, between which the state may change."""

    def __init__(self, state: State, managers: Managers, now: float) -> None:
        """The caller has confirmed the quorum."""
        self._state, self._managers, self._now = state, managers, now
        self._survey = Survey(
            state, managers, now, has_quorum=True, drill_steps_max=DRILL_STEPS_PER_REFRESH
        )
        self.families = Families()
        self._gauge = self.families.gauge

    def steps(self) -> Iterator[None]:
        """Fills ``families``; yields after each small step."""
        state = self._state
        yield from self._survey.steps()
        self._add_problems()
        self._add_survival()
        self._add_managers()
        self._add_expiries()
        yield from self._add_counts()
        for service in list(islice(state.services.values(), OBJECTS_MAX)):
            self._add_service(service)
            yield
        for node in list(islice(state.nodes.values(), OBJECTS_MAX)):
            labels = {"node_id": node.id, "node_name": node_name(node)}
            is_ready = node.status.state is NodeState.READY
            self._gauge("swarmd_node_ready", "Whether the node is ready.", is_ready, labels)
            yield
        counts = (len(state.services), len(state.nodes), self._add_backups(), self._add_standbys())
        omitted = sum(max(count - OBJECTS_MAX, 0) for count in counts)
        self._gauge("swarmd_objects_omitted", "Objects beyond the limit of a scrape.", omitted)

    def _add_problems(self) -> None:
        self._gauge("swarmd_problems", "Problems in swarmctl status.", self._survey.counts.total())
        for problem in self._survey.problems():
            labels = {
                "type": problem.type,
                "id": problem.id,
                "name": problem.name,
                "kind": problem.kind,
            }
            self._gauge("swarmd_problem", "A problem in swarmctl status.", 1, labels)
            advice = labels | {"severity": problem.severity, "command": problem.command}
            self._gauge("swarmd_problem_info", "Its severity and the next command.", 1, advice)

    def _add_survival(self) -> None:
        for stack, answer in self._survey.survival.items():
            text = "Whether the protected stack would survive the loss of a host."
            labels = {"stack": stack, "result": answer["Result"]}
            self._gauge("swarmd_stack_survival", text, 1, labels)
            for fault, key in _LOSSES.items():
                if key in answer:
                    text, labels = (
                        "The writes that it would lose.",
                        {"stack": stack, "fault": fault},
                    )
                    self._gauge("swarmd_stack_loss_seconds", text, answer[key], labels)

    def _add_managers(self) -> None:
        count = len(self._managers)
        reachable = sum(
            one.reachability is Reachability.REACHABLE for one in self._managers.values()
        )
        self._gauge("swarmd_managers", "Members of the Raft group.", count)
        self._gauge("swarmd_managers_reachable", "Managers that are reachable.", reachable)
        self._gauge("swarmd_quorum_size", "Managers that a change needs.", count // 2 + 1)

    def _add_expiries(self) -> None:
        cluster = self._state.cluster()
        if cluster is not None and cluster.root_ca.certificate:
            name = "swarmd_root_ca_expiry_timestamp_seconds"
            self._gauge(
                name, "When the root CA expires.", _root_expiry(cluster.root_ca.certificate)
            )
        for one in self._state.credentials.values():
            if not (one.revoked_at or one.trust_rule_id):
                name, labels = (
                    "swarmd_credential_expiry_timestamp_seconds",
                    {"credential": one.name},
                )
                self._gauge(name, "When the credential expires.", one.expires_at, labels)

    def _add_backups(self) -> int:
        """Returns the number of volumes that backups include."""
        good = last_good(self._state)
        if good is None:
            return 0
        name = "swarmd_backup_last_success_timestamp_seconds"
        self._gauge(name, "Start of the last complete backup; 0: none.", shown_time(good.swarm_at))
        name = "swarmd_volume_backup_last_success_timestamp_seconds"
        for volume in good.volumes[:OBJECTS_MAX]:
            labels = {"volume": volume.name, "node_name": volume.node_name}
            self._gauge(
                name,
                "Start of the volume's last backup; 0: none.",
                shown_time(volume.backed_up_at),
                labels,
            )
        return len(good.volumes)

    def _add_standbys(self) -> int:
        """Returns the number of volumes with a complete standby. Of two on one node, the newer counts."""
        complete = (
            one for one in self._state.standbys.values() if one.is_complete and not one.is_local
        )
        newest = {
            (name, name_of_node(self._state, standby.target_id)): standby
            for standby in sorted(complete, key=lambda one: one.data_at)
            for name in standby.names
        }
        for (volume, host), standby in islice(newest.items(), OBJECTS_MAX):
            labels = {"volume": volume, "node_name": host}
            for name, text, value in (
                ("age", "Age of the standby's data.", max(self._now - standby.data_at, 0.0)),
                ("frozen", "How long the last pass froze writers.", standby.source.frozen_seconds),
            ):
                self._gauge(f"swarmd_volume_standby_{name}_seconds", text, value, labels)
        return len(newest)

    def _add_counts(self) -> Iterator[None]:
        """The gauges of dockerd's managers."""
        state, counts = self._state, self._state.counts()
        for table in ("service", "network", "secret", "config"):
            self._gauge(f"swarm_manager_{table}s_total", f"Number of {table}s.", counts[table])
        nodes = Counter(node.status.state for node in state.nodes.values())
        for node_state in NodeState:
            self._gauge(
                "swarm_manager_nodes", "Nodes by state.", nodes[node_state], {"state": node_state}
            )
        tasks, by_state = list(state.tasks.values()), Counter[TaskState]()
        for start in range(0, len(tasks), _TASKS_PER_STEP):
            by_state.update(task.status.state for task in tasks[start : start + _TASKS_PER_STEP])
            yield
        for task_state in TaskState:
            labels = {"state": task_state.name.lower()}
            self._gauge(
                "swarm_manager_tasks_total", "Tasks by state.", by_state[task_state], labels
            )

    def _add_service(self, service: Service) -> None:
        labels = {"service": service.spec.name, "stack": service.spec.labels.get(STACK_LABEL, "")}
        if is_one_off(service) or self._state.is_rehearsal(labels["stack"]):
            return
        if is_enabled(self._state.cluster(), OUTCOMES):
            history = self._state.failure_histories.get(service.id)
            text = "Tasks that failed, were rejected, or exited with 0 and were restarted."
            total = history.total if history else 0
            self.families.counter("swarmd_service_task_failures_total", text, total, labels)
        if service.job_status is not None:
            self._add_job(service, service.job_status, labels)
            return
        if service.id not in self._survey.replicas:
            return  # it was created during the survey
        running, desired = self._survey.replicas[service.id]
        for name, text, value in (
            ("desired_replicas", "Tasks that should run.", desired),
            ("running_replicas", "Tasks that run on nodes that are up.", running),
            ("revision", "Number of the current revision.", current_revision(service).number),
        ):
            self._gauge(f"swarmd_service_{name}", text, value, labels)
        if autoscale := autoscale_of(service.spec):
            for bound, value in (("min", autoscale.replicas_min), ("max", autoscale.replicas_max)):
                self._gauge(
                    f"swarmd_service_{bound}_replicas", "A bound of the autoscaler.", value, labels
                )
        if sleep_after_seconds(service.spec):
            self._gauge("swarmd_service_sleeping", "Whether it sleeps.", is_asleep(service), labels)
        labels = {**labels, "state": _rollout_state(service)}
        self._gauge("swarmd_service_rollout_state", "State of the latest rollout.", 1, labels)

    def _add_job(self, service: Service, status: JobStatus, labels: Labels) -> None:
        for name, text, value in (
            ("last_success_timestamp_seconds", "End of the last successful run; 0: none.",
             shown_time(last_success_at(status))),
            ("last_run_failed", "Whether the last finished run failed.", bool(failed_run(service, status))),
            ("running", "Whether a run is in progress.", pending_run(service) is not None),
            ("next_run_timestamp_seconds", "Next scheduled run; 0: none.", shown_time(status.next_run_at)),
        ):  # fmt: skip
            self._gauge(f"swarmd_job_{name}", text, value, labels)


def _rollout_state(service: Service) -> str:
    if awaits_promotion(service) and service.rollout.canaries_ready_at:
        return "awaiting_promotion"
    return "none" if service.update_status is None else service.update_status.state.value
