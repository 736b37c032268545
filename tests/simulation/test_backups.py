"""Backups of databases under the faults of the volume simulation, from a seed.

A volume in a backup has every row that was acknowledged before the backup started. No backup loses a snapshot, no
service stays stopped, and once the faults end the next backup is complete.
"""

import random
from contextlib import suppress

import pytest

from common.errors import SwarmdError
from common.model.backup import BackupOutcome
from common.restic.errors import Failure
from manager.data.backups import transitions
from manager.data.backups.records import snapshots_of
from tests.simulation.invariants import check_settled
from tests.simulation.test_seeds import SETTLE_SECONDS, seeds
from tests.simulation.test_volumes import SERVICES, Databases, Operator
from tests.support.fake_backups import FakeBackups, install_restic, with_backups
from tests.support.world import world

ACTIONS = 50


class Auditor:
    """Starts and disturbs backups, and checks them."""

    def __init__(self, backups: FakeBackups, databases: Databases, rng: random.Random) -> None:
        self._backups, self._databases, self._rng = backups, databases, rng
        self._state = backups.state
        self._promised: dict[str, dict[str, tuple[list[str], set[str]]]] = {}
        self.checked: set[str] = set()

    async def start(self) -> str:
        rows = {name: (rows, set(rows)) for name, rows in self._databases.acknowledged.items()}
        key = await self._backups.start()
        self._promised[key] = rows
        return key

    async def act(self) -> None:
        backups, active, draw = self._backups, self._state.backup.active(), self._rng.random()
        await install_restic(backups.world)
        if active is None:
            await self.start()
        elif draw < 0.03:
            await backups.world.store.propose(transitions.cancel(active, backups.world.clock.now()))
        elif draw < 0.2:
            await backups.world.lead()
        backups.storage.failure = self._rng.choice(
            (*[None] * 20, Failure.UNREACHABLE, Failure.FULL)
        )
        backups.errors = (
            {self._rng.choice([*self._state.nodes]): "disk error"} if draw > 0.9 else {}
        )
        backups.storage.hostname = min(self._state.nodes)

    def check(self) -> None:
        storage = self._backups.storage
        for backup in self._state.backups.values():
            if not backup.is_restorable:
                continue
            for series, snapshot_id in snapshots_of(backup):
                assert snapshot_id in {one.id for one in storage.repository(series).files}
            saved = {volume.name: volume for volume in backup.volumes}
            for name, (live, rows) in self._promised[backup.id].items():
                volume, is_given_up = (
                    saved.get(name),
                    self._databases.acknowledged.get(name) is not live,
                )
                if not is_given_up and volume is not None and not volume.error:
                    assert rows <= set(self._backups.rows(volume)), (backup, name)
                    self.checked.add(backup.id)


@pytest.mark.parametrize("seed", seeds()[::4])
async def test_a_backup_has_every_row_that_was_acknowledged_before_it(seed: int) -> None:
    rng, databases = random.Random(seed), Databases(seed)
    async with world(seed=seed, nodes=("n1", "n2", "n3"), behaviour=databases) as cluster:
        databases.world = cluster
        await cluster.upgrade()
        operator = Operator(cluster, databases, rng)
        for name in SERVICES:
            await operator.create(name)
        async with with_backups(cluster) as backups:
            auditor = Auditor(backups, databases, rng)
            for _ in range(ACTIONS):
                await cluster.clock.advance(rng.choice((0.0, 0.3, 1.0, 3.0, 11.0)))
                databases.write_everywhere()
                with suppress(SwarmdError):
                    await auditor.act()
                    service = rng.choice([*cluster.state.services])
                    labels = rng.choice(({}, {"swarmd.backup.mode": "stop"}))
                    await cluster.change_spec(service, labels=labels)
                await operator.act()
                auditor.check()
            databases.agents.is_calm, backups.errors, backups.storage.failure = True, {}, None
            await operator.heal()
            await install_restic(cluster)
            await cluster.clock.advance(SETTLE_SECONDS)
            assert cluster.state.backup.active() is None
            check_settled(cluster)
            for repository in backups.storage.repositories.values():
                repository.held.clear()  # left by a leader whose node was removed; restic lets such locks expire
            databases.write_everywhere()
            last = await backups.finish(await auditor.start())
            auditor.check()
            assert (last.outcome, last.id in auditor.checked) == (BackupOutcome.COMPLETE, True), (
                last
            )
            assert {volume.name for volume in last.volumes} >= {"data", "wal", "kv-1"}
            assert not databases.losses
