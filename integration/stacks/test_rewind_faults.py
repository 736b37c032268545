"""A power cut at each step of a rewind loses neither the past nor the present."""

import os

import pytest

from cli.lab import wait
from common.engine_client.client import ApiError
from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.releases.gated_stack import gated_stack
from integration.support.releases.migrated_stack import MigratedStack
from integration.support.routes.application import import_image

pytestmark = pytest.mark.exhaustive
MANAGERS = ("m1", "m2", "m3")
PHASES = ("stopping", "staging", "applying", "starting")
SECONDS_MAX = 240


@pytest.fixture
def site():
    name = f"swarmd-rp{os.getpid()}"
    with lab(name, MANAGERS, disk_bytes=3 << 30, file_systems=("ext4",)) as cluster:
        cluster.start()
        cluster.form(MANAGERS)
        import_image(cluster["m1"])
        with gated_stack(cluster) as stack:
            yield MigratedStack(stack, megabytes=32)


def rewind_when_possible(site, *flags):
    """A refusal changes nothing. It may take a while until the stack has its standby and its points again."""

    def is_possible():
        refusal = site.stack.manager.ctl(
            "stack", "rewind", *flags, site.stack.name, check=False
        ).stderr
        print(refusal.strip())
        return "pass --yes" in refusal

    wait.wait_for("a possible rewind", is_possible, seconds=SECONDS_MAX, pause=2)
    site.stack.start("rewind", "--yes", *flags).expect_exit(0)


@pytest.mark.parametrize("phase", PHASES)
@pytest.mark.parametrize("victim", ["source", "standby", "all", "source for good"])
def test_a_power_cut_leaves_the_past_or_the_present_and_a_way_to_the_other(site, victim, phase):
    stack, cluster = site.stack, site.stack.cluster
    past = site.set_up()
    site.release(2).expect_exit(0)
    present, source = site.files(), site.host()

    def holders():
        pattern = "volumes/.standbys/*/trees/*/_data/rows"
        found = (
            (name, path) for name in MANAGERS for path in cluster[name].data_root.glob(pattern)
        )
        return [name for name, path in found if path.read_text() == "migrated\n"]

    (standby,) = wait_for("a sync of the migration", holders)
    (third,) = set(MANAGERS) - {source, standby}
    stack.manager = cluster[third]
    victims = {"standby": [standby], "all": [source, standby, third]}.get(victim, [source])

    def is_due():
        rewind = site.latest().get("Rewind")
        return rewind and PHASES.index(rewind["Phase"]) >= PHASES.index(phase)

    def ended():
        try:
            return (release := site.latest())["Outcome"] != "pending" and release
        except ApiError:  # an election
            return None

    client = stack.start("rewind", "--yes", "--before-release", "2")
    wait.wait_for(f"the phase {phase}", is_due, seconds=SECONDS_MAX, pause=0.02)
    client.process.kill()
    for name in victims:
        cluster.power_cut(name)
    if victim == "source for good":
        wait_for("the failover", lambda: site.host() == standby, seconds=SECONDS_MAX)
    else:
        cluster.start(*victims)
    release = wait_for("the end of the rewind", ended, seconds=SECONDS_MAX)
    print(release["Outcome"], release["Reason"], release["Rewind"])

    if release["Rewind"]["Committed"]:
        assert release["Outcome"] == "succeeded"
    else:
        assert site.files() == present
        rewind_when_possible(site, "--before-release", "2")
    assert (site.files(), site.builds()) == (past, {"1"})
    rewind_when_possible(site, "--undo")
    assert site.files() == present
    assert stack.steps("migrate") == ["migrate 1", "migrate 2"]
    if victim == "source for good":
        cluster.start(source)
