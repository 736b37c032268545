"""Runs the recipe of docs/guides/from-docker.md. A second swarm, driven by the docker CLI, stands in for Docker's."""

import json
import os
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.lab.lab import command_environment
from integration.support.cluster import Cluster, lab
from integration.support.host import REPOSITORY, TODAY, Host, hello_archive, wait_for
from integration.support.links import inside, run
from integration.support.registries import Registry, User, running

PAGE = REPOSITORY / "docs/guides/from-docker.md"
PASSWORD = bytes(range(256)) + b"\n"
SITE = b'greeting = "hello"\n\n'
DATABASE = """
trap 'sleep 1; echo last >>/data/rows; exit' TERM
[ -e /data/rows ] || { echo first >/data/rows; chown 70:71 /data/rows; chmod 640 /data/rows; }
httpd -p 80 -h /data
sleep 3600 & wait
"""
"""Writes a row while it shuts down, which a copy that starts too early would miss."""


def stack_file(web_image: str) -> str:
    fast = {"update_config": {"monitor": "100ms"}, "labels": {"swarmd.drain": "100ms"}}
    services = {
        "db": {
            "image": "shop-db:1",
            "command": ["sh", "-c", DATABASE],
            "volumes": ["data:/data"],
            "deploy": {**fast, "placement": {"constraints": ["node.labels.db==true"]}},
        },
        "web": {
            "image": web_image,
            "command": ["httpd", "-f", "-p", "80", "-h", "/www"],
            "stop_signal": "SIGKILL",
            "ports": ["8080:80"],
            "networks": ["default", "proxy"],
            "secrets": [
                {"source": "db_password", "target": "/www/password"},
                {"source": "token", "target": "/www/token"},
            ],
            "configs": [{"source": "site", "target": "/www/site"}],
            "deploy": fast,
        },
    }
    external = {"external": True}
    return json.dumps(
        {
            "version": "3.8",
            "services": services,
            "volumes": {"data": {}},
            "networks": {"proxy": external},
            "secrets": {"db_password": external, "token": {"file": "./token"}},
            "configs": {"site": external},
        }
    )


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Two swarms of a manager and a worker."""
    with lab(f"swarmd-fd{os.getpid()}", ("old1", "old2", "new1", "new2")) as made:
        made.start()
        made.form(("old1",), ("old2",))
        made.form(("new1",), ("new2",))
        yield made


@pytest.fixture
def registry(cluster: Cluster, tmp_path: Path) -> Iterator[Registry]:
    """A private registry that all hosts trust."""
    switch = cluster.switch
    made = Registry(
        tmp_path / "registry", switch.address, enter=inside(switch.namespace), user=User()
    )
    with running(made):
        for host in cluster.hosts.values():
            made.introduce(host)
        yield made


def login(registry: Registry) -> tuple[str, ...]:
    assert registry.user is not None
    return ("login", "-u", registry.user.name, "-p", registry.user.password, registry.host)


def deploy_old_stack(cluster: Cluster, registry: Registry, directory: Path) -> None:
    """The stack that the page describes, with a local image and a private one."""
    manager, worker, web_image = cluster["old1"], cluster["old2"], registry.name("shop-web:1")
    files = {"root.tar": hello_archive(), "password": PASSWORD, "site": SITE, "token": b"t0ken"}
    for name, data in files.items():
        (directory / name).write_bytes(data)
    (directory / "compose.yaml").write_text(stack_file(web_image))
    images = {manager: ("busybox", web_image), worker: ("busybox", "shop-db:1")}
    for host, names in images.items():
        for name in names:
            host.docker("import", "-c", f"LABEL name={name}", str(directory / "root.tar"), name)
    manager.ctl(*login(registry))
    manager.docker("push", web_image)
    manager.docker("node", "update", "--label-add", "db=true", "old2")
    manager.docker("network", "create", "--driver", "overlay", "proxy")
    manager.docker("secret", "create", "db_password", str(directory / "password"))
    manager.docker("config", "create", "site", str(directory / "site"))
    manager.docker("stack", "deploy", "-c", str(directory / "compose.yaml"), "shop")
    wait_for("the first row", (worker.data_root / "volumes/shop_data/_data/rows").exists)
    wait_for("the old stack", lambda: manager.running("shop_db") and manager.running("shop_web"))


def recipe(replacements: dict[str, str]) -> str:
    """The commands of the page, with the addresses of this lab."""
    section = PAGE.read_text().partition("## Move a stack\n")[2].partition("\n## ")[0]
    script = "".join(re.findall(r"^```sh\n(.*?)^```$", section, re.DOTALL | re.MULTILINE))
    for example, actual in replacements.items():
        assert example in script
        script = script.replace(example, actual)
    assert "ssh://" not in script
    assert "example.com" not in script
    return script


def execute(manager: Host, service: str, *command: str) -> str:
    (task,) = manager.running(service)
    container = task["Status"]["ContainerStatus"]["ContainerID"]
    return manager.ctl("exec", "--node", task["NodeID"], container, *command).stdout


def test_the_recipe_moves_a_stack_with_its_data(
    cluster: Cluster, registry: Registry, tmp_path: Path
) -> None:
    deploy_old_stack(cluster, registry, tmp_path)
    old, new = cluster["old1"], cluster["new1"]
    replacements = {f"ssh://root@{name}": cluster[name].socket for name in ("old1", "old2", "new1")}
    replacements["login registry.example.com"] = shlex.join(login(registry))
    given = TODAY.environment | {"DOCKER_CONFIG": str(new.logins)}
    environment = command_environment(new, given, Path(sys.executable).parent)

    run("bash", "-euxo", "pipefail", "-c", recipe(replacements), cwd=tmp_path, env=environment)

    new.wait_networks()
    assert execute(new, "shop_web", "wget", "-qO-", "http://db/rows") == "first\nlast\n"
    assert execute(new, "shop_db", "stat", "-c", "%u:%g %a", "/data/rows") == "70:71 640\n"
    for name in ("password", "site", "token"):
        served = tmp_path / f"{name}.served"
        new.from_client("curl", "-fsS", "-o", str(served), f"http://{new.address}:8080/{name}")
        assert served.read_bytes() == (tmp_path / name).read_bytes()
    left = {service["Spec"]["Name"] for service in old.engine.get("/services")}
    assert left == {"shop_db", "shop_web"}
