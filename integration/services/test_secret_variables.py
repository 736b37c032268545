"""Every process of a task gets the secrets in its variables, and no file or API response has their values."""

import shutil
import signal
from pathlib import Path

import pytest

from integration.services.test_secrets import content, places_with
from integration.support.host import Host, wait_for
from worker.containers.secret_env import is_in_memory

MARK = "tr0ub4dor"
FIRST, SECOND = f"{MARK}/1 {{{{.Task.ID}}}}", f"{MARK}/2"
IS_SET = '[ "$$PASSWORD" = "$$(cat /run/secrets/db)" ]'
STACK = f"""
services:
  migrate:
    image: hello:1
    command: [sh, -c, '{IS_SET}']
    env_file: app.env
  web:
    image: hello:1
    command: [sleep, "100000"]
    stop_signal: KILL
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    environment:
      PASSWORD: '{{{{secret "db"}}}}'
      URL: postgres://app:{{{{secret "db" | urlquery}}}}@db
    healthcheck: {{test: '{IS_SET}', interval: 1s}}
    logging: {{driver: json-file, options: {{env: PASSWORD}}}}
    deploy: {{labels: {{swarmd.backup.dump: '{IS_SET} && echo rows | tee /dumped'}}}}
secrets:
  db: {{file: db.txt}}
"""
PLACEHOLDER = 'PASSWORD={{secret "db"}}'


def deploy(host: Host, directory: Path, password: str) -> None:
    (directory / "compose.yaml").write_text(STACK)
    (directory / "app.env").write_text(f"{PLACEHOLDER}\n")
    (directory / "db.txt").write_text(f"{password}\n")
    host.ctl("stack", "deploy", "-c", str(directory / "compose.yaml"), "shop")


def running(host: Host) -> dict:
    (task,) = wait_for("a task", lambda: host.running("shop_web"))
    return task["Status"]["ContainerStatus"]


def variables(host: Host) -> list[str]:
    return content(Path(f"/proc/{running(host)['PID']}/environ")).decode().split("\0")


def printed(host: Host, container: str) -> str:
    return host.ctl("exec", container, "sh", "-c", 'printf %s "$PASSWORD"').stdout


def shown(host: Host, container: str) -> str:
    """The responses that describe the task, after it has written a line to its log."""
    host.ctl("exec", container, "sh", "-c", "echo started >/proc/1/fd/1")
    host.api("POST", f"/commit?container={container}&repo=committed&pause=0")
    paths = (
        "/services",
        "/tasks",
        "/secrets",
        "/containers/json?all=1",
        f"/containers/{container}/json",
        "/images/committed/json",
    )
    found = "".join(str(host.api("GET", path)) for path in paths)
    found += host.ctl("events", "--since", "1", "--until", "0s").stdout
    return found + host.ctl("logs", "--details", container).stdout


def test_from_the_compose_file_to_every_process(host: Host, tmp_path_factory) -> None:
    project = tmp_path_factory.mktemp("project")
    deploy(host, project, FIRST)  # waits for the migration and the healthcheck
    container = running(host)["ContainerID"]
    url = f"URL=postgres://app:{MARK}%2F1%20%7B%7B.Task.ID%7D%7D@db"
    assert {f"PASSWORD={FIRST}", url} <= set(variables(host))
    script = 'printf %s "$PASSWORD$MORE" | wc -c'  # the output of a one-off command is logged
    once = host.ctl("service", "run", "-e", 'MORE={{secret "db"}}', "shop_web", "sh", "-c", script)
    assert int(once.stdout) == 2 * len(FIRST)
    own = host.ctl("run", "--rm", "-e", PLACEHOLDER, "hello:1", "env")
    assert PLACEHOLDER in own.stdout.splitlines()
    refused = host.ctl("service", "create", "-d", "-e", PLACEHOLDER, "hello:1", check=False)
    assert "add it with --secret db" in refused.stderr

    host.stop(signal.SIGKILL)
    host.start()
    assert printed(host, container) == FIRST
    host.ctl("exec", "-d", container, "sh", "-c", 'sh -c "sleep 100000; true" "$PASSWORD"')
    wait_for("a masked argument", lambda: "true <secret>" in host.ctl("top", container).stdout)
    assert MARK not in host.ctl("top", container).stdout
    host.ctl("secret", "create", "key", "-", text="backup-password")
    repository = str(project / "repository")
    host.ctl("backup", "configure", "--repository", repository, "--password-secret", "key")
    host.ctl("backup", "now")  # fails if the dump does
    assert host.ctl("exec", container, "cat", "/dumped").stdout == "rows\n"
    failing = 'echo "bad $PASSWORD" >&2; exit 1'
    host.ctl("service", "update", "-d", "--backup-dump", failing, "shop_web")
    assert "status 1: bad <secret>" in host.ctl("backup", "now", check=False).stderr
    responses = shown(host, container)
    assert PLACEHOLDER in responses
    assert MARK not in responses
    assert places_with(host, MARK) == []

    deploy(host, project, SECOND)
    assert f"PASSWORD={SECOND}" in variables(host)
    host.power_cut()
    assert places_with(host, MARK) == []
    host.start()
    wait_for("the value after a reboot", lambda: f"PASSWORD={SECOND}" in variables(host))

    host.ctl("secret", "create", "db", "-", text=FIRST)
    host.ctl(
        "service", "create", "-d", "--name", "job", "--secret", "db", "-e", PLACEHOLDER,
        "--mode", "replicated-job", "--restart-condition", "none", "hello:1", "sh", "-c", failing,
    )  # fmt: skip
    wait_for("a masked error", lambda: "(1): bad <secret>" in str(host.tasks("job")))
    assert MARK not in host.ctl("status", check=False).stdout


@pytest.mark.skipif(not shutil.which("crun"), reason="needs crun")
@pytest.mark.exhaustive
def test_an_oci_runtime_stores_no_value_on_a_disk(host: Host) -> None:
    host.ctl("secret", "create", "db", "-", text=FIRST)
    host.ctl(
        "service", "create", "-d", "--name", "shop_web", "--secret", "db", "-e", PLACEHOLDER,
        "--container-label", "swarmd.run.runtime=crun", "--restart-condition", "none",
        "--no-healthcheck", "--stop-signal", "KILL", "hello:1", "sleep", "100000",
    )  # fmt: skip
    if is_in_memory(host.exec_root):
        assert printed(host, running(host)["ContainerID"]) == FIRST
        assert all(Path(one).is_relative_to(host.exec_root) for one in places_with(host, MARK))
    else:
        wait_for("the refusal", lambda: "which is not a tmpfs" in str(host.tasks("shop_web")))
        assert places_with(host, MARK) == []
