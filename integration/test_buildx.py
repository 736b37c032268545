"""``docker build`` with buildx: BuildKit's API in front of our builder."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from integration.conftest import lone_host
from integration.host import Host, wait_for
from integration.links import inside, run
from integration.registries import PORT, Registry, User, running

PLACE = Path(sys.executable).parent.parent / "clients/bin"
"""Where test.sh puts them."""
DOCKER, BUILDX, COMPOSE = (
    shutil.which(name, path=PLACE) for name in ("docker", "docker-buildx", "docker-compose")
)
PLUGIN = f"""#!/bin/sh
# conda-forge's does not know its own version, and compose asks for it
if [ "$1" = docker-cli-plugin-metadata ]; then
    echo '{{"SchemaVersion": "0.1.0", "Vendor": "Docker Inc.", "Version": "v0.34.1"}}'
else
    exec {BUILDX} "$@"
fi
"""
pytestmark = pytest.mark.skipif(
    not (DOCKER and BUILDX), reason="there is no buildx: see ./test.sh integration"
)

Client = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lone_host() as made:
        yield made


@pytest.fixture(scope="module")
def docker(host: Host) -> Client:
    plugins = host.directory / ".docker" / "cli-plugins"
    plugins.mkdir(parents=True)
    plugin = plugins / "docker-buildx"
    plugin.write_text(PLUGIN)
    plugin.chmod(0o755)
    if COMPOSE:
        (plugins / "docker-compose").symlink_to(COMPOSE)

    def client(*arguments: str, **more: object) -> subprocess.CompletedProcess[str]:
        environment = {
            "DOCKER_HOST": host.socket,
            "HOME": str(host.directory),
            "PATH": os.environ["PATH"],
            "BUILDKIT_PROGRESS": "plain",
        }
        return run(DOCKER, *arguments, env=environment, **more)

    return client


@pytest.fixture
def files(tmp_path: Path) -> Path:
    (tmp_path / "page.html").write_text("hello\n")
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes" / "a.txt").write_text("a\n")
    (tmp_path / "secret.txt").write_text("no\n")
    (tmp_path / ".dockerignore").write_text("secret.txt\n")
    (tmp_path / "Dockerfile").write_text(
        'FROM hello:1\nCOPY . /srv/\nRUN /bin/busybox ls /srv > /list\nCMD ["/bin/busybox", "cat", "/list"]\n'
    )
    return tmp_path


def test_builds_and_runs(docker: Client, files: Path) -> None:
    said = docker("build", "-t", "web:1", str(files)).stderr
    assert "[2/3] COPY . /srv/" in said
    assert docker("run", "--rm", "web:1").stdout.split() == ["Dockerfile", "notes", "page.html"]
    again = docker("build", "-t", "web:2", str(files)).stderr
    assert again.count("CACHED") == 2
    before = (files / "page.html").stat()
    (files / "page.html").write_text("other\n")  # of the same size and time
    os.utime(files / "page.html", ns=(before.st_atime_ns, before.st_mtime_ns))
    docker("build", "-t", "web:3", str(files))
    assert (
        docker("run", "--rm", "web:3", "/bin/busybox", "cat", "/srv/page.html").stdout == "other\n"
    )


def test_secrets_and_ssh_agents_of_the_client(docker: Client, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("s3cret")
    (tmp_path / "Dockerfile").write_text(
        "FROM hello:1\n"
        "RUN --mount=type=secret,id=token /bin/busybox md5sum /run/secrets/token\n"
        "RUN --mount=type=ssh /bin/busybox test -S $SSH_AUTH_SOCK && echo agent\n"
    )
    agent = subprocess.Popen(
        ["ssh-agent", "-D", "-a", tmp_path / "agent"], stdout=subprocess.DEVNULL
    )
    try:
        wait_for("the agent", (tmp_path / "agent").exists)
        secret, ssh = f"id=token,src={tmp_path}/token", f"default={tmp_path}/agent"
        said = docker("build", "--secret", secret, "--ssh", ssh, "-t", "s:1", str(tmp_path)).stderr
    finally:
        agent.terminate()
        agent.wait()
    assert hashlib.md5(b"s3cret").hexdigest() in said
    assert re.search(r"^#\d+ [\d.]+ agent$", said, re.MULTILINE)
    assert "s3cret" not in docker("history", "--no-trunc", "s:1").stdout


def test_an_error_has_its_place_in_the_dockerfile(docker: Client, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM hello:1\nRUN /bin/busybox false\n")
    said = docker("build", str(tmp_path), check=False)
    assert said.returncode == 1
    assert ">>> RUN /bin/busybox false" in said.stderr
    assert "did not complete successfully: exit code: 1" in said.stderr
    (tmp_path / "Dockerfile").write_text("FROM hello:1\nRUNN a\n")
    assert ">>> RUNN a" in docker("build", str(tmp_path), check=False).stderr


def test_files_from_standard_input(docker: Client, files: Path) -> None:
    archive = subprocess.run(
        ["tar", "-C", files, "-c", "."], capture_output=True, check=True
    ).stdout
    with tempfile.TemporaryFile() as given:
        given.write(archive)
        given.seek(0)
        image = docker("build", "-q", "-", stdin=given).stdout.strip()
    assert "page.html" in docker("run", "--rm", image).stdout


@pytest.mark.skipif(not COMPOSE, reason="there is no compose: see ./test.sh integration")
def test_compose_builds(docker: Client, files: Path) -> None:
    (files / "compose.yaml").write_text("services:\n  web:\n    build: .\n")
    said = docker("compose", "--project-directory", str(files), "-p", "shop", "up", "--build")
    assert re.search(r"web-1 +\| page.html", said.stdout)
    docker("compose", "-p", "shop", "down", "--rmi", "local")


def test_the_cache_is_shown_and_pruned(docker: Client, files: Path) -> None:
    docker("build", "-t", "web:9", str(files))
    assert "RUN /bin/busybox ls" in docker("buildx", "du", "--verbose").stdout
    docker("builder", "prune", "--all", "--force")
    assert "CACHED" not in docker("build", "-t", "web:9", str(files)).stderr


def test_the_client_logs_in_to_the_registry_of_a_base_image(
    host: Host, docker: Client, tmp_path: Path
) -> None:
    owner = User(name="owner", password="pass-word")
    registry = Registry(tmp_path / "hub", user=owner, enter=inside(host.name), port=PORT)
    with running(registry):
        registry.introduce(host)
        name = registry.name("base:1")
        docker("tag", "hello:1", name)
        docker("login", "-u", owner.name, "-p", owner.password, registry.host)
        docker("push", name)
        docker("rmi", name)
        (tmp_path / "Dockerfile").write_text(f"FROM {name}\nRUN echo pulled\n")
        said = docker("build", "--no-cache", str(tmp_path)).stderr
        docker("logout", registry.host)
        docker("rmi", name)
        refused = docker("build", "--no-cache", str(tmp_path), check=False).stderr
    assert re.search(r"^#\d+ [\d.]+ pulled$", said, re.MULTILINE)
    assert "no basic auth credentials" in refused or "unauthorized" in refused
