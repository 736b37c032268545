"""Migrations in stacks: ten releases against PostgreSQL on three managers, and a stack of the previous release."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from common.features import JOBS
from integration.support import former_release, postgres, stateful
from integration.support.cluster import lab
from integration.support.former_release import V0_1_0, switch
from integration.support.host import TODAY, Host
from integration.support.stateful import Deployment, wait_for

API_PORT = 8080
FAILING, LEADER_KILLED = (3, 7), 5
PGBENCH = "/usr/lib/postgresql/15/bin/pgbench -nt1 -f- -U postgres"
SQL = f'sql() {{ echo "$$1;" | {PGBENCH} -h $${{2:-db}} postgres >/dev/null; }}'
"""The image has no psql."""
MIGRATE = f"""set -e; {SQL}
sql "create table if not exists events (id serial, kind text, release integer)"
sql "insert into events (kind, release) values ('attempt', $$RELEASE)"
sql "select pg_advisory_lock($$RELEASE)"
sql "alter table $$TABLE add column added_$$RELEASE text"
sql "insert into events (kind, release) values ('migrated', $$RELEASE)"
"""
"""A test holds it up by taking the advisory lock."""
SERVE = f"""set -e; {SQL}
sql "insert into events (kind, release) values ('api', $$RELEASE)"
busybox mkdir /dev/shm/www; echo $$RELEASE >/dev/shm/www/index.html
exec busybox httpd -f -p {API_PORT} -h /dev/shm/www
"""


def compose_file(release: int, team: str = "a") -> str:
    def service(script: str, health: str = "", **deploy: object) -> dict[str, object]:
        check = {"test": health, "interval": "1m", "start_period": "1m", "start_interval": "100ms"}
        return {
            "image": postgres.IMAGE,
            "pull_policy": "never",
            "command": ["sh", "-c", script],
            "healthcheck": check if health else {"disable": True},
            "deploy": deploy,
        }

    rolling = {"order": "start-first", "parallelism": 0, "monitor": "100ms"}
    table = "missing" if release in FAILING else "events"
    services = {
        "db": service("exec /entrypoint", f"{SQL}; sql 'select 1' 127.0.0.1", update_config={"monitor": "100ms"})
        | {"ports": [f"{postgres.PORT}:{postgres.PORT}"], "volumes": [f"data:{postgres.DATA}"]},
        "migrate": service(MIGRATE, labels={"team": team})
        | {"environment": {"RELEASE": release, "TABLE": table}, "depends_on": {"db": {"condition": "service_healthy"}}},
        "api": service(
            SERVE, f"busybox wget -qO- http://127.0.0.1:{API_PORT}/", replicas=2, labels={"swarmd.drain": "200ms"},
            restart_policy={"delay": "100ms"}, update_config=rolling, rollback_config=rolling,
        )
        | {"environment": {"RELEASE": release}, "ports": [f"{API_PORT}:{API_PORT}"], "stop_signal": "SIGKILL"}
        | {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}},
    }  # fmt: skip
    return json.dumps({"services": services, "volumes": {"data": {}}})


def deploy(
    manager: Host, text: str, *flags: str, check: bool = True
) -> subprocess.CompletedProcess[str]:
    words = ("stack", "deploy", "-c", "-", "--resolve-image", "never", *flags, "shop")
    return manager.ctl(*words, check=check, text=text)


def events(swarm: Deployment) -> list[tuple[str, int]]:
    with swarm.client.connect() as connection:
        return [
            tuple(row) for row in connection.run("select kind, release from events order by id")
        ]


def deploy_and_kill_the_leader(swarm: Deployment, manager: Host, release: int) -> None:
    """The leader dies while the migration waits for a lock, and returns as a follower."""
    leader = swarm.cluster.leader()
    assert leader != manager.hostname
    with ThreadPoolExecutor(1) as pool:
        with swarm.client.connect() as holder:
            holder.run(f"select pg_advisory_lock({release})")
            deploying = pool.submit(deploy, manager, compose_file(release))
            wait_for("the migration to start", lambda: ("attempt", release) in events(swarm))
            swarm.cluster.kill(leader)
            others = list(swarm.cluster.running)
            wait_for("a new leader", lambda: swarm.cluster.leader(others) != leader)
            swarm.cluster.start(leader)
            wait_for("it to be Ready", lambda: leader in swarm.cluster.ready(manager))
            manager.wait_networks()
        deploying.result()


def crash_an_api_task(swarm: Deployment, serving: int) -> None:
    starts = events(swarm).count(("api", serving))
    node = swarm.nodes_of("shop_api")[0]
    container = swarm.containers(node, "shop_api")[0]["Id"]
    state = swarm.cluster[node].engine.get(f"/containers/{container}/json")["State"]
    os.kill(state["Pid"], signal.SIGKILL)
    wait_for("its replacement", lambda: events(swarm).count(("api", serving)) > starts)
    swarm.manager.wait_running("shop_api", least=2)


def test_each_migration_runs_once_and_before_its_api() -> None:
    with stateful.deployment("j", ()) as swarm:

        def follower() -> Host:
            leader = swarm.cluster.leader()
            return next(host for name, host in swarm.cluster.hosts.items() if name != leader)

        # If the killed leader were marked down before it is back, connections to its database would be reset.
        swarm.manager.ctl("swarm", "update", "--dispatcher-heartbeat", "10s")
        deploy(follower(), compose_file(1))
        wait_for("the API to answer", lambda: swarm.cluster["m1"].page(check=False))
        with swarm.cluster["m1"].load(connections=1) as load:
            for release in range(2, 8):
                flags = ["--atomic"] if release == 3 else []
                if release == LEADER_KILLED:
                    deploy_and_kill_the_leader(swarm, follower(), release)
                elif release in FAILING:
                    failed = deploy(follower(), compose_file(release), *flags, check=False)
                    assert failed.returncode == 1
                    assert 'relation "missing" does not exist' in failed.stderr
                    assert "service shop_api: not deployed" in failed.stderr
                    assert follower().page() == str(release - 1)
                else:
                    deploy(follower(), compose_file(release))
        assert load.failures == []
        crash_an_api_task(swarm, serving=6)
        deploy(follower(), compose_file(8), "--detach")
        wait_for("the API of release 8", lambda: follower().page(check=False) == "8")
        for release, team in ((8, "a"), (9, "a"), (9, "b"), (10, "b")):
            deploy(follower(), compose_file(release, team))
        follower().ctl("stack", "rollback", "shop")
        wait_for("the API of release 9", lambda: follower().page(check=False) == "9")

        log = events(swarm)
        good = [release for release in range(1, 11) if release not in FAILING]
        assert [release for kind, release in log if kind == "attempt"] == list(range(1, 11))
        assert [release for kind, release in log if kind == "migrated"] == good
        assert sorted({release for kind, release in log if kind == "api"}) == good
        assert all(log.index(("migrated", one)) < log.index(("api", one)) for one in good)


# ------------------------------------------------------------------------------------------ upgrade

OLD_STACK = """
x-service: &service {image: "hello:1", pull_policy: never, healthcheck: {disable: true}, stop_signal: SIGKILL}
services:
  migrate: {<<: *service, volumes: ["DIRECTORY:/log"], command: [sh, -c, "echo RELEASE >>/log/runs"]}
  web:
    <<: *service
    command: sleep 60RELEASE
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 100ms}}
"""


@pytest.fixture
def old_host() -> Iterator[Host]:
    """A one-node swarm of release 0.1.0."""
    former = former_release.checkout(V0_1_0)
    with lab(f"swarmd-k{os.getpid()}", ("m1",)) as cluster:
        cluster["m1"].release = former
        cluster.start()
        cluster.form(managers=("m1",))
        cluster["m1"].import_hello("1")
        yield cluster["m1"]


@pytest.mark.exhaustive
def test_an_upgrade_does_not_run_a_completed_migration_again(
    old_host: Host, tmp_path: Path
) -> None:
    host = old_host
    text = OLD_STACK.replace("DIRECTORY", str(tmp_path))
    first, second = (text.replace("RELEASE", release) for release in "12")
    deploy(host, first, "--detach")
    host.wait_running("shop_web")
    (task,) = host.running("shop_web")

    switch(host, TODAY)
    wait_for("the feature", lambda: JOBS in host.engine.get("/swarm")["SwarmdFeatures"])
    host.ctl("service", "scale", "--detach", "shop_web=2")
    host.wait_running("shop_web", least=2)
    deploy(host, first)
    assert (tmp_path / "runs").read_text() == "1\n"
    assert "No changes" in deploy(host, first).stdout
    assert [one["ID"] for one in host.running("shop_web")] == [task["ID"]]

    deploy(host, second)
    assert (tmp_path / "runs").read_text() == "1\n2\n"
