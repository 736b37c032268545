"""An activation can be repeated after a crash at any step, and never installs the data that it has replaced."""

from contextlib import suppress
from itertools import count

from common.encoding.codec import encode
from common.system.clock import SystemClock
from tests.support.crashes import CrashedError
from tests.worker.volumes.standbys.test_helper import NAMES, failing_from
from tests.worker.volumes.test_local import content, volumes_in, write
from worker.volumes.standby_directory import Generation, TreeRecord
from worker.volumes.standbys.copy import StandbyCopy

KEEPS_AS = {"db": "db-old", "wal": ""}


async def standby_beside_old_volumes(root):
    volumes = await volumes_in(root)
    directory = volumes.standbys.directory("s1")
    for name in NAMES:
        await volumes.create(name)
        write(volumes.path(name), "file", b"old")
        directory.tree(name).mkdir(parents=True)
        write(directory.tree(name), "file", b"new")
    trees = dict.fromkeys(NAMES, TreeRecord(labels={}))
    directory.record.write_bytes(encode(Generation(sync_id="p", started_at=0.0, trees=trees)))
    return StandbyCopy("s1", volumes, SystemClock())


async def test_a_crash_at_any_step(tmp_path):
    for step in count():
        root, is_done = tmp_path / str(step), False
        copy = await standby_beside_old_volumes(root)
        with suppress(CrashedError), failing_from(step, CrashedError()):
            await copy.activate(KEEPS_AS)
            is_done = True

        volumes = await volumes_in(root)
        copy = StandbyCopy("s1", volumes, SystemClock())
        await copy.activate(KEEPS_AS)

        found = {one.name: content(volumes.path(one.name)) for one in volumes.all()}
        assert found == {"db": ["new"], "wal": ["new"], "db-old": ["old"]}
        await volumes.remove("wal")
        assert await copy.generation(NAMES) is None
        if is_done:
            break
