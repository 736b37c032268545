"""One-off commands with real containers, on another node than the client's."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.cluster import Cluster, lab
from integration.host import wait_until_gone
from integration.typist import AWAIT_SIZE, Typist

PROJECT = """
name: shop
x-service: &service {image: "hello:1", stop_signal: SIGKILL, healthcheck: {disable: true}}
services:
  db:
    <<: *service
    command: sleep 600
    environment: {ROLE: db}
    deploy: {update_config: {monitor: 100ms}}
  tool: {<<: *service, profiles: [tools], depends_on: [db], configs: [page], command: cat /page}
configs: {page: {content: from the file}}
"""
WRITE = "echo written by $SLOT > /data/file; exec sleep 600"
LINGER = "trap 'exit 0' TERM; trap 'exit 9' USR1; echo up; while :; do sleep 0.1; done"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """The client talks to m1; the service web and its volume are on w1."""
    with lab(f"swarmd-o{os.getpid()}", ("m1", "w1")) as made:
        made.start()
        made.form(("m1",), ("w1",))
        manager = made["m1"]
        manager.import_hello("1")
        manager.ctl("secret", "create", "token", "-", text="s3cret\n")
        manager.ctl("network", "create", "--driver", "overlay", "back")
        manager.ctl("node", "update", "--availability", "pause", "m1")
        manager.ctl(
            "service", "create", "--detach", "--name", "web", "--no-healthcheck", "--secret", "token",
            "--network", "name=back,alias=www", "--hostname", "front", "--publish", "8080:80",
            "--env", "SLOT={{.Service.Name}}.{{.Task.Slot}}", "--stop-grace-period", "1s",
            "--mount", "type=volume,source={{.Service.Name}}-{{.Task.Slot}},target=/data",
            "hello:1", "sh", "-c", WRITE,
        )  # fmt: skip
        manager.wait_running("web")
        manager.ctl("node", "update", "--availability", "active", "m1")
        yield made


def swarmctl(cluster: Cluster, *words: str) -> list[str]:
    return [sys.executable, "-m", "cli.swarmctl.main", "-H", cluster["m1"].socket, *words]


def lingering(cluster: Cluster) -> subprocess.Popen[str]:
    """A client whose command runs."""
    command = swarmctl(cluster, "service", "run", "web", "sh", "-c", LINGER)
    client = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert client.stdout is not None
    assert client.stdout.readline() == "up\n"
    return client


def jobs(cluster: Cluster) -> set[str]:
    names = (service["Spec"]["Name"] for service in cluster["m1"].api("GET", "/services"))
    return {name for name in names if "-run-" in name}


@pytest.fixture(scope="module")
def abandoned(cluster: Cluster) -> set[str]:
    """The job of a killed client. Its lease expires while the other tests run."""
    with lingering(cluster) as client:
        client.kill()
    found = jobs(cluster)
    assert len(found) == 1
    return found


@pytest.mark.usefixtures("abandoned")
def test_a_running_command_is_not_behind_the_names_of_the_service(cluster: Cluster) -> None:
    script = "for name in tasks.web www front; do nslookup -type=a $name.; done; hostname -i"
    done = cluster["m1"].ctl("service", "run", "web", "sh", "-c", script)
    (task,) = cluster["m1"].running("web")
    (virtual,) = cluster["m1"].api("GET", "/services/web")["Endpoint"]["VirtualIPs"][-1:]
    own = task["NetworksAttachments"][-1]["Addresses"][0].partition("/")[0]
    lines = done.stdout.splitlines()
    found = [line.split()[1] for line in lines if line.startswith("Address: ")]
    assert found == [own, virtual["Addr"].partition("/")[0], own]


def test_it_gets_the_settings_and_the_volume_of_the_service(
    cluster: Cluster, abandoned: set[str]
) -> None:
    script = "cat /run/secrets/token /data/file -; echo $SLOT $MORE $PWD; id -u >&2; exit 7"
    flags = ("-i", "-e", "MORE=more", "-u", "12", "-w", "/data")
    done = cluster["m1"].ctl(
        "service", "run", *flags, "web", "--", "sh", "-c", script, text="input\n", check=False
    )
    assert (done.returncode, done.stdout) == (
        7,
        "s3cret\nwritten by web.1\ninput\nweb.1 more /data\n",
    )
    assert done.stderr.splitlines()[-1] == "12"
    assert jobs(cluster) <= abandoned
    (copy,) = cluster["m1"].api("GET", "/swarmd/volumes")["Volumes"]
    assert (copy["Name"], copy["Services"]) == ("web-1", ["web"])


@pytest.mark.parametrize(("command", "code"), [("/nothing", 127), ("/data/file", 126)])
def test_a_command_that_cannot_start_has_the_exit_code_of_docker_run(
    cluster: Cluster, command: str, code: int
) -> None:
    done = cluster["m1"].ctl("service", "run", "web", command, check=False)
    assert (done.returncode, done.stdout) == (code, "")
    assert command in done.stderr


def test_a_terminal_has_the_size_of_the_window(cluster: Cluster) -> None:
    with Typist(swarmctl(cluster, "service", "run", "-it", "web", "sh")) as typist:
        typist.sees(b"# ")
        typist.type(AWAIT_SIZE % (24, 80))
        typist.sees(b"<that size>")
        typist.resize(30, 100)
        typist.type(AWAIT_SIZE % (30, 100))
        typist.sees(b"<that size>")
        typist.type(b"exit 3\r")
        assert typist.ended() == 3


def test_a_signal_reaches_the_command(cluster: Cluster) -> None:
    with lingering(cluster) as client:
        client.send_signal(signal.SIGUSR1)
        assert client.wait(timeout=60) == 9


def test_a_stopped_command_has_not_succeeded(cluster: Cluster, abandoned: set[str]) -> None:
    with lingering(cluster) as client:
        cluster["m1"].ctl("service", "rm", *(jobs(cluster) - abandoned))
        assert "the command did not finish" in client.communicate(timeout=60)[1]
    assert client.returncode == 125


def test_compose_runs_a_service_behind_a_profile_after_its_dependency(
    cluster: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "compose.yaml").write_text(PROJECT)
    manager, compose = cluster["m1"], ("compose", "-f", str(tmp_path / "compose.yaml"))
    assert manager.ctl(*compose, "run", "--rm", "tool", text="").stdout == "from the file"
    for verb in ("run", "exec"):
        script = "cat; echo $ROLE; exit 4"
        done = manager.ctl(*compose, verb, "db", "sh", "-c", script, text="in ", check=False)
        assert (done.returncode, done.stdout) == (4, "in db\n")
    manager.ctl(*compose, "down")


def test_the_job_of_a_killed_client_is_removed(cluster: Cluster, abandoned: set[str]) -> None:
    def leftovers() -> list[str]:
        containers = cluster["w1"].api("GET", "/containers/json?all=1")
        return [*jobs(cluster), *(one["Id"] for one in containers if "-run-" in one["Names"][0])]

    wait_until_gone(f"{abandoned} and its container", leftovers)
