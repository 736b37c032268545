"""Each field that ``test_every_field`` lists as taking effect changes what the swarm does.

Two requests that differ in that field alone go through the API, the control loops and the container engine, in virtual
time. What is compared are results (tasks, bundles, addresses), never a copy of the spec.
"""

import asyncio
import base64
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from common.errors import NotFoundError, SwarmdError
from common.features import SUPPORTED
from common.ids import id_source
from common.model.node import NodeDescription, Role
from common.model.placement import Platform
from common.model.resources import DiscreteResource, GenericResource, Resources
from common.model.task import Task, TaskState
from common.pki.authority import new_request
from common.pki.identity import PeerIdentity
from common.protocol.messages import PROTOCOL_VERSION, AttachNetwork, Register
from common.protocol.network_records import NetworkRecord, NodeRecord, ServiceRecord
from common.services.template import facts_of
from manager.cluster.control_loop import run_together
from manager.cluster.node_ca.roots import sign_certificate
from manager.dispatcher.assignments.assignment_set import AssignmentSet
from manager.dispatcher.dispatcher import Dispatcher
from manager.dispatcher.network_attachments import attachment_task
from manager.node import run_loops
from tests.manager.api.test_every_field import (
    CONTAINER,
    EFFECT,
    GENERIC,
    MOUNT,
    PRIVILEGES,
    SECOND,
    TABLES,
    TASK,
    Json,
    with_ids,
)
from tests.manager.api.test_jobs import enable
from tests.manager.api.test_swarm import with_root
from tests.support.api_swarm import ApiSwarm, api_swarm, service_body
from tests.support.builders import node
from tests.support.local_node import Node, local_node
from tests.support.privileges import needs_root
from tests.support.whole_api import with_field
from tests.support.world import Agents, steady
from worker.agent.container_config import container_of
from worker.agent.published import ports_of
from worker.agent.secrets_and_configs import SecretsAndConfigs
from worker.containers import health
from worker.containers.record import Container, Health, HealthStatus, Probe
from worker.containers.security import apparmor_profile
from worker.dns.zone import Zone
from worker.network.overlay.plan import Underlay, plan_of

INSTEAD: Json = {
    "Name": "new",
    "Mode.ReplicatedJob.TotalCompletions": 1,
    f"{TASK}.Resources.Reservations.NanoCPUs": 9 * SECOND,
    f"{TASK}.Resources.Reservations.MemoryBytes": 2**40,
    f"{GENERIC}.DiscreteResourceSpec.Kind": "ssd",
    f"{GENERIC}.DiscreteResourceSpec.Value": 2,
    f"{GENERIC}.NamedResourceSpec.Kind": "ssd",
    f"{TASK}.Placement.Platforms[].OS": "windows",
    f"{TASK}.Networks[].Target": "host",
    "EndpointSpec.Ports[].TargetPort": 54,
    f"{CONTAINER}.Ulimits[].Name": "nproc",
    f"{CONTAINER}.Ulimits[].Hard": 30,
    f"{CONTAINER}.Secrets[].File.Name": "/g",
    f"{CONTAINER}.Configs[].File.Name": "/g",
    f"{PRIVILEGES}.Seccomp.Mode": "unconfined",
    f"{PRIVILEGES}.Seccomp.Profile": base64.b64encode(
        b'{"defaultAction": "SCMP_ACT_LOG"}'
    ).decode(),
    f"{MOUNT}.Source": "/srv/other",
    f"{MOUNT}.Target": "/other",
    "IPAM.Config[].Subnet": "10.7.0.0/23",
}
"""The value to compare with, where leaving the field out is invalid or makes no difference."""
OTHERWISE_REFUSED: Json = {
    f"{TASK}.Runtime": "plugin",
    f"{CONTAINER}.Isolation": "hyperv",
    f"{CONTAINER}.Secrets[].SecretID": "other",
    f"{CONTAINER}.Secrets[].SecretName": "other",
    f"{CONTAINER}.Configs[].ConfigID": "other",
    f"{CONTAINER}.Configs[].ConfigName": "other",
    f"{MOUNT}.BindOptions.CreateMountpoint": False,
    f"{MOUNT}.VolumeOptions.DriverConfig.Name": "other",
    f"{MOUNT}.VolumeOptions.DriverConfig.Options": {},
    "Driver": "ipvlan",
    "Scope": "global",
    "EnableIPv4": False,
    "IPAM.Driver": "other",
}
"""Fields that are checked: the manager or the node refuses either this value or that of the table."""
NO_DIFFERENCE = {
    ("services", f"{PRIVILEGES}.SELinuxContext.Disable"),  # no label is ever applied
    ("services", f"{MOUNT}.BindOptions.ReadOnlyForceRecursive"),  # the default
    ("services", "EndpointSpec.Ports[].Name"),  # only shown, as in Docker
    ("swarm", "Labels"),  # only shown, as in Docker
}
"""They also prove that an observation contains no copy of the spec."""
FOUR = {"Mode.Replicated.Replicas": 4}
BESIDE: dict[str, Json] = {
    "UpdateConfig": FOUR,
    "RollbackConfig": FOUR,
    f"{TASK}.Placement": FOUR,
    f"{TASK}.RestartPolicy": FOUR,
    "EndpointSpec.Mode": {f"{TASK}.Networks[].Target": "NETWORK"},
}
"""What fields below a path need to make a difference."""
LIFECYCLE = ("UpdateConfig", "RollbackConfig", f"{TASK}.RestartPolicy", "Orchestration")
"""Fields below these paths are observed while tasks fail, and are updated and rolled back."""
TEMPLATE = base64.b64encode(b"{{.Task.Slot}}").decode()
GPU = GenericResource(discrete_resource_spec=DiscreteResource(kind="gpu", value=2))


class RefusedError(Exception):
    """The manager has refused the request, or the node the task."""


def crashing(task: Task, now: float) -> tuple[TaskState | None, float | None]:
    """Tasks take a second to start, and those of slot 1 fail three seconds later."""
    is_starting = task.status.state is TaskState.STARTING
    image = "starts:1" if is_starting else "crash:3" if task.slot == 1 else ""
    return steady(replace(task, image_digest=image), now)


@asynccontextmanager
async def running_swarm(*, crashes: bool) -> AsyncIterator[ApiSwarm]:
    """Three workers that differ in platform and zone, beside a manager."""
    async with api_swarm() as swarm, asyncio.TaskGroup() as group:
        await enable(swarm, *SUPPORTED)
        await with_root(swarm)
        resources = Resources(nano_cpus=4 * SECOND, memory_bytes=2**32, generic_resources=(GPU,))
        for name, zone, machine in (
            ("n1", "a", "amd64"),
            ("n2", "a", "amd64"),
            ("n3", "b", "arm64"),
        ):
            platform = Platform(os="linux", architecture=machine)
            facts = {"platform": platform, "resources": resources, "features": SUPPORTED}
            await swarm.add(node(name, labels={"zone": zone}, **facts))
        store, clock, rng = swarm.store, swarm.clock, random.Random(1)
        agents = Agents(crashing if crashes else steady)
        loops = [run_loops(store, clock, rng), run_together([agents], store, clock, id_source(rng))]
        running = [group.create_task(loop) for loop in loops]
        try:
            await clock.advance(0)
            yield swarm
        finally:
            for task in running:
                task.cancel()


async def post(swarm: ApiSwarm, path: str, body: Json) -> None:
    status, answer = await swarm.call("POST", path, json=body)
    if status >= 400:
        assert status in (400, 403, 404, 501), answer
        raise RefusedError(answer)
    await swarm.clock.advance(0)


async def update(swarm: ApiSwarm, path: str, body: Json, query: str = "") -> None:
    version = (await swarm.get(path))["Version"]["Index"]
    await post(swarm, f"{path}/update?version={version}{query}", body)


async def request(swarm: ApiSwarm, kind: str, fields: Json) -> Json:
    """Sends the request, and creates a service that depends on its object; returns that service's spec."""
    body, service = TABLES[kind][1], service_body(Mode={"Replicated": {"Replicas": 3}})
    for path, value in (await with_ids(swarm, fields)).items():
        body = with_field(body, path, value)
    if kind == "services":
        service = body
        if "EndpointSpec" in body:
            await post(
                swarm, "/networks/create", {"Name": "in", "Driver": "overlay", "Ingress": True}
            )
    elif kind == "swarm":
        await update(swarm, "/swarm", body)
    elif kind == "nodes":
        await update(swarm, "/nodes/n1", {"Role": "worker", "Availability": "active", **body})
        service = with_field(service, f"{TASK}.Placement.Constraints", ["node.role==worker"])
    elif kind == "networks":
        if body.get("Ingress"):
            service = service_body(port=8080)
        else:
            service = with_field(service, f"{TASK}.Networks[].Target", body["Name"])
        await post(swarm, "/networks/create", body)
    else:
        await post(swarm, f"/{kind}/create", {**body, "Data": TEMPLATE})
        word, made = kind[:-1].title(), await swarm.get(f"/{kind}/{body['Name']}")
        reference = {f"{word}ID": made["ID"], f"{word}Name": body["Name"], "File": {"Name": "/f"}}
        service = with_field(service, f"{CONTAINER}.{word}s[]", reference)
    await post(swarm, "/services/create", service)
    return service


def tasks_of(swarm: ApiSwarm) -> list[str]:
    return sorted(
        f"{task.slot} {task.revision} {task.node_id} {task.job_iteration} {task.status.state} "
        f"{task.desired_state} {task.created_at} {task.running_at} {task.updated_at}"
        for task in swarm.store.state.tasks.values()
    )


async def lifecycle(swarm: ApiSwarm, service: Json) -> list[object]:
    """The tasks and the state of the update: after failures, after an update, and after a rollback."""
    seen: list[object] = []
    for query in ("", "&rollback=previous", None):
        await swarm.clock.advance(25)
        status = swarm.service().update_status
        seen += [tasks_of(swarm), status and (status.state, status.completed_at)]
        if query is not None:
            await update(
                swarm, "/services/web", with_field(service, f"{TASK}.ForceUpdate", 7), query
            )
    return seen


def of_swarm(swarm: ApiSwarm, dispatcher: Dispatcher) -> list[object]:
    cluster = swarm.store.state.cluster()
    assert cluster is not None
    subject = PeerIdentity(node_id="n" * 25, role=Role.WORKER, cluster_id=cluster.id)
    signed = sign_certificate(cluster, new_request()[1], subject, swarm.clock.now())
    return [
        x509.load_pem_x509_certificate(signed).not_valid_after_utc,
        dispatcher.next_period_seconds(),
        bool(cluster.unlock_key),
        bool(cluster.root_ca.rotation),
    ]


def of_networks(swarm: ApiSwarm, dispatcher: Dispatcher) -> Iterator[object]:
    own = NodeRecord(node_id="n1", number=1, address="192.0.2.1")
    underlay = Underlay(address=ip_address(own.address), mtu=1500)
    for network_id in sorted(dispatcher.records.networks()):
        for record in dispatcher.records.of(network_id).values():
            if isinstance(record, NetworkRecord):
                zone = Zone()
                zone.describe(record.network)
                yield plan_of(record, own, underlay), zone.name, zone.is_external
            elif isinstance(record, ServiceRecord):
                yield record.name, record.aliases, record.virtual_ips
        attach = AttachNetwork(request_id="r", network=network_id, container_id="c")
        with suppress(NotFoundError):
            yield attachment_task(swarm.store.state, "n1", attach, "t", 0.0).node_id


def of_healthcheck(container: Container) -> list[object]:
    """The command of a probe, and when probes run and what they lead to if all fail."""
    config, status, now = container.healthcheck, HealthStatus(state=Health.STARTING), 0.0
    if config is None:
        return []
    seen: list[object] = [health.argv_of(config), config.timeout_seconds]
    for _ in range(12):
        now += health.seconds_to_next_probe(status, config, container_started_at=0.0, now=now)
        probe = Probe(started_at=now, exit_code=1)
        status = health.after_probe(status, probe, config, container_started_at=0.0)
        seen.append((now, status.state))
    return seen


async def of_container(worker: Node, dispatcher: Dispatcher, task: Task) -> str:
    """Runs a task as its agent gets it."""
    description = NodeDescription(hostname="host")
    register = Register(node_id=task.node_id, description=description, protocol=PROTOCOL_VERSION)
    messages = AssignmentSet(register, dispatcher).complete()
    task = next(one for message in messages for one in message.tasks if one.id == task.id)
    sent = SecretsAndConfigs(
        secrets={one.id: one for message in messages for one in message.secrets},
        configs={one.id: one for message in messages for one in message.configs},
    )
    config = container_of(task, task.node_id, description)
    worker.filled.clear()
    try:
        container = await worker.engine.create(config)
    except SwarmdError as error:
        raise RefusedError(error.message) from error
    files = sent.files_of(config.spec, facts_of(task, task.node_id, description))
    try:
        await worker.engine.start(container.id, files)
    except SwarmdError as error:
        await worker.engine.remove(container.id)
        raise RefusedError(error.message) from error
    etc, volumes = (
        Path(worker.engine.paths(container.id).etc),
        (await worker.get("/volumes"))["Volumes"],
    )
    seen = [
        bundle := worker.runtime.bundles[container.id],
        bundle.seccomp,
        [(file.data, file.uid) for file in files],
        [(etc / name).read_text() for name in ("hosts", "resolv.conf")],
        [(one.protocol, one.published_port, one.target_port) for one in ports_of(task)],
        [(one["Labels"], one["Options"]) for one in volumes],
        len(await worker.get("/containers/json", filters='{"label": ["a=b"]}')),
        apparmor_profile(config, "default"),
        of_healthcheck(container),
        config.joins,
        worker.filled,
    ]
    text = repr(seen).replace(container.id, "ID").replace(container.id[:12], "ID")
    await worker.engine.remove(container.id)
    with suppress(FileNotFoundError):
        (worker.root / "srv/new").rmdir()
    await worker.send("POST", "/volumes/prune", filters='{"all": ["true"]}')
    return text


async def observe(worker: Node, kind: str, fields: Json, *, crashes: bool) -> list[object]:
    async with running_swarm(crashes=crashes) as swarm:
        try:
            return await _observe(swarm, worker, kind, fields, crashes=crashes)
        except RefusedError as error:
            return [RefusedError, str(error)]


async def _observe(
    swarm: ApiSwarm, worker: Node, kind: str, fields: Json, *, crashes: bool
) -> list[object]:
    if str(source := fields.get(f"{MOUNT}.Source")).startswith("/"):
        fields = {**fields, f"{MOUNT}.Source": f"{worker.root}{source}"}
    service = await request(swarm, kind, fields)
    if crashes:
        return await lifecycle(swarm, service)
    state, dispatcher = swarm.store.state, Dispatcher(swarm.store, swarm.clock, random.Random(1))
    seen = [tasks_of(swarm), *of_networks(swarm, dispatcher)]
    if kind == "swarm":
        seen += of_swarm(swarm, dispatcher)
    else:
        for filters in ('{"name": ["ne"]}', '{"label": ["a=b"]}'):
            named = filters.replace("label", "node.label") if kind == "nodes" else filters
            seen.append(len(await swarm.get(f"/{kind}", filters=named)))
    assigned = [task for task in state.tasks.values() if task.status.state is TaskState.RUNNING]
    if assigned:
        seen.append(await of_container(worker, dispatcher, min(assigned, key=lambda one: one.slot)))
    if kind == "services":  # whether a force update to 1 is a change
        await update(
            swarm, f"/services/{service['Name']}", with_field(service, f"{TASK}.ForceUpdate", 1)
        )
        seen.append(len(state.tasks))
    return seen


def comparisons(row: Json, path: str) -> Iterator[tuple[Json, Json]]:
    """Pairs of requests that differ in one field: that field alone, and beside the others of its row."""
    beside = next((more for prefix, more in BESIDE.items() if path.startswith(prefix)), {})
    other = {key: value for key, value in (INSTEAD | OTHERWISE_REFUSED).items() if key == path}
    for context in ({}, {key: value for key, value in row.items() if key != path}):
        if context or "[]" not in path:
            yield beside | context | other, beside | context | {path: row[path]}
    if "[]" in path and len(row) == 1:
        yield beside | other, beside | row


@pytest.mark.parametrize("kind", TABLES)
@needs_root
async def test_each_field_changes_what_the_swarm_does(tmp_path: Path, kind: str) -> None:
    known: dict[str, list[Any]] = {}

    async def seen(fields: Json, path: str) -> list[Any]:
        crashes = path.startswith(LIFECYCLE)
        if (key := repr((sorted(fields.items()), crashes))) not in known:
            known[key] = await observe(worker, kind, fields, crashes=crashes)
        return known[key]

    async def differs(row: Json, path: str) -> bool:
        for without, given in comparisons(row, path):
            one, other = await seen(without, path), await seen(given, path)
            is_refused = one[0] is RefusedError
            if path in OTHERWISE_REFUSED:
                return is_refused != (other[0] is RefusedError)
            if not is_refused and other[0] is not RefusedError and one != other:
                return True
        return False

    (tmp_path / "srv/other").mkdir(parents=True)
    rows = [row for outcome, row in TABLES[kind][2] if outcome == EFFECT]
    async with local_node(tmp_path) as worker:
        await worker.load("hello:1", Cmd=["serve"])
        await worker.load("other:1", Cmd=["other"])
        effective: set[str] = set()
        for row, path in ((one, key) for one in rows for key in one):
            if path not in effective and await differs(row, path):
                effective.add(path)
        assert await observe(worker, kind, {}, crashes=False) == await seen({}, "")

    ignored = {(kind, path) for row in rows for path in row if path not in effective}
    wrong = ignored ^ {field for field in NO_DIFFERENCE if field[0] == kind}
    assert not wrong, "\n".join(sorted(path for _, path in wrong))
