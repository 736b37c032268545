"""Anonymous volumes that the tasks of a slot share (``swarmd.volume.keep-anonymous``)."""

from dataclasses import replace

import pytest

from common.errors import ConflictError, ForbiddenError
from common.model.container_spec import ContainerSpec
from common.model.node import NodeDescription
from common.model.policies import UpdateOrder
from common.model.task import Task, TaskSpec
from common.model.volume import VolumeGuard
from common.protocol.volume_messages import AssignedVolume, SleepingService, VolumeAssignments
from common.services.volume_labels import KEEP_ANONYMOUS
from tests.worker.volumes.test_local import TMPFS, mount, names_in, volumes_in
from worker.agent.container_config import container_of, with_slot_volumes
from worker.agent.exclusion import Exclusion, ResourceUser
from worker.containers.record import Container, MountPoint
from worker.volumes.volume import ANONYMOUS_LABEL, SlotVolumes

SLOT = SlotVolumes(service_id="s1", slot=1, labels={"stack": "shop"})
TASK = Task(
    id="new",
    service_id="s1",
    service_name="db",
    slot=1,
    spec=TaskSpec(container_spec=ContainerSpec(image="pg")),
    service_labels={KEEP_ANONYMOUS: "true", "com.docker.stack.namespace": "shop"},
    update_order=UpdateOrder.STOP_FIRST,
)


def container(task, volume, started_at=1.0):
    return Container(
        id=task.id,
        config=container_of(task, "n1", NodeDescription()),
        image_id="i",
        created_at=0.0,
        started_at=started_at,
        mounts=(MountPoint(name=volume, destination="/data/"),),
    )


async def test_the_next_task_of_a_slot_gets_the_same_volume(tmp_path):
    first = await volumes_in(tmp_path)
    place = await first.acquire(mount(), "c1", layers=(), slot=SLOT)
    await first.release("c1")
    volumes = await volumes_in(tmp_path)
    await volumes.sweep()

    assert await volumes.acquire(mount(), "c2", layers=(), slot=SLOT) == place
    assert await volumes.acquire(mount(), "c3", layers=(), slot=replace(SLOT, slot=2)) != place
    assert len(place.name) == 64
    assert volumes.get(place.name).shown_labels == {"stack": "shop", ANONYMOUS_LABEL: ""}


async def test_it_is_pruned_only_after_the_service_has_left_the_node(tmp_path):
    volumes, services = await volumes_in(tmp_path), {"s1"}
    volumes.has_service = services.__contains__
    place = await volumes.acquire(mount(), "c1", layers=(), slot=SLOT)
    await volumes.release("c1")

    assert (await volumes.prune(lambda _: True)).names == ()
    services.clear()
    assert (await volumes.prune(lambda _: True)).names == (place.name,)


async def test_the_volumes_of_a_sleeping_service_are_in_use_also_after_a_restart(tmp_path):
    volumes, file = await volumes_in(tmp_path / "volumes"), tmp_path / "assigned"
    await volumes.open(file)
    anonymous = (await volumes.acquire(mount(), "c1", layers=(), slot=SLOT)).name
    await volumes.acquire(mount("data"), "c1", layers=())
    sleeping_service = SleepingService(service_id="s1", name="db", volumes=("data",))
    volumes.membership.assign("n1", VolumeAssignments(sleeping_services=(sleeping_service,)))
    await volumes.membership.save()
    await volumes.release("c1")
    volumes = await volumes_in(tmp_path / "volumes")
    await volumes.open(file)

    assert (await volumes.prune(lambda _: True)).names == ()
    for name in (anonymous, "data"):
        with pytest.raises(ConflictError, match="in use by the sleeping service db"):
            await volumes.remove(name)
    stale = AssignedVolume(name="data", stale="it was moved")
    volumes.membership.assign(
        "n1", VolumeAssignments(volumes=(stale,), sleeping_services=(sleeping_service,))
    )
    await volumes.remove("data")
    volumes.membership.assign("n1", VolumeAssignments())
    assert (await volumes.prune(lambda _: True)).names == (anonymous,)


async def test_the_ordinary_anonymous_volume_of_the_previous_task_is_taken_over(tmp_path):
    first = await volumes_in(tmp_path)
    old = await first.acquire(mount(), "c1", layers=())
    slot = replace(SLOT, previous={"/data": old.name})
    assert await first.acquire(mount(), "c2", layers=(), slot=slot) == old
    await first.release("c1")
    await first.release("c2")

    again = await volumes_in(tmp_path)
    assert await again.acquire(mount(), "c3", layers=(), slot=SLOT) == old
    assert names_in(tmp_path) == [old.name]


async def test_a_named_volume_of_the_previous_task_is_not_taken_over(tmp_path):
    volumes = await volumes_in(tmp_path)
    await volumes.acquire(mount("store"), "c1", layers=())
    slot = replace(SLOT, previous={"/data": "store"})
    assert (await volumes.acquire(mount(), "c2", layers=(), slot=slot)).name == SLOT.key("/data")


OLD = replace(TASK, id="old")
PREVIOUS = {
    "none": ([], {}),
    "the one that ran last": (
        [container(OLD, "v1"), container(replace(OLD, id="x"), "v2", 2.0)],
        {"/data": "v2"},
    ),
    "not one that never ran": ([container(OLD, "v1", 0.0)], {}),
    "not another slot": ([container(replace(OLD, slot=11), "v1")], {}),
    "not an earlier service of that name": ([container(replace(OLD, service_id="s0"), "v1")], {}),
}


@pytest.mark.parametrize(("containers", "expected"), PREVIOUS.values(), ids=PREVIOUS)
def test_the_previous_container_of_a_slot(containers, expected):
    config = with_slot_volumes(container(TASK, "").config, TASK, lambda: containers)
    labels = {"com.docker.stack.namespace": "shop", "com.docker.swarm.service.name": "db"}
    assert config.slot_volumes == replace(SLOT, labels=labels, previous=expected)


def test_the_later_task_is_the_previous_one_although_the_clock_was_set_back():
    containers = [container(OLD, "v1", 600.0), container(replace(OLD, id="x"), "v2", 2.0)]
    created_at = {"old": 1.0, "x": 2.0}.get
    config = with_slot_volumes(container(TASK, "").config, TASK, lambda: containers, created_at)
    assert config.slot_volumes.previous == {"/data": "v2"}


def test_without_the_label_volumes_are_not_kept():
    config = container(TASK, "").config
    assert with_slot_volumes(config, replace(TASK, service_labels={}), list) == config


def test_a_task_waits_for_its_predecessor_on_the_same_anonymous_volume():
    exclusion = Exclusion(lambda task_id: ResourceUser(task_id=task_id, is_wanted=False))
    for task in (OLD, TASK):
        exclusion.add(container(task, "v1"))
    assert (
        exclusion.conflict(TASK, "new").reason
        == "waiting for task old to stop and release volume v1"
    )


async def test_a_guarded_task_does_not_inherit_the_driver_options_of_a_kept_volume(tmp_path):
    volumes, guard = await volumes_in(tmp_path), VolumeGuard(stacks=("shop",))
    await volumes.acquire(mount("", driver_config=TMPFS), "c1", layers=[], slot=SLOT)

    await volumes.acquire(mount("", driver_config=TMPFS), "c2", layers=[], slot=SLOT, guard=guard)
    with pytest.raises(ForbiddenError, match="has driver options"):
        await volumes.acquire(mount(""), "c3", layers=[], slot=SLOT, guard=guard)
