"""Finds a random moment of a standby's sync.

Most of a small sync is the start of its helper processes. So a fault can also be aimed at one of the short steps that
change something, which show in the source's cgroups and on the target's disk.
"""

import random
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from integration.support.checked_databases import Database
from integration.support.freezer import freeze_probe
from integration.support.standby_swarm import (
    DATABASES,
    WAIT_SECONDS_MAX,
    StandbySwarm,
)
from worker.volumes.disk import STANDBYS
from worker.volumes.standby_directory import StandbyDirectory

API_POLL_SECONDS, STEP_POLL_SECONDS = 0.1, 0.003
FREEZE, TRANSFER, REPLAY = "in the freeze", "in the transfer", "in the replay"
ANYWHERE, FIRST_SYNC = "in another step", "in a first sync"
AFTER_SYNC = "as a sync ended"
DELAYS = {ANYWHERE: 1.0, TRANSFER: 0.2, FREEZE: 0.0, REPLAY: 0.04}
"""The longest delay after the start of each step, as a share of a usual sync."""


@dataclass(frozen=True, kw_only=True)
class Moment:
    source: str
    target: str
    step: str
    standby_id: str
    previous: tuple[str, str]
    """The time and the error of the last sync, which tell consecutive syncs apart."""
    has_standby: bool
    """Whether there is a complete one to fail over to."""

    @property
    def is_in_sync(self) -> bool:
        return self.step != AFTER_SYNC


class Moments:
    """Learns the usual length of each database's syncs."""

    def __init__(self, swarm: StandbySwarm, rng: random.Random) -> None:
        self._swarm, self._rng = swarm, rng
        self._sync_seconds = {one.name: 1.5 for one in DATABASES}

    def wait(self, database: Database, aim: str) -> Moment:
        """Returns in that step of the next sync, or at its end."""
        delay = self._rng.uniform(0, DELAYS[aim]) * self._sync_seconds[database.name]
        moment = self._next_sync(database)
        began = asked_at = time.monotonic()
        current_step = self._step_probe(database, moment)
        is_aimed = aim != ANYWHERE and moment.step != FIRST_SYNC
        due = began + (WAIT_SECONDS_MAX if is_aimed else delay)
        while True:
            now, step = time.monotonic(), current_step()
            if step == aim:
                due = min(due, now + delay)
            if step and now >= due:
                return replace(moment, step=step)
            if now >= min(due, asked_at + API_POLL_SECONDS):
                latest, asked_at = self._read(database), time.monotonic()
                if latest != moment:
                    self._sync_seconds[database.name] = now - began
                if latest != moment or now >= due:
                    return latest
            time.sleep(STEP_POLL_SECONDS)

    def _next_sync(self, database: Database) -> Moment:
        earlier = self._read(database)

        def look() -> Moment | None:
            nonlocal earlier
            before, earlier = earlier, self._look(database) or earlier
            return earlier if earlier.is_in_sync and earlier != before else None

        return self._swarm.wait_for(f"a sync of {database.name}", look, API_POLL_SECONDS)

    def _read(self, database: Database) -> Moment:
        return self._swarm.wait_for("the standby", lambda: self._look(database), API_POLL_SECONDS)

    def _look(self, database: Database) -> Moment | None:
        """The managers' view; None during a failover."""
        listed = self._swarm.api.get("/swarmd/volumes", name=database.volume)
        sources = [one["Node"] for one in listed["Volumes"] if one["State"] != "stale"]
        standbys = [one for one in listed.get("Standbys", ()) if one["Node"] not in sources]
        if len(sources) != 1 or not standbys:
            return None
        standby = max(standbys, key=lambda one: one["IsCopying"])
        step = ANYWHERE if standby["DataAt"] else FIRST_SYNC
        return Moment(
            source=sources[0],
            target=standby["Node"],
            step=step if standby["IsCopying"] else AFTER_SYNC,
            standby_id=standby["ID"],
            previous=(standby["DataAt"], standby["Note"]),
            has_standby=any(one["DataAt"] for one in standbys),
        )

    def _step_probe(self, database: Database, moment: Moment) -> Callable[[], str]:
        cluster = self._swarm.cluster
        is_frozen = freeze_probe(cluster[moment.source], database.name)
        root = cluster[moment.target].data_root / "volumes" / STANDBYS
        directory = StandbyDirectory(root / moment.standby_id)
        signs = {
            FREEZE: is_frozen,
            REPLAY: directory.journal.exists,
            TRANSFER: directory.incoming.exists,
        }
        return lambda: next((step for step, is_seen in signs.items() if is_seen()), "")
