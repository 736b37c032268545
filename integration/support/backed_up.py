"""A shop on a lab cluster that is backed up to an S3 server: PostgreSQL, a locally built image, a secret and a config.

The server runs in the namespace of the lab's switch. Its files outlast the lab, so that another lab can serve them.
"""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from integration.support import postgres
from integration.support.cluster import NETWORK, Cluster, lab
from integration.support.host import Host
from integration.support.stateful import SWARM_SPEC, wait_for
from tests.support.restic_programs import S3Server, serve_s3

OTHER_NETWORK = "10.125.0.0/24"
DATABASE, VOLUME, IMAGE = "shop_db", "shop_data", "shop:1"
PASSWORD = "correct horse battery staple"
WEB_PORT = 8080
PAGES = {"built": "built here", "secret": "s3cret", "config": "colour=blue"}
"""What the web service serves: a file of the image, the secret and the config."""
DOCKERFILE = f"FROM {postgres.IMAGE}\nCOPY built /www/built\n"


@dataclass
class Shop:
    """A lab, and the repository as its hosts reach it."""

    cluster: Cluster
    s3: S3Server
    directory: Path
    """For files that outlast the lab."""
    client: postgres.Client

    @property
    def first(self) -> Host:
        """The first manager."""
        return next(iter(self.cluster.hosts.values()))

    def deploy(self, managers: Sequence[str], worker: str, *, autolock: bool = False) -> None:
        """Forms the swarm, builds the image, runs the database on the worker, and configures backups."""
        first, context = self.first, self.directory / "context"
        spec = {**SWARM_SPEC, "EncryptionConfig": {"AutoLockManagers": autolock}}
        self.cluster.form(managers, (worker,), spec)
        context.mkdir()
        (context / "Dockerfile").write_text(DOCKERFILE)
        for name, text in PAGES.items():
            (context / name).write_text(text)
        (archive := self.directory / "postgres.tar").write_bytes(postgres.image_archive())
        postgres.import_image(first, archive)
        first.ctl("build", "-q", "-t", IMAGE, str(context))
        first.ctl("node", "update", "--label-add", "disk=ssd", worker)
        (stack := context / "stack.json").write_text(_stack_file())
        first.ctl("stack", "deploy", "--detach", "-c", str(stack), "shop")
        first.ctl("secret", "create", "backup-key", "-", text=f"{PASSWORD}\n")
        first.ctl("secret", "create", "s3-keys", "-", text=self.s3.env_file)
        first.ctl(
            "backup", "configure", "--repository", self.s3.location,
            "--password-secret", "backup-key", "--env-secret", "s3-keys", "--keep-last", "2",
        )  # fmt: skip

    def restore_arguments(self, password: str = PASSWORD) -> list[str]:
        """The command that restores the swarm on the first host, from the repository and the password alone."""
        key, environment = self.directory / "key", self.directory / "s3.env"
        key.write_bytes(f"\ufeff{password}\r\n".encode())
        environment.write_text(self.s3.env_file)
        return [
            "backup", "restore", "--swarm", "--repository", self.s3.location, "--password-file", str(key),
            "--env-file", str(environment), "--advertise-addr", self.first.address,
        ]  # fmt: skip

    def join(self, worker: str) -> None:
        token = wait_for("the swarm", lambda: self.first.engine.get("/swarm"))["JoinTokens"]
        self.cluster.join(worker, token["Worker"], self.first)

    def lose(self, name: str) -> None:
        """Cuts the power of a host, and waits until its node is down."""
        self.cluster.power_cut(name)
        engine, path = self.first.engine, f"/nodes/{name}"
        wait_for("the node to be down", lambda: engine.get(path)["Status"]["State"] == "down")

    def server(self) -> postgres.Server:
        """Waits for the first answer of the database, which must have every acknowledged row."""
        return wait_for("the database to answer", self.client.verify)

    def wait_for_inserts(self, count: int = 1) -> None:
        wanted = len(self.client.acknowledged) + count
        wait_for("inserts to succeed", lambda: len(self.client.acknowledged) >= wanted)

    def query(self, sql: str) -> Any:
        def attempt() -> tuple[Any] | None:
            with contextlib.suppress(*postgres.UNAVAILABLE), self.client.connect() as connection:
                return (connection.run(sql),)
            return None

        return wait_for("the database to answer", attempt)[0]

    def pages(self) -> dict[str, str]:
        def page(name: str) -> str:
            url = f"http://{self.first.address}:{WEB_PORT}/{name}"
            return self.first.from_client("curl", "-fs", "-m", "2", url, check=False).stdout

        return {name: wait_for(f"the page {name}", lambda n=name: page(n)) for name in PAGES}


@contextlib.contextmanager
def shop(directory: Path, hosts: Sequence[str], network: str = NETWORK) -> Iterator[Shop]:
    """Running hosts outside any swarm, and the S3 server with whatever it had in ``directory``."""
    with lab(f"swarmd-b{os.getpid()}", hosts, network=network) as cluster:
        switch = cluster.switch
        prefix = ("ip", "netns", "exec", switch.namespace)
        with serve_s3(directory / "s3", switch.address, prefix=prefix) as s3:
            cluster.start()
            yield Shop(cluster, s3, directory, postgres.Client(list(cluster.hosts.values())))


@contextlib.contextmanager
def in_background(host: Host, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Runs swarmctl; both its outputs go to one pipe."""
    release = host.release
    with subprocess.Popen(
        [release.python, "-m", "cli.swarmctl.main", "-H", host.socket, *arguments],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        cwd=release.source, env=release.environment | {"PYTHONUNBUFFERED": "1"},
    ) as command:  # fmt: skip
        try:
            yield command
        finally:
            command.kill()


def read_until(command: subprocess.Popen[str], text: str) -> str:
    """The command's output up to the first line with the text."""
    output = ""
    for line in command.stdout:
        output += line
        if text in line:
            return output
    raise AssertionError(f"the command ended without printing {text!r}:\n{output}")


def _stack_file() -> str:
    deploy = {"labels": {"swarmd.drain": "100ms"}, "restart_policy": {"delay": "100ms"}}
    services = {
        "db": {
            "image": IMAGE,
            "environment": {"NODE": "{{.Node.Hostname}}", "REVISION": "1"},
            "ports": [f"{postgres.PORT}:{postgres.PORT}"],
            "volumes": [f"data:{postgres.DATA}"],
            "deploy": {**deploy, "placement": {"constraints": ["node.labels.disk == ssd"]}},
        },
        "migrate": {
            "image": IMAGE,
            "command": ["busybox", "true"],
            "deploy": {"mode": "replicated-job"},
        },
        "web": {
            "image": IMAGE,
            "command": ["busybox", "httpd", "-f", "-p", str(WEB_PORT), "-h", "/www"],
            "stop_signal": "SIGKILL",
            "ports": [f"{WEB_PORT}:{WEB_PORT}"],
            "secrets": [{"source": "secret", "target": "/www/secret"}],
            "configs": [{"source": "config", "target": "/www/config"}],
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
            "deploy": deploy,
        },
    }
    return json.dumps(
        {
            "services": services,
            "volumes": {"data": {}},
            "secrets": {"secret": {"file": "./secret"}},
            "configs": {"config": {"file": "./config"}},
        }
    )
