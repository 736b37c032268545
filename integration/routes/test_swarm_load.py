"""Error rates, alerts, autoscaling, sleep and previews on two hosts. The tests share the swarm."""

import contextlib
import json
import time

import pytest

from integration.chaos import failing_releases
from integration.support.ci_runner import ci_runner
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import REPOSITORY, wait_for, wait_until_gone
from integration.support.routes.application import IMAGE
from integration.support.routes.clients import Answer
from integration.support.routes.swarm import HOME, Site, routed_swarm
from tests.support.webhook_receiver import webhook_receiver


@pytest.fixture(scope="module")
def swarm():
    with routed_swarm((HOME,), ("w1",)) as made:
        made.create(
            "nap",
            "nap.test",
            1,
            "--sleep-after=10s",
            "--env=DELAY=0.3",
            "--mount=src=nap,dst=/data",
        )
        yield made


def scaling(swarm, name):
    return swarm.cluster[HOME].engine.get(f"/services/{name}")["SwarmdScaling"]


def test_a_release_that_fails_requests_is_rolled_back(swarm):
    failing_releases.deploy(swarm, failing_releases.ROLLING, fails=True)


def test_a_failing_site_raises_an_alert_and_route_logs_shows_its_requests(swarm):
    home, site = swarm.cluster[HOME], Site("broken", ["broken.test"], 1, 1)
    swarm.ctl("service", "create", *swarm.flags_of(site), "--env=FAIL=100", IMAGE)
    with webhook_receiver(in_namespace(home.namespace), home.address) as receiver:
        home.ctl("webhook", "set", "--delay=1s", "-", text=receiver.url)

        def is_reported():
            assert swarm.ask("w1", "broken.test/cart?token=s3cret").status == 500
            return "broken route-failing" in receiver.changes("appeared")

        wait_for("the alert", is_reported, seconds=120)
        home.ctl("webhook", "rm")
    assert any("paths: /cart" in call["text"] for call in receiver.calls)
    logged = swarm.ctl("route", "logs", "broken.test", "--format={{.Node}} {{.Status}} {{.Path}}")
    assert set(logged.stdout.splitlines()) == {"w1 500 /cart"}
    swarm.ctl("service", "rm", "broken")


def test_an_idle_service_sleeps_and_a_request_wakes_it(swarm):
    wait_for("its sleep", lambda: scaling(swarm, "nap")["Sleeping"])
    for host in swarm.cluster.hosts.values():
        wait_until_gone(
            "its container",
            lambda host=host: [
                one
                for one in host.engine.get("/containers/json", all="1")
                if "nap." in one["Names"][0]
            ],
        )
        host.ctl("system", "prune", "--all", "--force")
        host.ctl("volume", "prune", "--all", "--force")
    removals = [
        swarm.ctl("volume", "rm", "nap", node=one, check=False).stderr
        for one in swarm.cluster.hosts
    ]
    assert any("in use by the sleeping service nap" in error for error in removals)
    assert "nap" in swarm.ctl("volume", "ls", "--all-nodes").stdout
    assert "0/0 (sleeping)" in swarm.ctl("service", "ls").stdout
    assert "from 1 to 0: no requests" in swarm.ctl("service", "inspect", "--pretty", "nap").stdout
    assert "nap:80 (sleeping)" in swarm.ctl("route", "ls").stdout
    assert swarm.ask("w1", "nap.test", "POST") == Answer(200, "nap", swarm.sites["nap"].build)
    events = swarm.ctl(
        "events", "--since=1h", f"--until={time.time()}", "--filter=service=nap"
    ).stdout
    assert "reason=no requests for 10s" in events
    assert "reason=woken by a request" in events


def test_open_requests_scale_a_service_and_a_redeploy_keeps_the_count(swarm, tmp_path):
    home, file = swarm.cluster[HOME], tmp_path / "compose.json"
    labels = {
        "swarmd.route": "api.test:80",
        "swarmd.autoscale": "1:2",
        "swarmd.autoscale.requests": "1",
    }

    def deploy(build):
        api = {
            "image": IMAGE,
            "environment": {"SERVICE": "api", "BUILD": build, "PORT": "80"},
            "deploy": {"labels": labels, "update_config": {"monitor": "100ms"}},
        }
        file.write_text(json.dumps({"services": {"api": api}}))
        swarm.ctl("stack", "deploy", "-c", str(file), "app")

    deploy("1")
    with contextlib.ExitStack() as stack:
        for node in swarm.cluster.hosts:
            connection = stack.enter_context(contextlib.closing(swarm.connect(node)))
            connection.begin("POST", "api.test", {"Content-Length": 1})
        wait_for("a second task", lambda: len(home.running("app_api")) == 2)
    assert "Replicas" not in swarm.ctl("stack", "plan", "-c", str(file), "app").stdout
    assert "the autoscaler overrides" in swarm.ctl("service", "scale", "-d", "app_api=1").stderr
    deploy("2")
    swarm.ctl("stack", "rollback", "app")
    assert len(home.running("app_api")) == 2
    assert [(one["From"], one["To"]) for one in scaling(swarm, "app_api")["Decisions"]] == [(1, 2)]


def test_cpu_use_scales_a_service_without_a_route(swarm):
    swarm.ctl(
        "service", "create", "-d", "--name=busy", "--autoscale=1:2", "--autoscale-cpu=5%", "--limit-cpu=0.05",
        "--stop-signal=KILL", IMAGE, "/bin/sh", "-c", "while :; do :; done",
    )  # fmt: skip
    (decision,) = wait_for("a decision", lambda: scaling(swarm, "busy")["Decisions"])
    swarm.ctl("service", "rm", "busy")
    assert (decision["To"], decision["Reason"][:6]) == (2, "CPU at")


def test_the_preview_example_works_with_its_scoped_credential(swarm, tmp_path):
    swarm.ctl("swarm", "update", "--api-port=2376")
    swarm.ctl(
        "access", "create", "previews", "--role=deploy", "--stack=preview", "--allow-host=*.preview.test",
        "--allow-base-image=site", "-o", str(tmp_path / "ci.tar"),
    )  # fmt: skip
    job = {"SWARM_ACCESS": "ci.tar", "PREVIEW_DOMAIN": "preview.test"}
    with ci_runner(swarm.cluster.switch.namespace) as runner:
        runner.write("ci.tar", (tmp_path / "ci.tar").read_bytes())
        runner.write("preview.sh", (REPOSITORY / "examples/previews/preview.sh").read_text())
        runner.write(".dockerignore", "*\n")
        for build in (1, 2):
            runner.write("Dockerfile", f"FROM {IMAGE}\nENV SERVICE=pr BUILD={build} PORT=80\n")
            done = runner.run("sh", "preview.sh", "deploy", "42", env=job)
            assert done.stdout.endswith("https://pr-42.preview.test\n")
            assert swarm.ask("w1", "pr-42.preview.test") == Answer(200, "pr", build)
        assert scaling(swarm, "preview_pr-42")["Sleeping"] is False
        for _ in range(2):
            runner.run("sh", "preview.sh", "remove", "42", env=job)
    assert "pr-42" not in swarm.ctl("route", "ls").stdout
