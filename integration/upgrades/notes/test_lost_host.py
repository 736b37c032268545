"""Upgrade notes about the loss of a host. Services start on w1, which is then cut off."""

from pathlib import Path

import pytest

from integration.support.encrypted_hosts import in_namespace
from integration.support.host import wait_for, wait_until_gone
from integration.support.typist import Typist
from integration.upgrades.notes.scenarios import results
from integration.upgrades.notes.swarm import JOB, WRITER, service, swarm_of
from tests.support.webhook_receiver import webhook_receiver

LEASE = "--disconnect-stop-after 10s"
FAILOVER = {
    "swarmd.volume.standby": "1h",
    "swarmd.volume.failover-max-loss": "2h",
    "swarmd.disconnect.stop-after": "10s",
}


def timeline(release):
    with swarm_of(release, "w1", heartbeat_seconds=3) as swarm:
        swarm.ctl("node update --availability pause m1")
        swarm.create("pinned", "--mount source=pinned,target=/data", WRITER)
        yield swarm
        swarm.ctl("node update --availability active m1")
        yield swarm
        swarm.cluster.cut("w1")
        wait_for("w1 to be Down", lambda: swarm.is_down("w1"))
        yield swarm
        yield swarm  # w1 may now be removed


@results(v0_3_0=True, today=False)
def test_a_volume_that_had_a_standby_does_not_start_empty(swarm):
    """The lease that was left of a failover started the database elsewhere without its data."""
    swarm.create("former", f"--standby 1h {LEASE} --mount source=former,target=/data", WRITER)
    swarm.create("later", "--disconnect-stop-after 13s")
    yield
    swarm.wait_for_standby("former")
    swarm.ctl("service update -q --label-rm swarmd.volume.standby former")
    wait_until_gone("the standby", lambda: swarm.standbys("former"))
    yield
    wait_for("a longer lease to end", lambda: swarm.containers("m1", "later"))
    return swarm.get("/nodes/m1")["ID"] in {
        task.get("NodeID") for task in swarm.manager.tasks("former")
    }


@results(v0_3_0=False, today=True)
def test_a_job_gets_the_lease_of_its_volume(swarm):
    """The job kept writing on the lost node, which prevented the failover although ``status`` had been clean."""
    mount = "--mount source=busy,target=/data"
    swarm.create("busy", f"--standby 1h --failover-max-loss 2h {LEASE} {mount}", WRITER)
    yield
    swarm.wait_for_standby("busy")
    swarm.create("import", f"--detach {JOB} --stop-grace-period 1s {mount}", "sleep 1d")
    wait_for("the job", lambda: swarm.containers("w1", "import"))
    yield
    wait_until_gone("the database", lambda: swarm.containers("w1", "busy"))
    return swarm.happens(lambda: not swarm.containers("w1", "import"), seconds=5)


@pytest.mark.exhaustive
@results(v0_3_0=["rows"], today=["rows", "schema"])
def test_dependents_wait_for_a_repeated_migration(swarm):
    """The application started on data from before its migration."""
    data = {"volumes": ["data:/data"]}
    services = {"db": service(FAILOVER, command=WRITER, **data)}
    swarm.deploy("app", services, volumes={"data": {}})
    yield
    swarm.wait_for_standby("app_data")
    services["migrate"] = service(
        command="sh -c 'sleep 8; touch /data/schema'", depends_on=["db"], **data
    )
    services["web"] = service(
        depends_on={"migrate": {"condition": "service_completed_successfully"}}
    )
    swarm.deploy("app", services, volumes={"data": {}})
    swarm.ctl("service scale app_web=0")
    yield
    wait_for("the failover", lambda: swarm.containers("m1", "app_db"))
    swarm.ctl("service scale --detach app_web=1")
    wait_for("the application", lambda: swarm.containers("m1", "app_web"))
    return sorted(
        path.name for path in (swarm.manager.data_root / "volumes/app_data/_data").iterdir()
    )


@results(v0_3_0={"table", "format"}, today={"format", "advice"})
def test_a_lost_host_is_one_row_of_status(swarm):
    """One cause was a row for each consequence. No table suits scripts for both, so stderr names ``--format``."""
    yield
    yield
    wait_for("the problem", lambda: swarm.kinds("pinned"))
    table = swarm.ctl("status", check=False)
    seen = {
        "table": any(row.split()[:2] == ["service", "pinned"] for row in table.stdout.splitlines()),
        "format": "pinned" in swarm.ctl("status --format {{.Name}}", check=False).stdout.split(),
        "advice": "--format json" in table.stderr,
    }
    return {key for key in seen if seen[key]}


@results(v0_3_0=(True, False), today=(False, True))
def test_a_lost_host_is_one_alert_in_the_text_of_the_webhook(swarm):
    """A chat got an alert for each consequence, which buried the cause. Programs still get each of them."""
    yield
    yield
    wait_for("the problem", lambda: swarm.kinds("pinned"))
    switch = swarm.cluster.switch
    with webhook_receiver(
        in_namespace(Path("/run/netns", switch.namespace)), switch.address
    ) as receiver:
        swarm.ctl(f"webhook set --delay 1s {receiver.url}")

        def alerts():
            return {
                (alert["type"], alert["name"])
                for call in receiver.calls
                for alert in call["appeared"]
            }

        wait_for("the alerts", lambda: alerts() >= {("node", "w1"), ("service", "pinned")})
    text = "\n".join(call["text"] for call in receiver.calls)
    return "Problem: service pinned" in text, ("incident", "w1") in alerts()


@pytest.mark.exhaustive
@results(v0_3_0=(0, False, 0), v0_4_0=(1, False, 1), today=(1, True, 0))
def test_only_a_command_without_force_asks_before_services_start_empty(swarm):
    """0.3.0 started a database empty without asking. 0.4.0 asked despite ``--force``, which hung under ``ssh -t``."""
    for _ in range(3):
        yield

    def decline(line):
        command = [swarm.release.python, "-m", "cli.swarmctl.main", "-H", swarm.manager.socket]
        with Typist(
            [*command, *line.split()], env=swarm.release.environment, cwd=swarm.release.source
        ) as terminal:
            terminal.type(b"n\r")
            return terminal.ended(), terminal.sees_within(1, b"</dev/null")

    return *decline("node drain w1"), decline("node rm --force w1")[0]
