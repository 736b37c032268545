from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.container_spec import ContainerSpec, Driver, HealthConfig
from common.model.node import NodeDescription
from common.model.resources import (
    DiscreteResource,
    GenericResource,
    Limit,
    NamedResource,
    ResourceRequirements,
)
from common.model.task import NetworkAttachment, NetworkAttachmentConfig, Task, TaskSpec
from worker.agent.container_config import container_of
from worker.containers.record import ContainerConfig, DeviceMapping, DeviceRequest
from worker.network.attachment import Join

HOST = NodeDescription(hostname="host1")
TASK = Task(
    id="t1",
    service_id="s1",
    service_name="web",
    slot=2,
    node_id="n1",
    spec=TaskSpec(container_spec=ContainerSpec(image="hello:1", env=("AT={{.Node.Hostname}}",))),
)


def networks(*targets: str) -> Task:
    attachments = tuple(NetworkAttachmentConfig(target=target) for target in targets)
    return replace(TASK, spec=replace(TASK.spec, networks=attachments))


def test_dockers_name_and_labels() -> None:
    assert container_of(TASK, "n1", HOST) == ContainerConfig(
        name="web.2.t1",
        spec=ContainerSpec(image="hello:1", env=("AT=host1",)),
        labels={
            "com.docker.swarm.node.id": "n1",
            "com.docker.swarm.service.id": "s1",
            "com.docker.swarm.service.name": "web",
            "com.docker.swarm.task": "",
            "com.docker.swarm.task.id": "t1",
            "com.docker.swarm.task.name": "web.2.t1",
        },
        task_id="t1",
    )


def test_a_global_task_is_named_by_its_node() -> None:
    assert container_of(replace(TASK, slot=0), "n1", HOST).name == "web.n1.t1"


def test_labels_give_what_docker_run_has() -> None:
    labels = {"swarmd.run.privileged": "true", "swarmd.run.device": "/dev/a,nvidia.com/gpu=0"}
    container = ContainerSpec(image="hello:1", labels=labels)
    host = container_of(replace(TASK, spec=TaskSpec(container_spec=container)), "n1", HOST).host
    device = DeviceMapping(path_on_host="/dev/a", path_in_container="/dev/a")
    named = DeviceRequest(driver="cdi", device_ids=("nvidia.com/gpu=0",))
    assert (host.privileged, host.devices, host.device_requests) == (True, (device,), (named,))


def test_resources_and_log_driver_are_taken_over() -> None:
    resources = ResourceRequirements(limits=Limit(memory_bytes=1 << 20))
    spec = replace(TASK.spec, resources=resources, log_driver=Driver(name="none"))
    config = container_of(replace(TASK, spec=spec), "n1", HOST)
    assert (config.resources, config.log_driver) == (resources, Driver(name="none"))


def test_the_resources_given_by_the_scheduler_are_in_the_environment() -> None:
    given = (
        GenericResource(named_resource_spec=NamedResource(kind="gpu", value="u1")),
        GenericResource(named_resource_spec=NamedResource(kind="gpu", value="u2")),
        GenericResource(discrete_resource_spec=DiscreteResource(kind="ssd", value=3)),
    )
    config = container_of(replace(TASK, generic_resources=given), "n1", HOST)
    assert config.spec.env == ("AT=host1", "DOCKER_RESOURCE_GPU=u1,u2", "DOCKER_RESOURCE_SSD=3")
    assert config.host.device_requests == ()


def test_a_resource_that_is_a_device_of_cdi_is_given_as_one() -> None:
    given = tuple(
        GenericResource(named_resource_spec=NamedResource(kind="nvidia.com/gpu", value=name))
        for name in ("0", "3")
    )
    config = container_of(replace(TASK, generic_resources=given), "n1", HOST)
    assert config.host.device_requests == (
        DeviceRequest(driver="cdi", device_ids=("nvidia.com/gpu=0", "nvidia.com/gpu=3")),
    )
    assert "DOCKER_RESOURCE_NVIDIA_COM_GPU=0,3" in config.spec.env


@pytest.mark.parametrize("name", ["bridge", "host", "none"])
def test_a_network_of_the_host(name: str) -> None:
    assert container_of(networks(name), "n1", HOST).network == name


def test_a_task_joins_what_the_managers_gave_it_under_the_names_that_the_node_knows() -> None:
    task = replace(
        networks("net1"),
        networks=(
            NetworkAttachment(network_id="ingress-id", addresses=("10.0.0.5/24",)),
            NetworkAttachment(
                network_id="net1", addresses=("10.0.1.5/24", "fd00::5/64"), aliases=("db",)
            ),
        ),
    )
    config = container_of(task, "n1", HOST, {"net1": "app", "ingress-id": "ingress"}.__getitem__)
    assert config.network == "ingress"
    assert config.joins == (
        Join(network_id="ingress-id", network_name="ingress", address="10.0.0.5", task_id="t1"),
        Join(
            network_id="net1",
            network_name="app",
            address="10.0.1.5",
            address6="fd00::5",
            aliases=("db",),
            task_id="t1",
        ),
    )


REFUSED = {
    "network blue not found": networks("blue"),
    "a task cannot join bridge and host at the same time": networks("host", "bridge"),
    "task runtime 'plugin' is not supported on this node": Task(
        id="t1", spec=TaskSpec(runtime="plugin")
    ),
}


@pytest.mark.parametrize("message", REFUSED)
def test_what_cannot_be_is_refused(message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        container_of(REFUSED[message], "n1", HOST)


@pytest.mark.parametrize(("iteration", "expected"), [(None, False), (0, True)])
def test_the_input_of_a_job_ends_with_its_client(iteration: int | None, *, expected: bool) -> None:
    spec = TaskSpec(container_spec=ContainerSpec(image="hello:1", open_stdin=True))
    task = replace(TASK, spec=spec, job_iteration=iteration)
    assert container_of(task, "n1", HOST).host.stdin_once is expected


def test_a_migration_ignores_only_the_healthcheck_of_its_image() -> None:
    task = replace(TASK, service_labels={"swarmd.migration": "true"})
    assert container_of(task, "n1", HOST).spec.healthcheck == HealthConfig(test=("NONE",))
    own = ContainerSpec(image="hello:1", healthcheck=HealthConfig(test=("CMD", "true")))
    task = replace(task, spec=TaskSpec(container_spec=own))
    assert container_of(task, "n1", HOST).spec.healthcheck == own.healthcheck
