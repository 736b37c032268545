"""Parses and validates ``ServiceSpec``."""

from dataclasses import replace
from typing import Any

from common.encoding.codec import encode
from common.errors import InvalidInputError, NotImplementedHereError, TooLargeError
from common.labels.needs import Stage
from common.labels.table import SCHEDULE
from common.labels.validation import check_service_labels, has_own_labels
from common.labels.values import REPLICAS_MAX
from common.model.endpoint import (
    ClientAddress,
    EndpointMode,
    EndpointSpec,
    PortConfig,
    Protocol,
    PublishMode,
)
from common.model.engine_json import parse
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Global, GlobalJob, Mode, Replicated, ReplicatedJob, ServiceSpec
from common.model.task import CONTAINER_RUNTIME
from common.network.host_ports import LABEL as HOST_PORTS
from common.network.host_ports import ports_at
from common.routes.labels import routes_of
from common.routes.update_order import starts_first_by_default
from common.services import depends_on
from common.services.jobs import is_job_mode
from common.services.schedule import next_instant
from common.services.service_labels import client_address_of
from common.specs.annotations import check_name
from common.specs.label_needs import check_needs
from common.specs.limits import check_lists, check_placeholders
from common.specs.raw import body_object, member, with_member
from common.specs.task_template import check_task_template

SPEC_MAX_BYTES = 1024 * 1024
"""The largest encoded spec in the Raft log."""
PORT_MAX = 65_535


def parse_service_spec(raw: Any, stored: ServiceSpec | None = None) -> ServiceSpec:  # noqa: ANN401
    """Parses and validates a spec. The name may be empty: the API generates one.

    ``stored`` is the spec that it replaces: see ``common.specs.limits``.

    Raises:
        InvalidInputError: with the place of the first fault, in Docker's words where Docker checks it.
        NotImplementedHereError: something of Docker's that we do not have.
        TooLargeError: more than ``SPEC_MAX_BYTES``.
    """
    body = body_object(raw)
    _refuse_other_runtimes(body)
    spec = parse(ServiceSpec, _with_go_defaults(body), "ServiceSpec")
    spec = _with_route_defaults(spec, body) if spec.labels else spec
    if spec.task_template.runtime:
        spec = replace(spec, task_template=replace(spec.task_template, runtime=""))
    check_lists(spec, stored)
    _check(spec)
    encoded = encode(spec)
    if len(encoded) > SPEC_MAX_BYTES:
        raise TooLargeError(f"service spec too large: over {SPEC_MAX_BYTES} bytes")
    check_placeholders(encoded, stored)
    return spec


def _with_go_defaults(body: dict[str, Any]) -> dict[str, Any]:
    """Sets fields explicitly where Go's zero value differs from the model's default."""
    mode = member(body, "Mode")
    if isinstance(mode, dict) and all(value is None for value in mode.values()):
        body = with_member(body, "Mode", None)
    job = member(mode, "ReplicatedJob")
    if isinstance(job, dict) and member(job, "TotalCompletions") is None:
        job = with_member(job, "TotalCompletions", member(job, "MaxConcurrent"))
        body = with_member(body, "Mode", with_member(mode, "ReplicatedJob", job))
    for key in ("UpdateConfig", "RollbackConfig"):
        config = member(body, key)
        if isinstance(config, dict) and member(config, "Parallelism") is None:
            body = with_member(body, key, with_member(config, "Parallelism", 0))
    return body


def _refuse_other_runtimes(body: dict[str, Any]) -> None:
    template = member(body, "TaskTemplate")
    if (
        member(template, "Runtime") not in (None, "", CONTAINER_RUNTIME)
        or member(template, "PluginSpec") is not None
        or member(template, "NetworkAttachmentSpec") is not None
    ):
        raise NotImplementedHereError("RuntimeSpec: unimplemented runtime in service spec")
    privileges = member(template, "ContainerSpec", "Privileges")
    if not privileges:
        return
    labels = [
        member(privileges, "SELinuxContext", key) for key in ("User", "Role", "Type", "Level")
    ]
    refused = {
        "CredentialSpec": member(privileges, "CredentialSpec") is not None,
        "SELinuxContext": any(labels),
    }
    for key, is_asked in refused.items():
        if is_asked:
            raise NotImplementedHereError(f"ContainerSpec: {key} is not implemented")


def _check(spec: ServiceSpec) -> None:
    if spec.name:
        check_name(spec.name)
    has_options = has_own_labels(spec.labels)
    if has_options:
        check_service_labels(spec.labels)
        _check_dependencies(spec)
        _check_routes(spec)
        check_needs(spec, Stage.PARSE)
    check_task_template(spec.task_template)
    _check_mode(spec.mode)
    _check_job(spec)
    for config in (spec.update_config, spec.rollback_config):
        if config is not None:
            _check_update(config)
    if has_options or spec.endpoint_spec is not None:
        check_network_labels(spec)
    if spec.endpoint_spec is not None:
        check_endpoint_spec(spec.endpoint_spec)
    check_host_ports(spec)


def _check_routes(spec: ServiceSpec) -> None:
    try:
        routes_of(spec.labels)
    except ValueError as error:
        raise InvalidInputError(str(error)) from None


def _check_job(spec: ServiceSpec) -> None:
    if is_job_mode(spec.mode) and spec.update_config is not None:
        raise InvalidInputError("Jobs may not have an update config")
    if SCHEDULE.name in spec.labels:
        try:
            next_instant(spec.labels, 0.0)
        except ValueError as error:
            raise InvalidInputError(str(error)) from None


def _with_route_defaults(spec: ServiceSpec, body: dict[str, Any]) -> ServiceSpec:
    """Sets the update orders that the request has left open."""
    container = spec.task_template.container_spec
    writable = (one.type for one in (container.mounts if container else ()) if not one.read_only)
    if not starts_first_by_default(spec.labels, writable):
        return spec

    def completed(config: UpdateConfig | None, key: str) -> UpdateConfig | None:
        if member(body, key, "Order"):
            return config
        return replace(config or UpdateConfig(), order=UpdateOrder.START_FIRST)

    return replace(
        spec,
        update_config=completed(spec.update_config, "UpdateConfig"),
        rollback_config=completed(spec.rollback_config, "RollbackConfig"),
    )


def _check_dependencies(spec: ServiceSpec) -> None:
    try:
        found = depends_on.dependencies(spec.labels)
    except ValueError as error:
        raise InvalidInputError(f"{depends_on.LABEL}: {error}") from None
    if spec.name in {one.service for one in found}:
        raise InvalidInputError(f"{depends_on.LABEL}: the service {spec.name} depends on itself")


def _check_mode(mode: Mode) -> None:
    match mode:
        case Replicated(replicas=replicas):
            if replicas < 0:
                raise InvalidInputError("Number of replicas must be non-negative")
            if replicas > REPLICAS_MAX:
                raise InvalidInputError(f"Number of replicas must be {REPLICAS_MAX} or fewer")
        case ReplicatedJob(max_concurrent=concurrent, total_completions=total):
            if not 0 <= total <= REPLICAS_MAX:
                raise InvalidInputError(f"Total completions must be from 0 to {REPLICAS_MAX}")
            if not 0 <= concurrent <= REPLICAS_MAX:
                raise InvalidInputError(f"Maximum concurrent must be from 0 to {REPLICAS_MAX}")
        case Global() | GlobalJob():
            pass


def _check_update(config: UpdateConfig) -> None:
    if config.parallelism < 0:
        raise InvalidInputError("TaskSpec: update-parallelism cannot be negative")
    if config.delay_seconds < 0:
        raise InvalidInputError("TaskSpec: update-delay cannot be negative")
    if (config.monitor_seconds or 0) < 0:
        raise InvalidInputError("TaskSpec: update-monitor cannot be negative")
    if not 0 <= config.max_failure_ratio <= 1:
        raise InvalidInputError(
            "TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1"
        )


def check_endpoint_spec(spec: EndpointSpec) -> None:
    """Validates the published ports.

    Raises:
        InvalidInputError: in Docker's words.
    """
    taken = set()
    for port in spec.ports:
        _check_numbers(port)
        if spec.mode is EndpointMode.DNSRR and port.publish_mode is PublishMode.INGRESS:
            raise InvalidInputError(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
            )
        if port.published_port == 0:
            continue
        if (port.published_port, port.protocol) in taken:
            raise InvalidInputError("EndpointSpec: duplicate published ports provided")
        taken.add((port.published_port, port.protocol))


def check_host_ports(spec: ServiceSpec) -> None:
    """Validates ports at one address of the host beside those that are published at all.

    Raises:
        InvalidInputError: the label is malformed, or a port is published twice.
    """
    container = spec.task_template.container_spec
    label = container.labels.get(HOST_PORTS, "") if container else ""
    if not label:
        return
    ports = spec.endpoint_spec.ports if spec.endpoint_spec else ()
    taken = {(port.published_port, port.protocol) for port in ports if port.published_port}
    try:
        at_addresses = ports_at(label)
    except ValueError as error:
        raise InvalidInputError(f"{HOST_PORTS}: {error}") from None
    for port in at_addresses:
        if (port.published_port, port.protocol) in taken:
            raise InvalidInputError("EndpointSpec: duplicate published ports provided")


def _check_numbers(port: PortConfig) -> None:
    if not 1 <= port.target_port <= PORT_MAX:
        raise InvalidInputError(f"EndpointSpec: invalid target port {port.target_port}")
    if not 0 <= port.published_port <= PORT_MAX:
        raise InvalidInputError(f"EndpointSpec: invalid published port {port.published_port}")


def check_network_labels(spec: ServiceSpec) -> None:
    """Validates the labels about networking.

    Raises:
        InvalidInputError: names the label or port.
    """
    for port in spec.endpoint_spec.ports if spec.endpoint_spec else (PortConfig(),):
        _check_client_address(port, spec)


def _check_client_address(port: PortConfig, spec: ServiceSpec) -> None:
    try:
        wanted = client_address_of(port, spec.labels)
    except ValueError as error:
        raise InvalidInputError(
            f"client-address: {error}", hint='use "preserve" or "proxy-protocol"'
        ) from None
    if port.publish_mode is PublishMode.HOST and port.client_address is not ClientAddress.HIDDEN:
        raise InvalidInputError(
            "client-address does not apply to host-mode ports: they always preserve the client's address"
        )
    if wanted is ClientAddress.PROXY_PROTOCOL and port.protocol is not Protocol.TCP:
        raise InvalidInputError("the PROXY protocol is supported only on TCP ports")
