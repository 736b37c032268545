from dataclasses import replace

import pytest

from common.model.container_spec import ContainerSpec, Driver, Mount, MountType, VolumeOptions
from common.model.task import Task, TaskSpec
from common.model.volume import options_digest
from common.services.service_volumes import volumes_of_task


def task_with(source: str, device: str = "/srv") -> Task:
    options = VolumeOptions(driver_config=Driver(options={"device": device}))
    mount = Mount(type=MountType.VOLUME, source=source, target="/data", volume_options=options)
    return Task(id="t", slot=1, spec=TaskSpec(container_spec=ContainerSpec(mounts=(mount,))))


@pytest.mark.parametrize("source", ["data", "data-{{.Task.Slot}}"])
@pytest.mark.parametrize("device", ["/srv", "/srv/{{.Task.Slot}}"])
def test_tasks_that_share_a_spec_get_the_volume_of_their_own_slot(source, device):
    task = task_with(source, device)
    for slot in (1, 2):
        name, path = (text.replace("{{.Task.Slot}}", str(slot)) for text in (source, device))
        (volume,) = volumes_of_task(replace(task, slot=slot))
        assert (volume.name, volume.options_digest) == (name, options_digest({"device": path}))


def test_a_caller_may_change_the_returned_list():
    task = task_with("data")
    volumes_of_task(task).clear()
    assert [volume.name for volume in volumes_of_task(task)] == ["data"]


def test_a_new_spec_never_gets_the_cached_volumes_of_a_freed_one():
    for name in (f"data-{number}" for number in range(600)):
        assert [volume.name for volume in volumes_of_task(task_with(name))] == [name]
