"""Broken links in a drilled swarm, and what the drill must say about them."""

import asyncio
import random
from contextlib import asynccontextmanager
from dataclasses import replace

from common.model.service import ReplicatedJob
from common.model.task import NetworkAttachmentConfig
from manager.store.changes import Create
from tests.simulation.broken_links import Links
from tests.support.builders import network

SHARE = 0.4
"""Of the scenarios."""


def _stack(name):
    return name.partition("_")[0]


class DrilledLinks(Links):
    """They break as the stacks are deployed, so tasks and standbys are placed before any probe has failed."""

    broken = ""

    def attached(self, spec):
        if not self.broken:
            return spec
        networks = (NetworkAttachmentConfig(target=_stack(spec.name)),)
        return replace(spec, task_template=replace(spec.task_template, networks=networks))

    def check(self, hosts, predicted, seen):
        """Judges the services that run but may be unreachable, and removes those that are from both results."""
        services = hosts.scenario.services if self.broken and hosts.has_quorum else ()
        names = [plan.name for plan in services if not isinstance(plan.mode, ReplicatedJob)]
        for name in names:
            own, said = self.hosts_of(name), predicted.get(name)
            partners = (other for other in names if other != name and _stack(other) == _stack(name))
            paths = [
                [self.connects(host, peer) for host in own for peer in self.hosts_of(other)]
                for other in partners
            ]
            is_down = said is not None and said.fate == "stays-down"
            if name in seen and any(found and not any(found) for found in paths):
                assert is_down, f"{name} is unreachable without {self.broken}: {said}"
            if is_down and self._explains(said.reason.code.name, hosts, own, paths):
                del predicted[name]
                seen.pop(name, None)

    def _explains(self, code, hosts, own, paths):
        scenario = hosts.scenario
        zone, alive = scenario.router_zone, {*scenario.hosts} - {hosts.dead}
        routers = {host for host in alive if zone in ("", scenario.zones[host])}
        return {
            "NO_PATH_BETWEEN": not all(map(all, paths)),
            "NO_PATH_FROM_INGRESS": any(
                own and not any(self.connects(router, host) for host in own) for router in routers
            ),
            "NO_ROUTER": routers == {self.cut_off},
        }.get(code, False)


@asynccontextmanager
async def drilled_links(scenario, world, standbys):
    links, rng = DrilledLinks(world, standbys), random.Random(f"links {scenario.seed}")
    if len(scenario.hosts) < 2 or rng.random() >= SHARE:
        yield links
        return
    links.broken = links.break_one(rng, *rng.sample(scenario.hosts, 2))
    stacks = sorted({_stack(plan.name) for plan in scenario.services})
    await world.store.propose([Create(object=network(name, subnets=())) for name in stacks])
    probes = asyncio.create_task(links.probe())
    try:
        yield links
    finally:
        probes.cancel()
