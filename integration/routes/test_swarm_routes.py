"""Routes on three hosts: the short form of ``./test.sh chaos --only routes``, and what needs a real swarm."""

import contextlib
import json
import os
import signal
from pathlib import Path

import pytest

from integration.chaos import routes as chaos
from integration.support.host import REPOSITORY, wait_for, wait_until_gone
from integration.support.links import inside, run
from integration.support.releases import handovers
from integration.support.releases.gated_stack import gated_stack
from integration.support.routes.application import IMAGE
from integration.support.routes.clients import Answer
from integration.support.routes.swarm import CHAT, HOME, SHOP, routed_swarm
from integration.support.walk import below, files_containing

STEPS = (
    "deploy to another port",
    "wrong port",
    "route",
    "drain",
    "restart of swarmd during a deploy",
)


@pytest.fixture(scope="module")
def swarm():
    with routed_swarm((HOME,), ("w1", "w2")) as made:
        yield made


def proxies(host) -> list[int]:
    return [pid for pid, line in host.processes() if "haproxy" in line]


def proxy_and_keys(host) -> list:
    keys = (one for one in below(host.exec_root / "router") if one.suffix == ".pem")
    return [*proxies(host), *keys]


def files_with_keys(directory: Path) -> list[Path]:
    return files_containing(directory, b"PRIVATE KEY")


def is_served(swarm, node: str, route: str = CHAT) -> bool:
    with contextlib.suppress(ConnectionError):
        return swarm.ask(node, route).status == 200
    return False


def no_request_fails(swarm):
    chaos.run_steps(swarm, 1, [(title, chaos.STEPS[title][1]) for title in STEPS])
    assert swarm.clients.counts["long uploads"] == 3
    assert swarm.clients.counts["uploads"]
    assert swarm.clients.counts["websocket messages"]


def no_request_fails_when_a_route_changes_its_service(swarm):
    for release in (
        handovers.cancel_a_rename_and_repeat_it,
        handovers.swap_blue_and_green,
        handovers.rename_a_writer,
    ):
        with gated_stack(swarm.cluster) as stack:
            release(stack)


def a_routed_service_publishes_no_port_and_reaches_no_other(swarm):
    home = swarm.cluster[HOME]
    assert not home.engine.get("/services/shop")["Endpoint"].get("Ports")
    (chat,), port = home.running("chat"), swarm.sites["shop"].port
    source = ("nsenter", f"--net=/proc/{chat['Status']['ContainerStatus']['PID']}/ns/net")
    addresses = [
        task["NetworksAttachments"][0]["Addresses"][0].partition("/")[0]
        for task in home.running("shop")
    ]
    stand_ins = [f"250.{address.partition('.')[2]}" for address in addresses]

    def pages(enter, targets) -> str:
        urls = (f"http://{one}:{port}/" for one in targets)
        return run(
            *enter,
            "curl",
            "-sZ",
            "--parallel-immediate",
            "--connect-timeout",
            "1",
            *urls,
            check=False,
        ).stdout

    assert pages(inside(home.name), stand_ins).count("shop") == len(addresses) == 2
    assert pages(source, [*addresses, *stand_ins]) == ""


def a_credential_needs_a_grant_and_a_free_host_name(swarm, tmp_path):
    swarm.ctl("swarm", "update", "--api-port=2376")
    swarm.ctl(
        "access", "create", "ci", "--role=deploy", "--stack=pr1", "--allow-host=*.preview.test",
        f"--allow-host={SHOP}", "--allow-base-image=site", "-o", str(tmp_path / "ci.tar"),
    )  # fmt: skip
    home, file = swarm.cluster[HOME], tmp_path / "compose.json"

    def write(host: str) -> None:
        web = {
            "image": IMAGE,
            "environment": {"SERVICE": "pr1", "BUILD": "1", "PORT": "80"},
            "deploy": {
                "labels": {"swarmd.route": f"{host}:80"},
                "update_config": {"monitor": "100ms"},
            },
        }
        file.write_text(json.dumps({"services": {"web": web}}))

    def deploy(host: str):
        write(host)
        return run(
            *inside(swarm.cluster.switch.namespace), home.release.python, "-m", "cli.swarmctl.main",
            "stack", "deploy", "-c", file, "pr1",
            check=False, cwd=REPOSITORY, env=home.release.environment | {"SWARM_ACCESS": str(tmp_path / "ci.tar")},
        )  # fmt: skip

    refused = deploy("preview.test")
    assert (refused.returncode, "--allow-host preview.test" in refused.stderr) == (1, True), refused
    refused = deploy(SHOP)
    assert (refused.returncode, "conflicts with another stack" in refused.stderr) == (1, True), (
        refused
    )
    assert "service shop" not in refused.stderr, "the credential may not see it"
    done = deploy("pr1.preview.test")
    assert done.returncode == 0, done
    for node in swarm.cluster.hosts:
        assert swarm.ask(node, "pr1.preview.test") == Answer(200, "pr1", 1)

    refused = swarm.ctl("stack", "deploy", "-c", str(file), "other", check=False)
    assert refused.returncode == 1
    assert "host name pr1.preview.test belongs to stack pr1 (service pr1_web)" in refused.stderr
    swarm.ctl("stack", "rm", "pr1")


def a_deploy_warns_while_a_name_waits_for_its_order(swarm):
    swarm.ctl("swarm", "update", "--acme-email=ops@shop.test", "--acme-directory=https://[::1]:9/")
    done = swarm.ctl("service", "update", "--quiet", "--route-add=waits.test:80", "chat")
    swarm.ctl("swarm", "update", "--acme-email=none")
    assert "WARNING: waits.test has a certificate of the local CA" in done.stderr


def the_proxy_is_unprivileged_outlives_swarmd_and_is_restarted(swarm):
    host = swarm.cluster["w1"]
    (pid,) = wait_for("one proxy", lambda: len(found := proxies(host)) == 1 and found)
    status = dict(
        line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines()
    )
    assert "0" not in (status["Uid"] + status["Gid"] + status["Groups"]).split()
    assert int(status["CapEff"], 16) == 0
    assert not Path(f"/proc/{pid}/root/etc").exists()

    os.kill(pid, signal.SIGKILL)
    wait_for("another proxy", lambda: set(proxies(host)) - {pid} and is_served(swarm, "w1"))
    swarm.cluster.kill("w1")
    assert is_served(swarm, "w1")
    swarm.cluster.start("w1")
    swarm.wait_for_nodes()


def only_routers_have_keys(swarm):
    host = swarm.cluster["w1"]
    directory = host.exec_root / "router"
    (key, *_) = files_with_keys(directory / "certificates")
    secret = key.read_bytes().partition(b"PRIVATE KEY-----\n")[2][:64]
    on_disk = files_with_keys(host.data_root)
    assert on_disk
    assert not any(secret in one.read_bytes() for one in on_disk)

    swarm.ctl("swarm", "update", "--route-constraint-add=node.role==manager")
    wait_until_gone("the proxy and its keys", lambda: proxy_and_keys(host))
    swarm.ctl("service", "update", "--route-add=late.test:80", "chat")
    assert is_served(swarm, HOME, "late.test")
    assert files_with_keys(directory) == []
    swarm.cluster[HOME].wait_networks()


def a_wildcard_serves_the_names_that_have_no_route(swarm):
    chat = swarm.sites["chat"]
    swarm.ctl(
        "service", "update", "--route-add=*.pr.test:80", "--route-add=admin.pr.test:80",
        "--label-add=swarmd.route.allow.admin.pr.test=192.0.2.1", "chat",
    )  # fmt: skip
    for node in swarm.cluster.running:
        assert swarm.ask(node, "7.pr.test") == Answer(200, "chat", chat.build)
        assert swarm.ask(node, "admin.pr.test").status == 403
    assert "*.pr.test" in swarm.ctl("route", "ls").stdout
    for name in ("*.pr.test", "7.pr.test"):
        swarm.ctl("route", "logs", name)

    foreign = ("--label=com.docker.stack.namespace=other", "--route=8.pr.test:80", IMAGE)
    refused = swarm.ctl("service", "create", *foreign, check=False)
    assert "host name 8.pr.test is covered by *.pr.test" in refused.stderr

    swarm.ctl("service", "update", "--route-rm=admin.pr.test", "chat")
    wait_for("the wildcard", lambda: swarm.ask(HOME, "admin.pr.test").status == 200)
    swarm.ctl("service", "update", "--route-rm=*.pr.test", "chat")
    wait_for("its end", lambda: swarm.ask(HOME, "7.pr.test", verifies=False).status == 404)


def requests_for_a_lost_host_go_to_another_task(swarm):
    shop, home = swarm.sites["shop"], swarm.cluster[HOME]
    swarm.ctl("service", "update", "--replicas=3", "--force", "--update-parallelism=0", "shop")
    on_workers = {one["NodeID"] for one in home.running("shop")} - {
        home.engine.get(f"/nodes/{HOME}")["ID"]
    }
    lost = home.engine.get(f"/nodes/{min(on_workers)}")["Description"]["Hostname"]
    swarm.cluster.power_cut(lost)
    for _ in range(4):
        assert swarm.ask(HOME, SHOP, "POST") == Answer(200, "shop", shop.build)


def the_proxy_is_gone_with_the_last_route(swarm):
    home = swarm.cluster[HOME]
    swarm.ctl("service", "rm", *swarm.sites)
    wait_until_gone("the proxy and its keys", lambda: proxy_and_keys(home))
    with pytest.raises(ConnectionRefusedError):
        swarm.ask(HOME, CHAT)


def test_routes_from_changes_under_load_to_the_removal_of_the_last(swarm, tmp_path):
    no_request_fails(swarm)
    no_request_fails_when_a_route_changes_its_service(swarm)
    a_routed_service_publishes_no_port_and_reaches_no_other(swarm)
    a_credential_needs_a_grant_and_a_free_host_name(swarm, tmp_path)
    a_wildcard_serves_the_names_that_have_no_route(swarm)
    a_deploy_warns_while_a_name_waits_for_its_order(swarm)
    the_proxy_is_unprivileged_outlives_swarmd_and_is_restarted(swarm)
    only_routers_have_keys(swarm)
    requests_for_a_lost_host_go_to_another_task(swarm)
    the_proxy_is_gone_with_the_last_route(swarm)
