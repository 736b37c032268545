"""The checks of paths and routes in a rehearsal, as a CI credential without the grant ``exec`` gets them."""

import json
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from integration.support import former_release
from integration.support.ci_runner import Runner, ci_runner
from integration.support.cluster import Cluster, lab

Deploy = Callable[..., tuple[int, str]]
REHEARSE = "--rehearse=only"


def web(volume: str = "data", listen: str = "80", mounts: str = "") -> dict[str, object]:
    labels = {"swarmd.route": "shop.test:80"} | ({"swarmd.mounts": mounts} if mounts else {})
    return {
        "image": "hello:1",
        "pull_policy": "never",
        "command": ["sh", "-c", f"echo hi >/data/index.html; exec httpd -f -p {listen} -h /data"],
        "stop_signal": "KILL",
        "healthcheck": {"disable": True},
        "volumes": [f"{volume}:/data"],
        "deploy": {
            "labels": labels,
            "placement": {"constraints": ["node.role==worker"]},
            "update_config": {"monitor": "0s"},
        },
    }


def deploy_files(
    cluster: Cluster, runner: Runner, *flags: str, **services: object
) -> tuple[int, str]:
    files = {"services": services, "volumes": {"data": {}, "other": {}}}
    runner.write("compose.yaml", json.dumps(files).encode())
    command = ("swarmctl", "stack", "deploy", *flags, "shop")
    done = runner.run(*command, env={"SWARM_ACCESS": "ci.tar"}, check=False)
    output = done.stdout + done.stderr
    if REHEARSE in flags:
        recorded = cluster["m1"].engine.get("/swarmd/stacks/shop")["Rehearsals"][-1]["Rehearsal"]
        assert recorded["Outcome"] == ("failed" if done.returncode else "succeeded"), output
    return done.returncode, output


@contextmanager
def shop(*, has_old_worker: bool = False) -> Iterator[Deploy]:
    with (
        lab(f"swarmd-rc{os.getpid()}", ("m1", "w1")) as cluster,
        ci_runner(cluster.switch.namespace) as runner,
    ):
        if has_old_worker:
            cluster["w1"].release = former_release.checkout(former_release.V0_4_0)
        cluster.start()
        cluster.form(("m1",), ("w1",))
        cluster["w1"].import_hello("1")
        cluster["m1"].ctl("swarm", "update", "--api-port", "2376")
        file = cluster.directory / "ci.tar"
        rights = (
            "--role",
            "deploy",
            "--stack",
            "shop",
            "--allow-host",
            "shop.test",
            "--allow-base-image",
            "hello",
        )
        cluster["m1"].ctl("access", "create", "ci", *rights, "-o", str(file))
        runner.write(file.name, file.read_bytes())
        deploy = partial(deploy_files, cluster, runner)
        code, output = deploy(web=web())
        assert code == 0, output
        yield deploy


def test_a_renamed_volume_fails_until_its_path_is_disposable() -> None:
    with shop() as deploy:
        code, output = deploy(REHEARSE, web=web("other"))
        assert (code, "/data of service shop_web would start empty" in output) == (1, True), output

        code, output = deploy(REHEARSE, web=web("other", mounts="/data:disposable"))
        assert (code, "route shop.test: status 200" in output) == (0, True), output


@pytest.mark.exhaustive
def test_a_route_fails_in_a_new_service_that_routers_could_not_reach() -> None:
    with shop() as deploy:
        code, output = deploy(REHEARSE, "--prune", site=web(listen="127.0.0.1:80"))
        assert (code, "shop_site: port 80 listens only on" in output) == (1, True), output


@pytest.mark.exhaustive
def test_a_rehearsal_says_what_a_worker_of_0_4_0_cannot_do() -> None:
    with shop(has_old_worker=True) as deploy:
        code, output = deploy(REHEARSE, "--allow-outbound", web=web())
        assert code == 0, output
        assert "could not be checked: the node of its task needs a newer swarmd" in output
        assert "the copy could reach the ports and routes of stack shop" in output
