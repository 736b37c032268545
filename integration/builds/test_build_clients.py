"""Docker's clients and swarmctl build from the same files: each gets the same image."""

import io
import json
import os
import re
import subprocess
import sys
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

import docker
import pytest

from integration.clients.test_newer_clients import CLIENTS, COMPOSE, client_of
from integration.conftest import lone_host
from integration.support.build_world import BUSYBOX, box_archive
from integration.support.host import Host, wait_for
from integration.support.links import run

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(not BUSYBOX.exists(), reason="needs busybox-static"),
]
DOCKERFILE = """FROM box:1 AS made
ARG who=nobody
RUN echo "for $who" > /made
FROM box:1
COPY --from=made /made /made
COPY . /files
LABEL a=b
CMD ["cat", "/made"]
"""


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lone_host() as made:
        archive = made.directory / "box.tar"
        archive.write_bytes(box_archive())
        made.ctl("load", "--input", str(archive))
        yield made


@pytest.fixture
def files(tmp_path: Path) -> Path:
    """A context with files that are left out."""
    (tmp_path / "src").mkdir()
    (tmp_path / "src/main.c").write_text("int main;")
    (tmp_path / "src/main.o").write_text("object")
    (tmp_path / "secret.key").write_text("private")
    (tmp_path / ".dockerignore").write_text(
        "**/*.o\n*.key\nDockerfile\n.dockerignore\ncompose.yaml\n"
    )
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    return tmp_path


def image(host: Host, name: str) -> dict[str, object]:
    found: dict[str, object] = host.api("GET", f"/images/{name}/json")
    return found


def built_by_docker(client: str) -> Callable[[Host, Path, str], None]:
    def build(host: Host, files: Path, name: str) -> None:
        said = client_of(CLIENTS[client], host)(
            "build", "--build-arg", "who=all", "-t", name, str(files)
        )
        assert f"Successfully tagged {name}" in said.stdout

    return build


def built_by_sdk(host: Host, files: Path, name: str) -> None:
    sdk = docker.DockerClient(base_url=host.socket)
    try:
        made, lines = sdk.images.build(path=str(files), tag=name, buildargs={"who": "all"}, rm=True)
        assert made.tags
        assert any("Step 1/" in line.get("stream", "") for line in lines)  # type: ignore[union-attr]
    finally:
        sdk.close()


def built_by_compose(host: Host, files: Path, name: str) -> None:
    project = {"build": {"context": ".", "args": {"who": "all"}}, "image": name}
    (files / "compose.yaml").write_text(json.dumps({"services": {"web": project}}))
    client_of(COMPOSE, host)("--project-directory", str(files), "build")


def built_by_swarmctl(host: Host, files: Path, name: str) -> None:
    host.ctl("build", "--build-arg", "who=all", "-t", name, str(files))


BUILDERS: dict[str, Callable[[Host, Path, str], None]] = {
    "Debian's docker": built_by_docker("Debian's"),
    "docker 29": built_by_docker("29"),
    "docker-py": built_by_sdk,
    "compose 5": built_by_compose,
    "swarmctl": built_by_swarmctl,
}


@pytest.mark.parametrize("client", BUILDERS)
def test_each_client_makes_the_same_image(host: Host, files: Path, client: str) -> None:
    host.ctl("build", "-q", "--build-arg", "who=all", "-t", "expected:1", str(files))

    BUILDERS[client](host, files, "built:1")

    assert image(host, "built:1")["RootFS"] == image(host, "expected:1")["RootFS"]
    shown = host.ctl("run", "--rm", "built:1", "find", "/files", "-type", "f").stdout
    assert shown.split() == ["/files/src/main.c"]
    assert host.ctl("run", "--rm", "built:1").stdout == "for all\n"


@pytest.mark.parametrize("client", ["Debian's", "29"])
def test_what_docker_says_of_a_command_that_fails(host: Host, tmp_path: Path, client: str) -> None:
    (tmp_path / "Dockerfile").write_text("FROM box:1\nRUN echo why; exit 3\n")

    failed = client_of(CLIENTS[client], host)("build", str(tmp_path), check=False)

    assert failed.returncode == 3
    assert "why\n" in failed.stdout
    assert "The command '/bin/sh -c echo why; exit 3' returned a non-zero code: 3" in failed.stderr


def test_quiet_builds_and_files_with_ids(host: Host, files: Path) -> None:
    client = client_of(CLIENTS["Debian's"], host)
    by_docker = client("build", "-q", "--iidfile", str(files / "id.key"), str(files)).stdout.strip()
    assert (
        by_docker == (files / "id.key").read_text().strip()
    )  # a client that is quiet adds a newline

    by_swarmctl = host.ctl(
        "build", "-q", "--iidfile", str(files / "id.key"), str(files)
    ).stdout.strip()
    assert by_swarmctl == (files / "id.key").read_text() == by_docker


def test_swarmctl_shows_where_a_dockerfile_is_wrong(host: Host, tmp_path: Path) -> None:
    dockerfile = tmp_path / "Dockerfile"
    dockerfile.write_text("FROM box:1\nRUN echo why; false\n")
    failed = host.ctl("build", str(tmp_path), check=False)
    assert failed.returncode == 1
    assert "2 | >>> RUN echo why; false" in failed.stderr
    assert "why\n" in failed.stderr

    dockerfile.write_text("FROM box:1\nRUNN true\n")
    failed = host.ctl("build", str(tmp_path), check=False)
    assert "2 | >>> RUNN true" in failed.stderr
    assert "unknown instruction: RUNN" in failed.stderr


def test_swarmctl_reads_standard_input(host: Host, files: Path) -> None:
    def built(data: bytes, *words: str) -> str:
        done = subprocess.run(
            [ sys.executable, "-m", "cli.swarmctl.main", "-H", host.socket, "build", "-q", *words],
            input=data, capture_output=True, check=True,
        )  # fmt: skip
        return done.stdout.decode().strip()

    assert built(b"FROM box:1\nRUN true\n", "-").startswith("sha256:")
    assert built(b"FROM box:1\nCOPY src /s\n", "-f", "-", str(files)).startswith("sha256:")
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        archive.add(files, ".")
    assert built(packed.getvalue(), "-").startswith("sha256:")


def test_secrets_are_in_no_image_and_no_cache(host: Host, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("s3cr3t-w0rd")
    (tmp_path / "files").mkdir()
    (tmp_path / "files/Dockerfile").write_text(
        "FROM box:1\nRUN --mount=type=secret,id=token "
        "case $(cat /run/secrets/token) in s?cr?t-w?rd);; *) exit 1;; esac\n"
    )
    host.ctl(
        "build",
        "--secret",
        f"id=token,src={tmp_path / 'token'}",
        "-t",
        "kept:1",
        str(tmp_path / "files"),
    )

    assert "s3cr3t" not in json.dumps(host.api("GET", "/images/kept:1/history"))
    kept = run("grep", "-rlaF", "s3cr3t-w0rd", str(host.data_root), check=False)
    assert kept.stdout == ""


def test_options_reach_the_commands(host: Host, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(
        "FROM box:1 AS one\n"
        "RUN grep db /etc/hosts; grep 'Max open files' /proc/self/limits; grep /dev/shm /proc/mounts\n"
        "RUN ls /sys/class/net\n"
        "RUN dd if=/dev/zero of=/dev/null bs=200M count=1\n"
        "FROM box:1\nRUN false\n"
    )
    options = (
        "--add-host=db:10.1.2.3", "--ulimit=nofile=77:88", "--shm-size=5m", "--network=none",
        "--memory=32m", "--memory-swap=32m", "--target=one", "--progress=plain",
    )  # fmt: skip

    said = host.ctl("build", *options, str(tmp_path), check=False).stderr

    assert re.search(r"10\.1\.2\.3\s+db", said), said
    assert re.search(r"Max open files\s+77\s+88", said), said
    assert "size=5120k" in said, said
    assert re.search(r"#3 \S+ lo\n#3 DONE", said), said
    assert "out of memory" in said, said


def test_named_contexts(host: Host, tmp_path: Path) -> None:
    for name in ("main", "lib"):
        (tmp_path / name).mkdir()
    (tmp_path / "lib/code").write_text("shared")
    (tmp_path / "main/Dockerfile").write_text("FROM base\nCOPY --from=lib code /code\n")
    contexts = (
        "--build-context",
        f"lib={tmp_path}/lib",
        "--build-context",
        "base=docker-image://box:1",
    )

    host.ctl("build", *contexts, "-t", "named:1", str(tmp_path / "main"))

    assert host.ctl("run", "--rm", "named:1", "cat", "/code").stdout == "shared"


def test_a_client_that_goes_away_ends_its_build(host: Host, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text("FROM box:1\nRUN echo begun; sleep 1234\n")
    client = subprocess.Popen(
        [sys.executable, "-m", "cli.swarmctl.main", "-H", host.socket, "build", str(tmp_path)],
        stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    assert client.stderr is not None
    assert any("begun" in line for line in client.stderr)
    client.terminate()
    client.wait()
    client.stderr.close()

    def sleeps() -> bool:
        return run("pgrep", "-f", "^sleep 1234$", check=False).returncode == 0

    wait_for("the command to end", lambda: not sleeps())


def test_the_cache_is_shown_and_pruned(host: Host, files: Path) -> None:
    host.ctl("build", "-q", str(files))
    caches = host.api("GET", "/system/df")["BuildCache"]
    assert any("RUN echo" in cache["Description"] for cache in caches)

    assert "Total reclaimed space" in host.ctl("builder", "prune", "--all", "--force").stdout
    assert "Total" in client_of(CLIENTS["Debian's"], host)("builder", "prune", "-f").stdout
