"""The series of a node's engine, with dockerd's names, and those of its membership in the swarm."""

from dataclasses import dataclass
from typing import Final

from common.metrics.activity import BUCKETS, CONTAINER_ACTIONS, NETWORK_ACTIONS
from common.metrics.reports import MetricsReport
from common.metrics.series import MISSING
from manager.status.metrics.exposition import Families

_INFO_LABELS: Final = (
    *("architecture", "daemon_id", "graphdriver", "kernel"),
    *("os", "os_type", "os_version", "version"),
)
_STATES: Final = ("running", "paused", "stopped")


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """A node's place in the swarm. It never comes from the node's report."""

    swarm_id: str = ""
    node_id: str = ""
    is_manager: bool = False
    is_leader: bool = False
    has_leader: bool = False


def node_series(report: MetricsReport, member: Membership) -> bytes:
    """The text. Only known keys of the report's maps become labels."""
    found, engine, memory = Families(), report.engine, report.host.memory_limit
    gauge, counter = found.gauge, found.counter
    info = {key: engine.info.get(key, "") for key in _INFO_LABELS}
    gauge("engine_daemon_engine_info", "The engine and its host.", 1, info)
    gauge("engine_daemon_engine_cpus_cpus", "CPUs of the host.", report.cpus)
    gauge("engine_daemon_engine_memory_bytes", "Memory of the host.", memory)
    for state in _STATES:
        name, count = "engine_daemon_container_states_containers", engine.containers.get(state)
        gauge(name, "Containers by state.", MISSING if count is None else count, {"state": state})
    for kind, actions in (("container", CONTAINER_ACTIONS), ("network", NETWORK_ACTIONS)):
        found.histograms(
            f"engine_daemon_{kind}_actions_seconds",
            f"Duration of {kind} actions.",
            BUCKETS,
            {action: engine.actions.get(action, ()) for action in actions},
        )
    counter("engine_daemon_health_checks_total", "Health checks run.", engine.health_checks)
    counter(
        "engine_daemon_health_checks_failed_total",
        "Health checks failed.",
        engine.health_checks_failed,
    )
    counter("process_cpu_seconds_total", "CPU time of swarmd.", engine.cpu_seconds)
    gauge("process_resident_memory_bytes", "Resident memory of swarmd.", engine.resident_bytes)
    gauge("machine_cpu_cores", "CPUs of the host.", report.cpus)
    gauge("machine_memory_bytes", "Memory of the host.", memory)
    versions = {
        "cadvisorVersion": f"swarmd {info['version']}",
        "dockerVersion": info["version"],
        "kernelVersion": info["kernel"],
        "osVersion": info["os"],
    }
    gauge("cadvisor_version_info", "Versions of the software on the host.", 1, versions)
    gauge(
        "swarmd_containers_omitted",
        "Containers beyond the limit of a scrape.",
        report.containers_omitted,
    )
    if member.node_id:
        _add_membership(found, member, report.certificate_expires_at)
    return found.render()


def _add_membership(found: Families, member: Membership, expires_at: float) -> None:
    gauge, ids = found.gauge, {"node_id": member.node_id, "swarm_id": member.swarm_id}
    gauge("swarm_node_info", "The node and its swarm.", 1, ids)
    gauge("swarm_node_manager", "Whether the node is a manager.", member.is_manager)
    gauge(
        "swarmd_node_certificate_expiry_timestamp_seconds",
        "When the node's certificate expires.",
        expires_at,
    )
    if member.is_manager:
        gauge("swarm_manager_leader", "Whether this manager is the leader.", member.is_leader)
        gauge(
            "swarmd_manager_has_leader", "Whether this manager knows a leader.", member.has_leader
        )
