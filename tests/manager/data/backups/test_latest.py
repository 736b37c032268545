"""Which backup a new host restores a swarm from."""

import asyncio

from manager.api.swarm_restore import _find_manifest
from tests.support.fake_backups import with_backups
from tests.support.stepped_clock import YEAR
from tests.support.world import world


async def test_the_latest_backup_is_the_last_one_written_whatever_its_date(monkeypatch) -> None:
    async with world(nodes=("n1",)) as cluster:
        await cluster.upgrade()
        async with with_backups(cluster) as backups:
            repository = backups.storage.repository()
            listing = repository.snapshots

            async def by_time():
                return sorted(await listing(), key=lambda snapshot: snapshot.time)

            monkeypatch.setattr(repository, "snapshots", by_time)
            for error in (0, YEAR, 0, -600):
                backups.storage.now = lambda error=error: cluster.clock.now() + error
                last = await backups.back_up()
                finding = asyncio.create_task(_find_manifest(repository, "latest"))
                await cluster.clock.advance(5)
                assert (await finding)[0].id == last.id
