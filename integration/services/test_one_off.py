"""One-off commands with real containers, on another node than the client's."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for, wait_until_gone
from integration.support.typist import AWAIT_SIZE, Typist

PROJECT = """
name: shop
x-service: &service {stop_signal: SIGKILL, healthcheck: {disable: true}}
services:
  db:
    <<: *service
    image: hello:1
    command: sleep 600
    environment: {ROLE: db}
    deploy: {update_config: {monitor: 100ms}}
  tool:
    <<: *service
    build: {context: ., dockerfile_inline: "FROM hello:1\\nENV BUILD=%s"}
    profiles: [tools]
    depends_on: [db]
    secrets: [key]
    volumes: [.:/source]
    command: sh -c 'echo $$BUILD; cat /run/secrets/key /source/key'
secrets: {key: {file: key}}
"""
STACK = """
name: site
services:
  api:
    image: site:latest
    command: sh -c 'echo data > /data/file; exec sleep 600'
    stop_signal: SIGKILL
    environment: {RELEASE: "%(release)s"}
    volumes: [data:/data]
    configs: [page]
    deploy: {placement: {constraints: [%(constraint)s]}, update_config: {monitor: 100ms}}
    healthcheck: {disable: true}
volumes: {data: {}}
configs: {page: {content: "page %(release)s"}}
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
        manager.import_hello("1", "2")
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
    return {name for name in names if name.startswith("web-run-")}


def test_a_running_command_is_not_behind_the_names_of_the_service(cluster: Cluster) -> None:
    script = "for name in tasks.web www front; do nslookup -type=a $name.; done; hostname -i"
    done = cluster["m1"].ctl("service", "run", "web", "sh", "-c", script)
    (task,) = cluster["m1"].running("web")
    (virtual,) = cluster["m1"].api("GET", "/services/web")["Endpoint"]["VirtualIPs"][-1:]
    own = task["NetworksAttachments"][-1]["Addresses"][0].partition("/")[0]
    lines = done.stdout.splitlines()
    found = [line.split()[1] for line in lines if line.startswith("Address: ")]
    assert found == [own, virtual["Addr"].partition("/")[0], own]


def test_it_gets_the_settings_and_the_volume_of_the_service(cluster: Cluster) -> None:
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
    assert not jobs(cluster)
    copies = cluster["m1"].api("GET", "/swarmd/volumes")["Volumes"]
    (copy,) = (one for one in copies if one["Name"].startswith("web"))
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


def test_a_stopped_command_has_not_succeeded_and_leaves_nothing(cluster: Cluster) -> None:
    def containers() -> list[str]:
        found = cluster["w1"].api("GET", "/containers/json?all=1")
        return [one["Id"] for one in found if one["Names"][0].startswith("/web-run-")]

    with lingering(cluster) as client:
        cluster["m1"].ctl("service", "rm", *jobs(cluster))
        assert "the command did not finish" in client.communicate(timeout=60)[1]
    assert client.returncode == 125
    wait_until_gone("the containers of one-off commands", containers)


def test_compose_run_starts_dependencies_and_builds(cluster: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    manager, compose = cluster["m1"], ("compose", "-f", str(file))

    def run_tool(version: str, flag: str) -> str:
        file.write_text(PROJECT % version)
        (tmp_path / "key").write_text(version)
        return manager.ctl(*compose, "run", flag, "tool", text="").stdout

    assert run_tool("1", "--rm") == "1\n11"
    manager.ctl("service", "scale", "--detach", "shop_db=0")
    assert run_tool("2", "--no-deps") == "1\n22"
    assert manager.api("GET", "/services/shop_db")["Spec"]["Mode"]["Replicated"]["Replicas"] == 0
    assert run_tool("3", "--build") == "3\n33"
    script = "cat; echo $ROLE; exit 4"
    done = manager.ctl(*compose, "exec", "db", "sh", "-c", script, text="in ", check=False)
    assert (done.returncode, done.stdout) == (4, "in db\n")


def test_compose_run_uses_the_file_on_the_node_of_the_deployed_volume(
    cluster: Cluster, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yaml"
    manager, run = cluster["m1"], ("compose", "-f", str(file), "run", "api", "sh", "-c")
    file.write_text(STACK % {"release": 1, "constraint": "node.role==worker"})
    manager.api("POST", "/images/hello:1/tag?repo=site&tag=latest")
    manager.ctl("stack", "deploy", "-c", str(file), "site")
    before = manager.api("GET", "/services/site_api")

    changed = STACK % {"release": 2, "constraint": ""}
    file.write_text(changed)
    manager.api("POST", "/images/hello:2/tag?repo=site&tag=latest")
    done = manager.ctl(*run, "echo $VERSION $RELEASE; cat /data/file /page", text="")
    assert done.stdout == "2 2\ndata\npage 2"
    assert manager.api("GET", "/services/site_api")["Spec"] == before["Spec"]

    file.write_text(changed.replace("[data:/data]", "[data:/data, .:/source]"))
    done = manager.ctl(*run, "true", text="", check=False)
    assert done.returncode == 125
    assert "volume site_data is on node w1, which the constraints exclude" in done.stderr


MIGRATED = """
name: blog
x-service: &service
  build: {context: ., dockerfile_inline: "FROM hello:1\\nENV BUILD=%s"}
  stop_signal: SIGKILL
  healthcheck: {disable: true}
  volumes: [.:/source]
services:
  migrate:
    <<: *service
    command: sh -c 'echo migrate $$BUILD >>/source/log; test ! -e /source/fail'
  api:
    <<: *service
    command: sh -c 'echo api $$BUILD >>/source/log; exec sleep 600'
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 100ms}}
"""


def test_no_command_and_no_task_runs_a_build_whose_migration_has_failed(
    cluster: Cluster, tmp_path: Path
) -> None:
    file, log = tmp_path / "compose.yaml", tmp_path / "log"
    manager, compose = cluster["m1"], ("compose", "-f", str(file))
    version = ("sh", "-c", "echo $BUILD")
    file.write_text(MIGRATED % 1)
    manager.ctl(*compose, "up", "--detach")
    file.write_text(MIGRATED % 2)
    (tmp_path / "fail").touch()
    assert manager.ctl(*compose, "up", "--detach", "--build", check=False).returncode == 1

    assert manager.ctl("service", "run", "blog_api", "--", *version, text="").stdout == "1\n"
    manager.ctl("service", "scale", "--detach", "blog_api=2")
    wait_for("the second replica", lambda: log.read_text().count("api") == 2)
    refused = manager.ctl(*compose, "run", "api", *version, text="", check=False)
    assert (refused.returncode, refused.stdout) == (125, "")

    (tmp_path / "fail").unlink()
    file.write_text(MIGRATED % 3)
    assert manager.ctl(*compose, "run", "--build", "api", *version, text="").stdout == "3\n"
    assert manager.ctl(*compose, "run", "api", *version, text="").stdout == "3\n"
    expected = ["migrate 1", "api 1", "migrate 2", "api 1", "migrate 2", "migrate 3"]
    assert log.read_text().splitlines() == expected


WRAPPED = """
name: bare
x-service: &service
  build:
    dockerfile_inline: |
      FROM hello:1
      ENTRYPOINT ["false"]
      CMD ["touch", "/out/image"]
  healthcheck: {disable: true}
  deploy: {mode: replicated-job}
  volumes: ["%s:/out"]
services:
  image: {<<: *service, entrypoint: ""}
  file: {<<: *service, entrypoint: [], command: touch /out/file}
"""


def test_an_empty_entrypoint_removes_the_images_and_up_creates_a_bind_source(
    cluster: Cluster, tmp_path: Path
) -> None:
    file, out = tmp_path / "compose.yaml", tmp_path / "missing" / "out"
    manager, compose = cluster["m1"], ("compose", "-f", str(file))
    file.write_text(WRAPPED % out)
    manager.ctl(*compose, "up", "--detach")
    manager.ctl(*compose, "run", "file", "mkdir", "/out/run", text="")
    assert sorted(one.name for one in out.iterdir()) == ["file", "image", "run"]


TAGGED = """
name: wiki
x-service: &service
  image: wiki:latest
  pull_policy: never
  stop_signal: SIGKILL
  healthcheck: {disable: true}
  volumes: [.:/source]
services:
  migrate: {<<: *service, command: sh -c 'echo migrate $$BUILD >>/source/log'}
  api:
    <<: *service
    command: sh -c 'echo api $$BUILD >>/source/log; exec sleep 600'
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
  other: {<<: *service, command: sh -c 'echo other >>/source/log'}
"""


def test_up_of_a_service_rolls_out_a_rebuilt_tag_after_its_migration(
    cluster: Cluster, tmp_path: Path
) -> None:
    file, log = tmp_path / "compose.yaml", tmp_path / "log"
    manager, up = cluster["m1"], ("compose", "-f", str(file), "up", "--detach")
    file.write_text(TAGGED)
    for build in "12":
        (tmp_path / "Dockerfile").write_text(f"FROM hello:1\nENV BUILD={build}\n")
        manager.ctl("build", "-q", "-t", "wiki:latest", str(tmp_path))
        manager.ctl(*up, "api")
    assert "No changes" in manager.ctl(*up, "api").stdout
    manager.ctl("stack", "rollback", "wiki")
    wait_for("the earlier build", lambda: log.read_text().count("api") == 3)
    assert log.read_text().splitlines() == ["migrate 1", "api 1", "migrate 2", "api 2", "api 1"]
