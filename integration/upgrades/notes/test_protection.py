"""Upgrade notes about protected stacks, on three managers."""

import pytest

from integration.support.host import wait_for
from integration.upgrades.notes.scenarios import results
from integration.upgrades.notes.swarm import WRITER, service, swarm_of

pytestmark = pytest.mark.exhaustive


def timeline(release):
    with swarm_of(release, "m2", "m3") as swarm:
        swarm.ctl("node promote m2 m3")
        wait_for(
            "the managers", lambda: all(node.get("ManagerStatus") for node in swarm.get("/nodes"))
        )
        yield swarm


@results(v0_4_0=(0, False), today=(1, True))
def test_protect_runs_the_drill_for_a_pipeline_too(swarm):
    """The command reported success for a stack that the loss of one node would take down."""
    web = service()
    web["deploy"]["placement"] = {"constraints": ["node.hostname==m3"]}
    db = service(volumes=["data:/data"], command=WRITER)
    swarm.deploy("shop", {"db": db, "web": web}, volumes={"data": {}})
    done = swarm.pipeline("shop")("stack protect shop")
    return done.returncode, "shop_web might not survive the loss of m3" in done.stderr


@results(v0_4_0=(0, False), today=(1, True))
def test_protect_refuses_more_volumes_than_a_standby_has(swarm):
    """The standby lacked the 65th volume, so a failover would have started with that one empty."""
    volumes = {f"v{number}": {} for number in range(65)}
    db = service(volumes=[f"{name}:/{name}" for name in volumes])
    swarm.deploy("many", {"db": db}, volumes=volumes)
    done = swarm.ctl("stack protect --yes --detach many", check=False)
    return done.returncode, "at most 64 volumes" in done.stderr
