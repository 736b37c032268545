"""Links that are broken during an incident of the careless operator, and the rules for them."""

import asyncio
import contextlib
import json
import random

from tests.simulation.broken_links import REPORTED_AFTER_ROUNDS, Links
from tests.support.careless_operator import SETTLE_SECONDS_MAX, Terminal
from tests.support.operator_oracle import Rule
from tests.support.stack_oracle import DATA, StackOracle

SHARE = 0.3
"""Of the incidents."""
SYNC_SECONDS = 25
"""A standby gets new rows within this time."""
AVOIDED_SECONDS = 600
"""By the manual, a host on which syncs have failed gets no new standby for this long."""


class LinkFaults(Terminal):
    def __init__(self, site, seed):
        super().__init__(site, random.Random(f"links {seed}"))
        self._links = Links(site._world, site._hosts.agents)
        self._avoided_until = 0.0

    @contextlib.contextmanager
    def sometimes(self):
        """The swarm has settled before and after."""
        if self._rng.random() >= SHARE:
            yield
            return
        site, writer = self._site, self._oracle.writer
        standbys = self._receivers()
        host = self._rng.choice([*standbys * 4, *site.workers])
        peer = self._rng.choice(sorted({*site.workers} - {host})) if host == writer else writer
        self._oracle.note(f"--- broken: {self._links.break_one(self._rng, host, peer)}")
        probes = site._run(self._start_probes())
        try:
            site.wait(REPORTED_AFTER_ROUNDS + 1)
            self._check_deploy()
            seconds = SETTLE_SECONDS_MAX + max(self._avoided_until - site.now(), 0)
            if standbys and not self._until(
                lambda: {*self._receivers()} - {self._links.cut_off}, seconds
            ):
                self._stuck(Rule.CUT_OFF, "no healthy host gets new rows")
            site.wait(SYNC_SECONDS)
            yield
            self._oracle.note("--- the links are repaired")
            self._links.repair()
            self._avoided_until = site.now() + AVOIDED_SECONDS
            site.wait(2)
        finally:
            probes.cancel()

    async def _start_probes(self):
        return asyncio.create_task(self._links.probe())

    def _receivers(self):
        """The hosts beside the database's that get the rows which it writes from now on."""
        site, oracle, since = self._site, self._oracle, self._site.now()
        site.wait(SYNC_SECONDS)
        ledger = oracle.ledgers[DATA] if isinstance(oracle, StackOracle) else oracle
        new = {row for row, at in ledger.rows.items() if at > since}
        fresh = {host for host, rows in site.disks().items() if new & rows}
        return sorted(fresh - {self._oracle.writer})

    def _check_deploy(self):
        """Another stack, whose backend is pinned to a host."""
        links, pinned = self._links, self._rng.choice(self._site.workers)
        deploys = {
            "front": {"replicas": self._rng.randint(1, 4)},
            "back": {"placement": {"constraints": [f"node.hostname=={pinned}"]}},
        }
        services = {name: {"image": "ok:1", "deploy": keys} for name, keys in deploys.items()}
        path = self._site.directory / "wiki.yaml"
        path.write_text(json.dumps({"services": services}))
        code, output = self._run(
            "stack", "deploy", "--resolve-image=never", "-c", str(path), "wiki"
        )
        fronts = links.hosts_of("wiki_front")
        works = all(links.connects(host, pinned) for host in fronts)
        if not fronts or links.hosts_of("wiki_back") != {pinned}:
            self._oracle.violated(Rule.VERDICT, "its tasks have not started")
        if links.cut_off in fronts:
            self._oracle.violated(Rule.CUT_OFF, f"a new task runs on {links.cut_off}")
        if (code == 0) != works or not (works or "UDP port 4789" in output):
            self._oracle.violated(Rule.VERDICT, f"{code}, from {sorted(fronts)} to {pinned}")
        self._run("stack", "rm", "wiki")
