"""A simulated swarm whose database has a standby."""

from contextlib import asynccontextmanager

from common.model.task import TaskState
from manager.data.moves import requests
from manager.status.problems.survey import Survey
from manager.status.progress import rollouts
from manager.status.progress.kind import Query
from tests.manager.data.recovery.test_node_recovery import Site
from tests.support.fake_standbys import with_standbys
from tests.support.restoring import swarm
from tests.support.world import steady

STANDBY = {"swarmd.volume.standby": "1m"}
LEASE = {"swarmd.disconnect.stop-after": "30s"}
FAILOVER = STANDBY | LEASE | {"swarmd.volume.failover-max-loss": "5m"}


class StandbySite(Site):
    def standbys(self):
        """The rows on the disk of each node that the managers count as a complete standby."""
        return {
            self.made.host(one.target_id): [
                row for rows in self.agents.stored[one.target_id][one.id].values() for row in rows
            ]
            for one in self.state.standbys.values()
            if one.is_complete
        }

    def reasons(self):
        """Of the problems of volumes, by kind."""
        survey = Survey(self.state, {}, self.made.clock.now(), has_quorum=True)
        list(survey.steps())
        return {
            one.kind: "; ".join(one.reasons) for one in survey.problems() if one.type == "volume"
        }

    def deploy_warnings(self):
        now, revision = self.made.clock.now(), self.state.services["db"].revisions[-1].number
        query = Query("db", now - 10, {"revision": str(revision)})
        return rollouts.status(self.state, query, now).warnings

    def on_disk(self, host):
        return {name: one.rows for name, one in self.world.disks.of(self.ids[host]).items()}

    def kept(self, host):
        """The rows of the volumes that the node has made of standbys."""
        disk = sorted(self.on_disk(host).items())
        return [row for name, rows in disk if "-standby-" in name for row in rows]

    def kill(self, host="w1"):
        """The node stays Ready, and reports nothing."""
        self.dead.add(self.ids[host])
        self.world.disks.silent.add(self.ids[host])

    async def change_node(self, name, **fields):
        await self.world.change_node(self.ids[name], **fields)

    async def move(self, host):
        copy, key = requests.source_of_move(self.state, "data", None), self.made.new_id()
        changes = requests.move(self.state, copy, self.state.find_node(host), key)
        await self.world.store.propose(changes)
        await self.advance(30)
        return self.state.moves[key]


@asynccontextmanager
async def site(labels=STANDBY, others=("w2",), **service):
    """A database with the row "a" on w1, and its standby on the first of the other nodes."""
    dead, stalled = set(), set()

    def behaviour(task, now):
        is_preparing = task.status.state is TaskState.PREPARING
        if task.node_id in stalled and is_preparing and task.desired_state <= TaskState.RUNNING:
            return None, now + 5
        return (None, None) if task.node_id in dead else steady(task, now)

    async with swarm(behaviour=behaviour) as made, with_standbys(made.world) as agents:
        found = StandbySite(made)
        found.agents, found.dead, found.stalled = agents, dead, stalled
        await found.join("w1")
        await made.create("db", "data", "wal", labels=labels, **service)
        await made.write("a")
        await found.join(*others[:1])
        await found.advance(16)
        await found.join(*others[1:])
        yield found
