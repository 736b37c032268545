"""Renders networks, nodes, services, tasks, secrets and configs as the Engine API shows them."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from common.model.config import Config
from common.model.container_spec import Driver
from common.model.copy import changed
from common.model.endpoint import PublishMode
from common.model.engine_json import render, shown_time
from common.model.network import Network
from common.model.node import ManagerStatus, Node, NodeState
from common.model.secret import Secret
from common.model.service import Service, ServiceSpec, UpdateStatus
from common.model.task import (
    CONTAINER_RUNTIME,
    NetworkAttachment,
    Task,
    TaskSpec,
    TaskState,
    shown_slot,
    task_name,
)
from common.network.driver_options import VNI_OPTION
from common.network.host_ports import ports_at_of
from common.services.revisions import awaits_promotion, current_revision
from common.services.scaling import shown_spec
from common.services.standby_labels import accepted_loss_of, interval_of, lease_of
from common.text.spans import exact_span
from manager.allocator.service_networks import uses_ingress
from manager.api.filters import desired_state_of
from manager.api.render.jobs import render_job, update_status_of_job
from manager.api.render.meta import head
from manager.api.render.scaling import render_scaling
from manager.cluster.clock.display import shown_date
from manager.cluster.clock.rules import TOLERANCE_SECONDS
from manager.orchestrator.history import rolled_back_digest
from manager.orchestrator.node_loss import why_not_replaced
from manager.status.problems.slots import why_unreachable
from manager.store.state import State

Json = dict[str, Any]


def render_network(network: Network) -> Json:
    """Engine API ``Network``."""
    spec = network.spec
    options = dict(spec.driver.options)
    if network.vni:
        options[VNI_OPTION] = str(network.vni)
    return {
        "Name": spec.name,
        "Id": network.id,
        "Created": shown_date(network.created_at),
        "Scope": "swarm",
        "Driver": spec.driver.name,
        "EnableIPv4": spec.ipv4_enabled,
        "EnableIPv6": spec.ipv6_enabled,
        "IPAM": {
            "Driver": spec.ipam.driver.name,
            "Options": dict(spec.ipam.driver.options) or None,
            "Config": _subnets(network),
        },
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": spec.config_from},
        "ConfigOnly": False,
        "Containers": None,
        "Options": options,
        "Labels": dict(spec.labels),
    }


def render_attached(network: Network) -> Json:
    """The network of a task's ``NetworksAttachments``."""
    spec = network.spec
    flags = {
        "IPv6Enabled": spec.ipv6_enabled,
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
    }
    options = {VNI_OPTION: str(network.vni)} if network.vni else {}
    ipam: Json = {"Driver": {"Name": spec.ipam.driver.name}}
    if subnets := _subnets(network):
        ipam["Configs"] = subnets
    return {
        **head(network),
        "Spec": {
            "Name": spec.name,
            "Labels": dict(spec.labels),
            "DriverConfiguration": render(spec.driver),
            **{key: True for key, is_set in flags.items() if is_set},
            "IPAMOptions": ipam,
            "Scope": "swarm",
        },
        "DriverState": render(Driver(name=spec.driver.name, options=options)),
        "IPAMOptions": ipam,
    }


def services_on(state: State, network: Network) -> Collection[Service]:
    """The services on a network; for ingress those with an ingress port or a route."""
    if not network.spec.ingress:
        return state.services_using_network(network.id)
    return [one for one in state.services.values() if uses_ingress(one.spec)]


def render_services(state: State, network: Network) -> Json:
    """``Services`` of a network (``verbose``): virtual IP and tasks."""
    return {
        service.spec.name: _service(state, service, network)
        for service in services_on(state, network)
    }


def _service(state: State, service: Service, network: Network) -> Json:
    vips = (vip.addr for vip in service.endpoint.virtual_ips if vip.network_id == network.id)
    return {
        "VIP": next(vips, "").partition("/")[0],
        "Ports": [
            f"Target: {port.target_port}, Publish: {port.published_port}"
            for port in service.endpoint.ports
            if network.spec.ingress and port.publish_mode is PublishMode.INGRESS
        ],
        "LocalLBIndex": 0,
        "Tasks": [
            _task(state, task, attachment.addresses)
            for task in state.tasks_of_service(service.id)
            if task.status.state == TaskState.RUNNING
            for attachment in task.places
            if attachment.network_id == network.id
        ],
    }


def _task(state: State, task: Task, addresses: Sequence[str]) -> Json:
    node = state.nodes.get(task.node_id)
    return {
        "Name": task_name(task),
        "EndpointID": task.id,
        "EndpointIP": next(iter(addresses), "").partition("/")[0],
        "Info": {"Host IP": node.status.addr if node else ""},
    }


def _subnets(network: Network) -> list[Json]:
    return [render(config) for config in network.subnets or network.spec.ipam.configs]


def service_spec(spec: ServiceSpec) -> Json:
    """Engine API ``ServiceSpec``."""
    result: Json = render(spec)
    return {**result, "TaskTemplate": task_template(spec.task_template)}


def task_template(spec: TaskSpec) -> Json:
    """Engine API ``TaskSpec``."""
    result: Json = {**render(spec), "Runtime": spec.runtime or CONTAINER_RUNTIME}
    if "Resources" in result:
        resources = result["Resources"]
        for part in ("Limits", "Reservations"):
            resources[part] = without_zeros(resources[part])
    if "Placement" in result:
        result["Placement"] = without_zeros(result["Placement"])
    return result


def without_zeros(amounts: Json) -> Json:
    """A copy without the numbers that are 0."""
    return {key: value for key, value in amounts.items() if value != 0}


def render_node(node: Node, standing: ManagerStatus | None = None) -> Json:
    """Engine API ``Node``; ``standing`` is the status of a manager."""
    description: Json = render(node.description)
    description["Resources"] = without_zeros(description["Resources"])
    result = {
        **head(node),
        "Spec": render(node.spec),
        "Description": description,
        "Status": render(node.status),
    }
    fault = node.description.disk_fault
    if fault and node.status.state is NodeState.READY:
        result["Status"]["Message"] = fault
    if node.site:
        result["SwarmdSite"] = node.site
    if standing is not None:
        result["ManagerStatus"] = render(standing)
    return result


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceStatus:
    """The number of running, desired and completed tasks of a service."""

    running: int
    desired: int
    completed: int = 0


def render_service(service: Service, status: ServiceStatus | None = None) -> Json:
    """Engine API ``Service``."""
    result = {**head(service), "Spec": service_spec(shown_spec(service))}
    if service.previous_spec is not None:
        result["PreviousSpec"] = service_spec(service.previous_spec)
    result["Endpoint"] = render(service.endpoint)
    if at_addresses := ports_at_of(service.spec.task_template):
        result["Endpoint"]["Ports"] = [*result["Endpoint"].get("Ports", []), *render(at_addresses)]
    update = service.update_status
    if service.job_status is not None:
        update = update_status_of_job(service)
        result.update(render_job(service, service.job_status))
    if update is not None:
        result["UpdateStatus"] = _update_status(update)
    result["SwarmdRollout"] = _rollout(service)
    if scaling := render_scaling(service, shown_date):
        result["SwarmdScaling"] = scaling
    if service.protection is not None:
        result["SwarmdProtection"] = {"Stack": service.protection.stack, **_protection(service)}
    if status is not None:
        result["ServiceStatus"] = {
            "RunningTasks": status.running,
            "DesiredTasks": status.desired,
            "CompletedTasks": status.completed,
        }
    return result


def _protection(service: Service) -> Json:
    """The values in effect, also those from its labels."""
    found = {
        "Standby": interval_of(service),
        "MaxLoss": accepted_loss_of(service),
        "Lease": lease_of(service),
    }
    return {key: exact_span(seconds) if seconds else "" for key, seconds in found.items()}


def _rollout(service: Service) -> Json:
    """The current revision, and how far its rollout is."""
    revision, rollout = current_revision(service), service.rollout
    result: Json = {"Revision": revision.number, "Outcome": revision.outcome.value}
    optional = {
        "Reason": revision.reason,
        "Restores": revision.restores,
        "Digest": revision.image.digest,
        "WaitsFor": rollout.waits_for,
        "RolledBackDigest": rolled_back_digest(service),
    }
    result.update((key, value) for key, value in optional.items() if value)
    if awaits_promotion(service):
        result["Canaries"] = rollout.canaries
        result["CanariesReady"] = bool(rollout.canaries_ready_at)
    return result


def _update_status(status: UpdateStatus) -> Json:
    result: Json = render(status)
    for key, moment in (("StartedAt", status.started_at), ("CompletedAt", status.completed_at)):
        if moment == 0.0:
            del result[key]
    return result


class TaskRenderer:
    """Renders the tasks of one response; a spec that tasks share is rendered once."""

    def __init__(
        self,
        networks: Mapping[str, Network],
        nodes: Mapping[str, Node],
        waits_for: Callable[[str], str] = lambda _: "",
    ) -> None:
        """``waits_for`` gives why new tasks of a service do not start yet."""
        self._networks, self._nodes, self._waits_for = networks, nodes, waits_for
        self._specs: dict[int, tuple[TaskSpec, Json]] = {}

    def render(self, task: Task) -> Json:
        """Engine API ``Task``."""
        result = {
            **head(task),
            "Labels": dict(task.service_labels),
            "Spec": self._spec(task.spec),
            "ServiceID": task.service_id,
        }
        if slot := shown_slot(task):
            result["Slot"] = slot
        if task.node_id:
            result["NodeID"] = task.node_id
        result["Status"] = self._status(task)
        result["DesiredState"] = desired_state_of(task)
        if places := task.places:
            result["NetworksAttachments"] = [self._attachment(place) for place in places]
        if task.revision:
            result["SwarmdRevision"] = task.revision
        if task.run:
            result["SwarmdRun"] = task.run
        if task.move_to:
            result["SwarmdMoveTo"] = task.move_to
        if (container := task.status.container_status) and container.image_volumes:
            result["SwarmdImageVolumes"] = list(container.image_volumes)
        if task.generic_resources:
            result["GenericResources"] = render(task.generic_resources)
        if task.job_iteration is not None:
            result["JobIteration"] = {"Index": task.job_iteration}
        return result

    def _status(self, task: Task) -> Json:
        result: Json = render(task.status)
        applied_at = task.status.applied_at
        is_ahead = 0 < applied_at < task.status.timestamp - TOLERANCE_SECONDS
        if is_ahead or shown_time(applied_at) != applied_at:  # the agent's clock is not the swarm's
            result["Timestamp"] = result["AppliedAt"]
        result.pop("AppliedAt")  # internal: the time at which a manager applied the status
        result.setdefault("PortStatus", {})
        if task.status.port_status and (at_addresses := task.status.port_status.at_addresses):
            ports = result["PortStatus"].get("Ports", [])
            result["PortStatus"] = {"Ports": [*ports, *render(at_addresses)]}
        node = self._nodes.get(task.node_id)
        why = task.why_stopped or why_not_replaced(task, node) or why_unreachable(task, node)
        if not why and task.desired_state == TaskState.READY:
            why = self._waits_for(task.service_id)
        if why:
            result.setdefault("Err", why)
        return result

    def _attachment(self, attachment: NetworkAttachment) -> Json:
        network = self._networks.get(attachment.network_id)
        shown = render_attached(network) if network is not None else {"ID": attachment.network_id}
        return {"Network": shown, "Addresses": list(attachment.addresses)}

    def _spec(self, spec: TaskSpec) -> Json:
        known = self._specs.get(id(spec))
        if known is None:
            known = self._specs[id(spec)] = (spec, task_template(spec))
        return known[1]


def render_secret(secret: Secret) -> Json:
    """Engine API ``Secret``, without its data."""
    return {**head(secret), "Spec": render(changed(secret.spec, data=b""))}


def render_config(config: Config) -> Json:
    """Engine API ``Config``."""
    return {**head(config), "Spec": render(config.spec)}
