"""A prune leaves the image of a sleeping service, even if the leader does not name it as needed."""

import random

from common.events import EventLog
from common.protocol.volume_messages import SleepingService
from tests.support.archives import chunks, docker_archive, file, tar
from tests.support.fake_clock import FakeClock
from tests.support.privileges import needs_root
from tests.worker.volumes.standbys.test_images import nothing
from worker.parts.images import ImageParts, ImageUsers
from worker.parts.options import WorkerOptions


@needs_root
async def test_neither_a_prune_nor_the_collector_takes_it(tmp_path):
    clock = FakeClock()
    options = WorkerOptions(
        data_root=tmp_path, exec_root=tmp_path, cgroup_parent="", bridge="", version=""
    )
    users = ImageUsers(
        cached_digests=frozenset, expire_cache=nothing, has_task=bool, is_in_swarm=lambda: True
    )
    images = ImageParts(options, users, EventLog(clock), clock, random.Random(0))
    images.requests.find_needed = images.requests.share_tags = nothing
    await images.store.open()
    [image] = await images.store.load(chunks(docker_archive([tar(file("a"))], tags=["db:1"])))

    images.store.pruner.sleeping_services = lambda: [
        SleepingService(service_id="s1", name="db", image="db:1")
    ]
    assert await images.collector._deps.find_needed([]) == {image.id}
    assert not (await images.store.pruner.prune(lambda _: True)).removed
