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
        yield swarm  # a manager may now be stopped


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


@results(v0_4_0={"locked": False, "leased": False}, today={"locked": True, "leased": False})
def test_a_restart_with_autolock_loses_no_write(swarm):
    """The database accepted writes for a minute on a healthy host, and a failover then discarded them."""
    yield
    source, others = swarm.cluster["m2"], ("m1", "m3")
    stacks = {"locked": {}, "leased": {"swarmd.disconnect.stop-after": "40s"}}
    for node in others:
        swarm.ctl(f"node update --availability pause {node}")
    for name, labels in stacks.items():
        db = service(labels, volumes=["data:/data"], command=WRITER)
        swarm.deploy(name, {"db": db}, volumes={"data": {}})
    swarm.ctl("node update --availability active m1")
    for name in stacks:
        swarm.ctl(f"stack protect --yes {name}")
    swarm.ctl("swarm update --autolock=true")
    key = swarm.ctl("swarm unlock-key -q").stdout
    wait_for("autolock on m2", lambda: source.ctl("swarm", "unlock-key", "-q").stdout == key)
    source.stop()
    source.start()
    for name in stacks:
        source.ctl("exec", swarm.containers("m2", f"{name}_db")[0]["Id"], "touch", "/data/late")
    wait_for("the longer lease to end", lambda: swarm.containers("m1", "leased_db"), seconds=180)
    assert swarm.ctl("status", check=False).returncode == 1
    source.ctl("swarm", "unlock", text=key)
    wait_for("m2 to return", lambda: not swarm.is_down("m2"))

    def has_write(name):
        [node] = (node for node in swarm.cluster.hosts if swarm.containers(node, f"{name}_db"))
        return (swarm.cluster[node].data_root / f"volumes/{name}_data/_data/late").exists()

    return {name: has_write(name) for name in stacks}
