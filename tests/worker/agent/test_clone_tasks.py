"""What a node changes about the tasks of clones, and when it stops them."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import InvalidInputError
from common.model.container_spec import ContainerSpec, Driver
from common.model.network import NetworkSpec
from common.model.resources import ResourceRequirements, Resources
from common.model.task import CloneMode, Task, TaskState, TaskStatus
from worker.agent.clone_tasks import confined, shortage_of
from worker.agent.task_machine import Stop, TaskView, decide
from worker.containers.record import (
    Container,
    ContainerConfig,
    ContainerState,
    HostOptions,
    PortBinding,
)
from worker.containers.resources import limits_of
from worker.network.attachment import Join
from worker.runtime.capabilities import container_capabilities

NETWORKS = {
    "own": NetworkSpec(name="own", internal=True),
    "open": NetworkSpec(name="open"),
    "ingress": NetworkSpec(name="ingress", internal=True, ingress=True),
    "local": NetworkSpec(name="local", internal=True, driver=Driver(name="bridge")),
}
PORT = (PortBinding(port=80),)


def config(*networks: str, added: str = "net_admin", **host) -> ContainerConfig:
    return ContainerConfig(
        name="copy_web.1.t1",
        spec=ContainerSpec(image="web:1", capability_add=(added,), oom_score_adj=-500),
        resources=ResourceRequirements(reservations=Resources(memory_bytes=1 << 30)),
        network=networks[0],
        joins=tuple(
            Join(network_id=one) for one in networks if one not in ("bridge", "host", "none")
        ),
        host=HostOptions(**host),
    )


CASES = {
    "only internal overlays lead nowhere": (config("own"), ("own",), True),
    "nor does no network": (config("none"), (), True),
    "the ingress network is shared": (config("ingress", "own"), ("own",), False),
    "a host port needs the gateway": (config("own", port_bindings=PORT), ("own",), False),
    "a network that is not internal": (config("open", "own", added="ALL"), ("own",), False),
    "an internal bridge has the host on it": (config("local"), (), False),
    "an unknown network": (config("gone"), (), False),
    "the default bridge": (config("bridge"), (), False),
}


@pytest.mark.parametrize("case", CASES)
def test_a_task_with_a_way_out_cannot_change_its_rules(case):
    before, own, keeps = CASES[case]
    after = confined(before, CloneMode.ISOLATED, NETWORKS.get)
    has = container_capabilities(after.spec.capability_add, after.spec.capability_drop)
    assert (after.isolated_to, "CAP_NET_ADMIN" in has, "CAP_NET_RAW" in has) == (own, keeps, keeps)


@pytest.mark.parametrize("before", [config("host"), config("ingress", "own", privileged=True)])
def test_what_cannot_be_isolated_is_rejected(before):
    with pytest.raises(InvalidInputError, match="cannot be isolated"):
        confined(before, CloneMode.ISOLATED, NETWORKS.get)
    assert confined(before, CloneMode.OUTBOUND, NETWORKS.get).isolated_to is None


@pytest.mark.parametrize("mode", CloneMode)
def test_it_comes_last_whatever_its_spec_says(mode):
    after = confined(config("own", cpu_shares=4096, cgroup_parent="fast"), mode, NETWORKS.get)
    limits = limits_of(after)
    assert (limits.cpu_shares, limits.blkio_weight, limits.memory_reservation_bytes) == (2, 10, 0)
    assert (after.spec.oom_score_adj, after.host.cgroup_parent) == (1000, "")


@pytest.mark.parametrize(
    ("total_mib", "free_mib", "free_inodes", "stops"),
    [
        (100_000, 2048, 20, False),
        (100_000, 2047, 20, True),
        (1000, 100, 20, False),
        (1000, 99, 20, True),
        (1000, 900, 19, True),
    ],
)
def test_clones_stop_before_the_node_reports_a_full_disk(total_mib, free_mib, free_inodes, stops):
    space = os.statvfs_result(
        (1 << 20, 1 << 20, total_mib, free_mib, free_mib, 1000, free_inodes, free_inodes, 0, 255)
    )
    assert shortage_of(Path("/data"), space).startswith("no disk space for a clone: /data") is stops


def short_of_room(state: TaskState, container: ContainerState | None) -> TaskView:
    made = container and Container(
        id="c1", config=config("own"), image_id="i", created_at=1.0, state=container, pid=7
    )
    status = TaskStatus(state=state)
    return TaskView(
        task=Task(id="t1"),
        status=status,
        container=made,
        now=2.0,
        last_lines=(),
        disk_shortage="full",
    )


def test_a_writer_is_killed_at_once_and_fails_with_the_reason():
    view = short_of_room(TaskState.RUNNING, ContainerState.RUNNING)
    view = replace(view, status=decide(view).status)
    assert decide(view) == Stop(container_id="c1", grace_seconds=0.0)
    exited = replace(view.container, state=ContainerState.EXITED, exit_code=137)
    ended = decide(replace(view, container=exited)).status
    assert (ended.state, ended.err) == (TaskState.FAILED, "full")


@pytest.mark.parametrize(
    ("state", "container", "end"),
    [
        (TaskState.ASSIGNED, None, TaskState.REJECTED),
        (TaskState.READY, ContainerState.CREATED, TaskState.REJECTED),
        (TaskState.RUNNING, ContainerState.EXITED, TaskState.COMPLETE),
    ],
)
def test_no_task_starts_without_room_and_a_finished_one_keeps_its_result(state, container, end):
    assert decide(short_of_room(state, container)).status.state is end
