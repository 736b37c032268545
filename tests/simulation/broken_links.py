"""Single links between simulated hosts that break, and the probes that notice it. It uses no rule of the managers."""

import contextlib
from collections import Counter
from dataclasses import replace

from common.errors import StaleVersionError
from common.model.task import TaskState
from manager.store.changes import Update

REPORTED_AFTER_ROUNDS = 11


class Links:
    """Each broken link is the set of its two hosts. Their sessions with the managers stay intact."""

    def __init__(self, world, standbys):
        self._world = world
        self.overlay, self.sync = set(), standbys.broken_links
        self.cut_off = ""
        """A host without any overlay link."""
        self._silence = Counter()

    def break_one(self, rng, host, peer):
        """Returns what it has broken."""
        kind = rng.choice(("host", "host", "overlay", "sync"))
        if kind == "host":
            self.cut_off = host
            return f"all overlay links of {host}"
        getattr(self, kind).add(frozenset((host, peer)))
        return f"the {kind} link between {host} and {peer}"

    def repair(self):
        self.cut_off = ""
        self.overlay.clear()
        self.sync.clear()

    def connects(self, host, peer):
        return host == peer or not (self.cut_off in (host, peer) or {host, peer} in self.overlay)

    def hosts_of(self, name):
        """Where the containers of a service run."""
        tasks = (task for task in self._world.state.tasks.values() if task.service_name == name)
        hosts = {task.node_id for task in tasks if task.status.state is TaskState.RUNNING}
        return hosts - self._world.disks.silent

    async def probe(self):
        """Each host probes all others once a second. A silent one neither answers nor reports."""
        await self._world.clock.sleep(0.37)  # between the other writers of nodes
        while True:
            for host in sorted(self._world.state.nodes.keys() - self._world.disks.silent):
                with contextlib.suppress(StaleVersionError):  # the next round repeats it
                    await self._report(host)
            await self._world.clock.sleep(1)

    async def _report(self, host):
        nodes = self._world.state.nodes
        if (node := nodes.get(host)) is None:
            return
        peers = sorted(nodes.keys() - {host})
        for peer in peers:
            answers = self.connects(host, peer) and peer not in self._world.disks.silent
            self._silence[host, peer] = 0 if answers else self._silence[host, peer] + 1
        lost = tuple(peer for peer in peers if self._silence[host, peer] >= REPORTED_AFTER_ROUNDS)
        before = node.description.overlay
        report = replace(before, unreachable=lost, is_isolated=0 < len(lost) == len(peers))
        if report != before:
            description = replace(node.description, overlay=report)
            await self._world.store.propose([Update(object=replace(node, description=description))])
