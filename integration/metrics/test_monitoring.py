"""Debian's Prometheus with the example configuration, and a webhook, against one lab."""

import json
import os
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from cli.lab.programs import inside, run
from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import NOT_PULLED, Host, wait_for
from tests.support.webhook_receiver import SECRET, webhook_receiver

EXAMPLE = Path(__file__).parents[2] / "examples/monitoring"
MANAGERS = ("m1", "m2", "m3")
HOSTS = (*MANAGERS, "w1")
METRICS_ADDR = "127.0.0.1:9323"
LIMIT = 64 * 1024 * 1024
STACK = """\
services:
  web:
    image: hello:1
    stop_signal: KILL
    deploy:
      replicas: 2
      placement: {constraints: [node.hostname==w1]}
      resources: {limits: {memory: 64M}}
      update_config: {monitor: 1ms}
  busy:
    image: hello:1
    command: [/bin/busybox, sh, -c, "while :; do :; done"]
    stop_signal: KILL
    healthcheck: {disable: true}
    deploy:
      placement: {constraints: [node.hostname==m3]}
      resources: {limits: {cpus: "0.05"}}
      update_config: {monitor: 1ms}
"""
SERVICE = "container_label_com_docker_swarm_service_name"
NODE = "container_label_com_docker_swarm_node_id"
DASHBOARD_QUERIES = {
    f'count(rate(container_last_seen{{{SERVICE}="shop_web"}}[1m]))': 2,
    f'count(count(container_tasks_state{{{NODE}=~".+"}}) by ({SERVICE}))': 2,
    'count(count(container_tasks_state{container_label_com_docker_stack_namespace=~".+"}) '
    "by (container_label_com_docker_stack_namespace))": 1,
    f'count(sum(irate(container_cpu_usage_seconds_total{{id=~"/docker/.*",{NODE}=~".+"}}[1m])) by ({SERVICE}))': 2,
    'count(sum(rate(container_cpu_usage_seconds_total{id="/"}[1m])) by (instance) '
    "/ on (instance) machine_cpu_cores)": 4,
    'count(container_memory_usage_bytes{image!=""} > 0)': 3,
    'count(container_memory_rss{name=~".+"} + container_memory_cache)': 3,
    'count(container_memory_usage_bytes{id="/",name="",image=""})': 4,
    'count(sum(rate(container_network_receive_bytes_total{id="/"}[1m])) by (instance) > 0)': 4,
    "count(sum(rate(container_network_transmit_bytes_total{name!=''}[1m])) "
    "by (container_label_com_docker_swarm_task_name))": 3,
    'count(container_memory_working_set_bytes{name!=""} / (container_spec_memory_limit_bytes > 0) < 0.8)': 2,
    f'max(container_spec_memory_limit_bytes{{{SERVICE}="shop_web"}})': LIMIT,
    "sum(container_spec_cpu_quota / container_spec_cpu_period)": 0.05,
    "count(increase(container_cpu_cfs_throttled_periods_total[1m]) "
    "/ increase(container_cpu_cfs_periods_total[1m]) > 0)": 1,
    'count(time() - container_start_time_seconds{name=~".+"} < 3600)': 3,
    "count(time() - container_last_seen < 60)": 7,
    'count(container_fs_usage_bytes{id="/"} < container_fs_limit_bytes)': 4,
    "count(cadvisor_version_info)": 4,
    "count(count(swarm_node_info) by (swarm_id))": 1,
    'count(engine_daemon_engine_info{graphdriver!="",kernel!="",os!="",version!=""} * on (instance) '
    "group_left (node_id) swarm_node_info)": 4,
    'sum(engine_daemon_container_actions_seconds_count{action="start"} '
    "* on (instance) group_left (node_id) swarm_node_info)": 4,
    'count(engine_daemon_network_actions_seconds_count{action="allocate"} > 0)': 2,
    "count(engine_daemon_health_checks_total > engine_daemon_health_checks_failed_total)": 1,
    "sum(swarm_node_manager)": 3,
    "sum(swarm_manager_leader)": 1,
    'sum(swarm_manager_nodes{state="ready"})': 4,
}  # fmt: skip
"""The kinds of queries in public dashboards for cAdvisor and dockerd, with their results in this lab."""
SWARM_QUERIES = {
    'sum(swarmd_service_desired_replicas{stack="shop"})': 3,
    'sum(swarmd_service_running_replicas{service="shop_web"})': 2,
    "count(swarmd_service_rollout_state)": 2,
    'count(time() - swarmd_job_last_success_timestamp_seconds{service="report"} < 3600)': 1,
    "sum(swarmd_managers_reachable) - sum(swarmd_quorum_size)": 1,
    "sum(swarmd_problems)": 0,
    "count(swarmd_node_certificate_expiry_timestamp_seconds - time() > 80 * 86400)": 4,
    "count(swarmd_root_ca_expiry_timestamp_seconds > time())": 1,
    'count(swarmd_credential_expiry_timestamp_seconds{credential="prometheus"} > time())': 1,
}


@dataclass
class Prometheus:
    host: Host
    """The manager that it uses; it runs in the network of that host's clients."""
    directory: Path

    def install_credential(self, *command: str) -> None:
        """As in the example's README."""
        swarmctl = [sys.executable, "-m", "cli.swarmctl.main", "-H", self.host.socket]
        archive = subprocess.check_output([*swarmctl, "access", *command, "-o", "-"])
        subprocess.run(["tar", "-x", "tls"], input=archive, cwd=self.directory, check=True)

    def api(self, path: str) -> dict:
        response = self.host.from_client(
            "curl", "-sf", f"127.0.0.1:9090/api/v1/{path}", check=False
        )
        return json.loads(response.stdout or "{}").get("data", {})

    def value(self, query: str) -> float | None:
        result = self.api(f"query?query={urllib.parse.quote(query)}").get("result")
        return float(result[0]["value"][1]) if result else None

    def wait_for(self, query: str, expected: float) -> None:
        try:
            wait_for(f"{query} = {expected}", lambda: self.value(query) == expected)
        except AssertionError as error:
            targets = self.api("targets").get("activeTargets", ())
            errors = [target["lastError"] for target in targets]
            error.add_note(f"it is {self.value(query)}; errors of the targets: {errors}")
            raise


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-m{os.getpid()}", HOSTS) as made:
        for host in made.hosts.values():
            host.options = [*host.options, "--metrics-addr", METRICS_ADDR]
        made.start()
        made.form(managers=MANAGERS, workers=("w1",))
        made["m1"].ctl("swarm", "update", "--api-port", "2376")
        yield made


@pytest.fixture(scope="module")
def prometheus(cluster: Cluster) -> Iterator[Prometheus]:
    leader = cluster.leader()
    host = cluster[next(name for name in ("m2", "m1") if name != leader)]
    made = Prometheus(host, cluster.directory / "prometheus")
    made.directory.mkdir()
    for example in EXAMPLE.glob("*.yml"):
        text = example.read_text().replace("swarm.example.com", host.address).replace("15s", "3s")
        (made.directory / example.name).write_text(text)
    made.install_credential("create", "prometheus", "--role", "view")
    command = ["prometheus", "--config.file=prometheus.yml", "--web.listen-address=127.0.0.1:9090"]
    command += ["--storage.tsdb.path=data", "--log.level=warn"]
    with subprocess.Popen([*inside(host.client), *command], cwd=made.directory) as process:
        try:
            yield made
        finally:
            process.kill()


@pytest.fixture(scope="module")
def shop(cluster: Cluster, prometheus: Prometheus) -> Cluster:
    """Prometheus starts first: its discovery takes five seconds."""
    manager, file = cluster["m1"], cluster.directory / "shop.yaml"
    manager.import_hello("1")
    file.write_text(STACK)
    manager.ctl("stack", "deploy", "--detach=false", "-c", str(file), "shop")
    manager.ctl(
        "service", "create", "--name", "report", "--mode", "replicated-job", "--no-healthcheck",
        "--constraint", "node.hostname==w1", "hello:1", "/bin/busybox", "true",
    )  # fmt: skip
    return cluster


def own_metrics(host: Host) -> str:
    return host.inside("curl", "-sf", "--compressed", f"{METRICS_ADDR}/metrics").stdout


def test_the_example_rules_fire_when_they_should() -> None:
    assert (
        "SUCCESS"
        in run("promtool", "test", "rules", Path(__file__).with_name("alerts_test.yml")).stdout
    )


def one_job_scrapes_every_node_as_its_own_instance(shop: Cluster, prometheus: Prometheus) -> None:
    prometheus.wait_for("sum(up)", len(HOSTS) + 1)
    instances = prometheus.api("label/instance/values")
    assert sorted(name.partition("@")[0] for name in instances) == sorted([*HOSTS, "swarm"])

    def health() -> set[str]:
        return {
            rule["health"] for group in prometheus.api("rules")["groups"] for rule in group["rules"]
        }

    wait_for("all rules to be evaluated", lambda: health() == {"ok"})
    assert (
        "SUCCESS"
        in run("promtool", "check", "config", prometheus.directory / "prometheus.yml").stdout
    )


def queries_of_existing_dashboards_work(shop: Cluster, prometheus: Prometheus) -> None:
    for query, expected in (DASHBOARD_QUERIES | SWARM_QUERIES).items():
        prometheus.wait_for(query, expected)


def metrics_addr_serves_the_swarm_once_and_nothing_else(shop: Cluster) -> None:
    texts = {name: own_metrics(shop[name]) for name in HOSTS}
    assert [name for name in HOSTS if "swarmd_service_desired" in texts[name]] == [shop.leader()]
    assert f'{SERVICE}="shop_web"' in texts["w1"]
    for text in texts.values():
        checked = subprocess.run(
            ["promtool", "check", "metrics"],
            input=text,
            text=True,
            capture_output=True,
            check=False,
        )
        lint = [
            line
            for line in checked.stderr.splitlines()
            if not line.startswith(
                ("swarm_manager_", "container_fs_inodes_total", "cadvisor_version_info")
            )
        ]
        assert (checked.returncode in (0, 3), lint) == (
            True,
            [],
        )  # those names are not ours to change
    assert "page not found" in shop["w1"].inside("curl", "-s", f"{METRICS_ADDR}/info").stdout


def stats_show_tasks_and_nodes(shop: Cluster, prometheus: Prometheus) -> None:
    def stats(*command: str) -> list[dict]:
        return [
            *map(json.loads, prometheus.host.ctl(*command, "--format", "json").stdout.splitlines())
        ]

    web = stats("service", "stats", "shop_web")
    assert [(row["Name"], row["Node"]) for row in web] == [
        ("shop_web.1", "w1"),
        ("shop_web.2", "w1"),
    ]
    assert all(row["MemUsage"].endswith("iB / 64MiB") for row in web)
    assert 0 < float(stats("service", "stats", "shop_busy")[0]["CPUPerc"].rstrip("%")) < 50
    assert [row["Name"] for row in stats("node", "stats")] == list(HOSTS)


def prometheus_picks_up_a_renewed_credential(shop: Cluster, prometheus: Prometheus) -> None:
    prometheus.install_credential("renew", "prometheus")
    prometheus.wait_for(f'count(container_last_seen{{id="/"}} > {time.time() + 1})', len(HOSTS))


def the_webhook_and_the_series_survive_a_failover(shop: Cluster, prometheus: Prometheus) -> None:
    manager, leader = prometheus.host, shop.leader()
    stuck = ("service", "create", "--detach", *NOT_PULLED, "--constraint", "node.labels.gpu==1")
    sock = in_namespace(manager.namespace)
    with webhook_receiver(sock, manager.address) as receiver:
        manager.ctl("webhook", "set", "--delay", "1s", "-", text=f"{receiver.url}\r\n")
        manager.ctl(*stuck, "--name", "first", "hello:1")
        wait_for("the first call", lambda: receiver.changes("appeared") == ["first pending"])
        assert "Problem: service first: pending (0/1 running)" in receiver.calls[-1]["text"]

        receiver.status = 500
        manager.ctl(*stuck, "--name", "second", "hello:1")
        wait_for("a failed call", lambda: "status 500" in manager.ctl("status", check=False).stdout)
        shop.kill(leader)
        receiver.status = 200
        wait_for(
            "the lost manager", lambda: f"{leader} unreachable" in receiver.changes("appeared")
        )
        wait_for("its incident", lambda: f"{leader} lost" in receiver.changes("appeared"))
        manager.ctl("service", "rm", "first")
        wait_for("the clearing", lambda: "first pending" in receiver.changes("cleared"))
        appeared = receiver.changes("appeared")
        assert [one for one in appeared if "pending" in one] == ["first pending", "second pending"]

    prometheus.wait_for("sum(swarmd_managers_reachable)", 2)
    prometheus.wait_for(f'sum(up{{node_name="{leader}"}})', 0)
    prometheus.wait_for('sum(up{node_name="w1"})', 1)
    prometheus.wait_for('sum(swarmd_problem{name="second",kind="pending"})', 1)
    shown = manager.ctl("webhook", "inspect").stdout + manager.ctl("audit", check=False).stdout
    assert receiver.origin in shown
    assert SECRET not in shown + "".join(host.log.read_text() for host in shop.hosts.values())


def test_a_swarm_is_monitored_through_a_failover(shop: Cluster, prometheus: Prometheus) -> None:
    one_job_scrapes_every_node_as_its_own_instance(shop, prometheus)
    queries_of_existing_dashboards_work(shop, prometheus)
    metrics_addr_serves_the_swarm_once_and_nothing_else(shop)
    stats_show_tasks_and_nodes(shop, prometheus)
    prometheus_picks_up_a_renewed_credential(shop, prometheus)
    the_webhook_and_the_series_survive_a_failover(shop, prometheus)
