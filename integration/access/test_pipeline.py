"""A pipeline with one credential file, as an unprivileged user outside of the swarm."""

import base64
import json
import os
import sys
import time
from collections.abc import Iterator

import pytest

from integration.support.ci_runner import Runner, ci_runner
from integration.support.cluster import Cluster, lab
from integration.support.docker_clients import BUILDX, DOCKER
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import NOT_PULLED, wait_for
from tests.support.mock_issuer import GITLAB, SHA, mock_issuer

MANAGERS = ("m1", "m2", "m3")
CI, VIEW = {"SWARM_ACCESS": "shop-ci.tar"}, {"SWARM_ACCESS": "anna.tar"}
CONTEXT = {"DOCKER_CONTEXT": "prod"}
PASSWORD = "correct-horse-battery"
DOCKERFILE = """\
FROM hello:1
ARG BUILD
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox mkdir /site && echo build $BUILD >/site/index.html"]
STOPSIGNAL KILL
CMD ["/bin/busybox", "sh", "-c", "echo started; exec /bin/busybox httpd -f -h /site"]
"""
STACK = """\
services:
  web:
    image: shop-web
    build: {context: ., args: [BUILD]}
    ports: ["8080:80"]
    environment: {PASSWORD: correct-horse-battery}
    secrets: [key]
    volumes: ["data:/data"]
    deploy:
      placement: {constraints: [node.hostname==w1]}
      update_config: {monitor: "${MONITOR:-1ms}"}
secrets: {key: {file: ./key}}
volumes: {data: {}}
"""
SDK = """\
import docker
client = docker.from_context("prod")
client.images.build(path=".", tag="shop-web:sdk", buildargs={"BUILD": "sdk"})
service = client.services.get("shop_web")
service.update(image="shop-web:sdk")
print(*(one.name for one in client.services.list()))
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-a{os.getpid()}", (*MANAGERS, "w1")) as made:
        made.start()
        made.form(managers=MANAGERS, workers=("w1",))
        for name in MANAGERS:
            made[name].import_hello("1")
        made["m1"].ctl(
            "service", "create", "--detach", "--name", "billing", *NOT_PULLED, "--env", "CANARY=1",
            "--stop-signal", "KILL", "--constraint", "node.hostname==m2", "hello:1",
        )  # fmt: skip
        made["m2"].ctl("swarm", "update", "--api-port", "2376")
        yield made


@pytest.fixture(scope="module")
def runner(cluster: Cluster) -> Iterator[Runner]:
    with ci_runner(cluster.switch.namespace) as made:
        grants = ("--allow-port", "8080", "--allow-base-image", "hello", "--allow", "exec")
        for name, *flags in (
            ("shop-ci", "--role", "deploy", "--stack", "shop", *grants),
            ("anna", "--role", "view"),
        ):
            file = cluster.directory / f"{name}.tar"
            cluster["m3"].ctl("access", "create", name, *flags, "-o", str(file))
            made.write(file.name, file.read_bytes())
        made.write("Dockerfile", DOCKERFILE)
        made.write("compose.yaml", STACK)
        made.write("key", "secret")
        made.write(".dockerignore", "*\n")
        yield made


def serves(cluster: Cluster, text: str) -> None:
    wait_for(text, lambda: cluster["w1"].page(check=False) == text)


def audit(cluster: Cluster, through: str) -> list[dict]:
    lines = cluster[through].ctl("audit", "--format", "json").stdout.splitlines()
    return [json.loads(line) for line in lines]


def swarmctl_builds_and_deploys(cluster: Cluster, runner: Runner) -> None:
    assert runner.run("swarmctl", "-H", cluster["m1"].socket, "ps", check=False).returncode == 1
    encoded = base64.encodebytes((runner.home / "shop-ci.tar").read_bytes()).decode()
    job = {"SWARM_ACCESS": encoded, "BUILD": "1", "GITHUB_SHA": "c0ffee" * 6 + "c0ff"}
    runner.run("swarmctl", "stack", "deploy", "--build", "shop", env=job)
    serves(cluster, "build 1")
    listed = runner.run("swarmctl", "service", "ls", "--format", "{{.Name}}", env=CI)
    assert listed.stdout == "shop_web\n"
    for noun, name in (("service", "shop_web"), ("stack", "shop")):
        history = cluster["m1"].ctl(noun, "history", name).stdout
        assert "shop-ci" in history
        assert "c0ffee" in history


def its_own_tasks_are_reachable_on_any_node(runner: Runner) -> None:
    assert "started" in runner.run("swarmctl", "service", "logs", "shop_web", env=CI).stdout
    read = ("/bin/busybox", "cat", "/run/secrets/key")
    assert runner.run("swarmctl", "exec", "shop_web.1", *read, env=CI).stdout == "secret"
    one_off = ("swarmctl", "service", "run", "shop_web", "/bin/busybox", "echo", "hello")
    assert runner.run(*one_off, env=CI).stdout == "hello\n"


REFUSED = [
    ("service update -d --mount-add type=bind,src=/,dst=/host shop_web", "--allow-bind /"),
    ("service update -d --publish-add 22:80 shop_web", "--allow-port 22"),
    ("service update -d --cap-add SYS_ADMIN shop_web", "--allow-capability"),
    ("service rm billing", "billing"),
    ("run --node w1 --privileged shop-web", "not allowed"),
    ("volume create --node w1 -o type=none -o o=bind -o device=/ shop_root", "not allowed"),
    ("tag shop-web hello:1", "--allow-image hello"),
    ("swarm snapshot save all.snapshot", "not allowed"),
    ("access create mine --role admin -o mine.tar", "not allowed"),
]


def deploy_is_not_root(runner: Runner, command: str, message: str) -> None:
    refused = runner.run("swarmctl", *command.split(), env=CI, check=False)
    assert refused.returncode in (1, 125), command
    assert message in refused.stderr, command


def another_stacks_container_is_out_of_reach(cluster: Cluster, runner: Runner) -> None:
    cluster["m1"].wait_running("billing")
    (task,) = cluster["m1"].running("billing")
    container = task["Status"]["ContainerStatus"]["ContainerID"]
    command = ("swarmctl", "exec", "--node", "m2", container, "/bin/busybox", "env")
    refused = runner.run(*command, env=CI, check=False)
    assert (refused.returncode != 0, "CANARY" in refused.stdout) == (True, False)
    assert runner.run("swarmctl", "ps", "-q", "--node", "m2", env=CI).stdout == ""


def view_sees_state_but_no_secrets(runner: Runner) -> None:
    service = runner.run("swarmctl", "service", "inspect", "shop_web", env=VIEW).stdout
    container = runner.run("swarmctl", "ps", "-q", "--node", "w1", env=VIEW).stdout.split()[0]
    inspect = ("swarmctl", "container", "inspect", "--node", "w1", container)
    for shown in (service, runner.run(*inspect, env=VIEW).stdout):
        assert "PASSWORD" in shown
        assert PASSWORD not in shown
    token = runner.run("swarmctl", "swarm", "join-token", "worker", env=VIEW, check=False)
    assert (token.returncode, "SWMTKN" in token.stdout) == (1, False)


def the_docker_cli_and_buildx_use_the_same_file(cluster: Cluster, runner: Runner) -> None:
    runner.run("docker", "context", "import", "prod", "shop-ci.tar")
    build = ("docker", "buildx", "build", "--build-arg", "BUILD=docker", "-t", "shop-web", ".")
    runner.run(*build, env=CONTEXT)
    runner.run("docker", "stack", "deploy", "-c", "compose.yaml", "shop", env=CONTEXT)
    serves(cluster, "build docker")
    assert "shop-ci" in runner.run("swarmctl", "access", "whoami", env=CONTEXT).stdout


def compose_builds_with_it(runner: Runner) -> None:
    runner.run("docker", "compose", "-p", "shop", "build", env=CONTEXT | {"BUILD": "compose"})
    history = runner.run("docker", "history", "--no-trunc", "shop-web", env=CONTEXT).stdout
    assert "BUILD=compose" in history


def docker_py_builds_and_deploys(cluster: Cluster, runner: Runner) -> None:
    runner.run(
        "docker", "context", "use", "prod"
    )  # docker-py finds no context without a config.json
    assert runner.run(sys.executable, "-c", SDK).stdout == "shop_web\n"
    serves(cluster, "build sdk")


def a_credential_is_no_node_certificate(cluster: Cluster, runner: Runner) -> None:
    runner.run("tar", "-xf", "shop-ci.tar")
    identity = ("--cert", "tls/docker/cert.pem", "--key", "tls/docker/key.pem")
    for port, path in ((2377, "/ca/renew"), (2377, "/dispatch"), (7946, "/blobs")):
        url = f"https://{cluster['m1'].address}:{port}{path}"
        curl = ("curl", "-sk", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}", "-X", "POST")
        assert runner.run(*curl, *identity, url, check=False).stdout in ("000", "401")


def the_audit_log_is_read_through_any_manager(cluster: Cluster) -> None:
    records = audit(cluster, "m3")
    text = json.dumps(records)
    assert PASSWORD not in text
    assert "/run/secrets" not in text
    assert [one["Time"] for one in records] == sorted(one["Time"] for one in records)
    assert {one["Manager"] for one in records} == set(MANAGERS)
    seen = {(one["Who"], one["Action"], one["Object"], one["Result"]) for one in records}
    assert seen >= {
        ("local", "credential create", "shop-ci", "ok"),
        ("shop-ci", "stack deploy", "shop", "ok"),
        ("shop-ci", "service create", "shop_web", "ok"),
        ("shop-ci", "service update", "shop_web", "refused"),
        ("shop-ci", "swarm snapshot save", "", "refused"),
    }
    (started,) = (one for one in records if one["Action"] == "exec start")
    assert started["Object"].startswith("shop_web.1.")
    assert (started["Who"], started["Node"], started["Detail"]) == ("shop-ci", "w1", "/bin/busybox")
    builds = [one for one in records if (one["Action"], one["Result"]) == ("image build", "ok")]
    assert all("shop-web" in one["Object"] for one in builds)
    assert len(builds) == (4 if DOCKER and BUILDX else 1)
    table = cluster["m2"].ctl("audit", "--since", "24h", "--filter", "result=refused").stdout
    assert "refused (403)" in table
    assert "needs --allow-port" in table


def a_job_logs_in_without_a_stored_secret(cluster: Cluster, runner: Runner) -> None:
    """Only m1 can reach the issuer, which is on its loopback."""
    sock = in_namespace(cluster["m1"].namespace)
    with mock_issuer(time.time, sock=sock) as issuer:
        connection = cluster["m2"].ctl(
            "access", "trust", "create", "shop-job", "--provider", "gitlab", "--issuer", issuer.url,
            "--audience", "lab", "--repository-id", "42", "--branch", "main", "--role", "deploy",
            "--stack", "shop", "--allow-port", "8080", "--allow-base-image", "hello", "--base64", "-o", "-",
        )  # fmt: skip
        job = {"SWARM_CONNECTION": connection.stdout, "SWARM_ID_TOKEN": issuer.token("lab", GITLAB)}
        login = ("swarmctl", "access", "login", "-o", "job.tar")
        runner.run(*login, env=job)
        assert "already been used" in runner.run(*login, env=job, check=False).stderr
    logged_in = {"SWARM_ACCESS": "job.tar", "BUILD": "job"}
    runner.run("swarmctl", "stack", "deploy", "--build", "shop", env=logged_in)
    serves(cluster, "build job")
    history = cluster["m3"].ctl("stack", "history", "shop").stdout
    assert ("shop-job (anna)" in history, SHA[:7] in history) == (True, True)
    records = audit(cluster, "m3")
    assert {201, 409} <= {one["Status"] for one in records if one["Who"] == "shop-job"}
    assert job["SWARM_ID_TOKEN"][-20:] not in json.dumps(records) + cluster.tails(1000)
    cluster["m3"].ctl("access", "trust", "rm", "shop-job")
    refused = runner.run("swarmctl", "service", "ls", env=logged_in, check=False)
    assert "credential shop-job was revoked" in refused.stderr


def a_deploy_survives_the_loss_of_its_manager(cluster: Cluster, runner: Runner) -> None:
    name = runner.run("swarmctl", "info", "--format", "{{.Name}}", env=CI).stdout.strip()
    job = CI | {"BUILD": "2", "MONITOR": "3s"}
    with runner.start("swarmctl", "stack", "deploy", "--build", "shop", env=job) as deploy:
        serves(cluster, "build 2")
        cluster.kill(name)
        output, _ = deploy.communicate(timeout=120)
    assert deploy.returncode == 0, output
    cluster.start(name)


def revoking_ends_streams_and_requests(cluster: Cluster, runner: Runner) -> None:
    with runner.start("swarmctl", "service", "logs", "-f", "shop_web", env=CI) as logs:
        assert "started" in logs.stdout.readline()
        cluster["m2"].ctl("access", "revoke", "shop-ci")
        assert logs.wait(timeout=60) == 1
    refused = runner.run("swarmctl", "service", "ls", env=CI, check=False)
    assert (refused.returncode, "credential shop-ci was revoked" in refused.stderr) == (1, True)
    assert runner.run("swarmctl", "node", "ls", "-q", env=VIEW).stdout.count("\n") == 4


def test_a_credential_from_its_first_deploy_to_its_revocation(
    cluster: Cluster, runner: Runner
) -> None:
    swarmctl_builds_and_deploys(cluster, runner)
    its_own_tasks_are_reachable_on_any_node(runner)
    for command, message in REFUSED:
        deploy_is_not_root(runner, command, message)
    another_stacks_container_is_out_of_reach(cluster, runner)
    view_sees_state_but_no_secrets(runner)
    if DOCKER and BUILDX:
        the_docker_cli_and_buildx_use_the_same_file(cluster, runner)
        compose_builds_with_it(runner)
        docker_py_builds_and_deploys(cluster, runner)
    a_credential_is_no_node_certificate(cluster, runner)
    the_audit_log_is_read_through_any_manager(cluster)
    a_job_logs_in_without_a_stored_secret(cluster, runner)
    a_deploy_survives_the_loss_of_its_manager(cluster, runner)
    revoking_ends_streams_and_requests(cluster, runner)
    if not (DOCKER and BUILDX):
        pytest.skip("there is no buildx, so only the steps without Docker's clients ran")
