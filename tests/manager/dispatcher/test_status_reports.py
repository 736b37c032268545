"""What agents say, as wishes to write."""

from dataclasses import replace

import pytest

from common.model.engine_json import render
from common.model.node import Node, NodeDescription, NodeSpec, NodeStatus, Role
from common.model.task import ContainerStatus, NetworkAttachment, Task, TaskState, TaskStatus
from common.protocol.messages import TaskReport
from manager.dispatcher.network_attachments import ATTACH_REQUEST_BYTES_MAX
from manager.dispatcher.status_reports import CONTAINER_BYTES_MAX, observations, registration
from manager.store.changes import ObserveTask, Update
from tests.support.builders import node, state_of

KEYS = [bytes([number]) * 32 for number in range(4)]


def with_keys(name: str, key: bytes) -> Node:
    made = node(name)
    return replace(made, description=replace(made.description, wireguard_key=key))


@pytest.mark.parametrize(
    ("said", "kept"),
    [
        (KEYS[2] + KEYS[3], KEYS[2] + KEYS[3]),
        (KEYS[0] + KEYS[1], b""),
        (KEYS[2] + KEYS[0], b""),
        (b"", b""),
    ],
    ids=["its own", "another's", "another's for the other device", "none"],
)
def test_a_node_has_no_key_of_another_one(said: bytes, kept: bytes) -> None:
    state = state_of([with_keys("n1", KEYS[0] + KEYS[1]), with_keys("n2", b"")])
    description = NodeDescription(hostname="h", wireguard_key=said)
    change = registration("n2", description, "192.0.2.2").change(state)
    assert isinstance(change, Update)
    assert isinstance(change.object, Node)
    assert change.object.description == replace(description, wireguard_key=kept)


def test_what_a_node_has_already_it_keeps() -> None:
    state = state_of([with_keys("n1", KEYS[0] + KEYS[1])])
    description = NodeDescription(wireguard_key=KEYS[0] + KEYS[2])
    change = registration("n1", description, "192.0.2.1").change(state)
    assert isinstance(change, Update)
    assert isinstance(change.object, Node)
    assert change.object.description.wireguard_key == KEYS[0] + KEYS[2]


def test_of_the_places_that_a_node_tells_only_sound_ones_are_kept() -> None:
    told = (
        ("10.7.0.7/24", "fd00::7/64"),
        ("10.7.0.7/24", "10.7.0.8/24"),
        ("nonsense",),
        ("fe80::1%eth0/64",),
    )
    places = (
        *(NetworkAttachment(network_id=str(n), addresses=one) for n, one in enumerate(told)),
        NetworkAttachment(network_id="names", aliases=("a" * ATTACH_REQUEST_BYTES_MAX,)),
    )
    status = TaskStatus(state=TaskState.RUNNING, places=places)
    state = state_of([node("n1"), Task(id="t1", node_id="n1")])
    [update] = observations("n1", [TaskReport(task_id="t1", status=status)])
    change = update.change(state)
    assert isinstance(change, ObserveTask)
    assert change.status.places == places[:1]


@pytest.mark.parametrize("moment", [float("nan"), float("inf"), -1e300, 253_402_300_800.0])
def test_a_moment_that_is_no_date_is_not_kept(moment: float) -> None:
    """Else no list of tasks could be written any more."""
    kept = _kept(TaskStatus(state=TaskState.RUNNING, timestamp=moment))
    assert render(kept)["Timestamp"] == "0001-01-01T00:00:00Z"


def test_of_a_container_no_more_is_kept_than_there_can_be() -> None:
    sound = ContainerStatus(container_id="c" * 64, pid=7)
    assert _kept(TaskStatus(container_status=sound)).container_status == sound
    endless = ContainerStatus(container_id="c" * CONTAINER_BYTES_MAX)
    assert _kept(TaskStatus(container_status=endless)).container_status is None


def _kept(status: TaskStatus) -> TaskStatus:
    state = state_of([node("n1"), Task(id="t1", node_id="n1")])
    said = replace(status, state=TaskState.RUNNING)
    [update] = observations("n1", [TaskReport(task_id="t1", status=said)])
    change = update.change(state)
    assert isinstance(change, ObserveTask)
    return change.status


@pytest.mark.parametrize(
    ("reported", "stored"),
    [(90.0, 90.0), (float("nan"), 0.0), (-1.0, 0.0), (float("inf"), 86_400.0), (1e9, 86_400.0)],
)
def test_a_start_period_is_bounded(reported: float, stored: float) -> None:
    assert _kept(TaskStatus(start_period_seconds=reported)).start_period_seconds == stored


def test_an_agent_cannot_have_a_predecessor_stopped() -> None:
    assert not _kept(TaskStatus(needs_predecessor_stopped=True)).needs_predecessor_stopped


@pytest.mark.parametrize(
    ("role", "expected"), [(Role.MANAGER, "192.0.2.9"), (Role.WORKER, "192.0.2.1")]
)
def test_only_a_manager_changes_its_address_by_a_report(role: Role, expected: str) -> None:
    def advertising(address: str) -> NodeDescription:
        plain = node("n1").description
        return replace(plain, addresses=replace(plain.addresses, advertised=address))

    known = replace(
        node("n1"),
        spec=NodeSpec(role=role),
        description=advertising("192.0.2.1"),
        status=NodeStatus(addr="192.0.2.1"),
    )
    change = registration("n1", advertising("192.0.2.9"), "").change(state_of([known]))
    assert isinstance(change, Update)
    assert change.object.status.addr == expected
