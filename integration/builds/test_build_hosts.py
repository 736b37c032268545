"""Built images on a host with a swarmd: the networks of their commands, and what docker and a registry make of them."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.conftest import lone_host
from integration.support.build_world import BUSYBOX, box_archive
from integration.support.host import Host
from integration.support.links import inside
from integration.support.registries import PORT, Registry, running

pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
    pytest.mark.skipif(not BUSYBOX.exists(), reason="needs busybox-static"),
]
LOOK = "RUN cat /proc/net/dev | grep -c eth; cat /etc/hosts | grep -c extra; true"


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lone_host() as made:
        archive = made.directory / "box.tar"
        archive.write_bytes(box_archive())
        made.ctl("load", "--input", str(archive))
        made.ctl("network", "create", "own")
        yield made


def build(host: Host, place: Path, line: str, *flags: str, check: bool = True) -> list[str]:
    (place / "Dockerfile").write_text(f"FROM box:1\n{line}\n")
    done = host.ctl("build", "--no-cache", "--progress", "plain", *flags, str(place), check=check)
    return (done.stdout + done.stderr).splitlines()


NETWORKS = {
    "the default bridge": (LOOK, (), "1"),
    "a network of the node by its name": (LOOK, ("--network", "own"), "1"),
    "none by the instruction": (LOOK.replace("RUN", "RUN --network=none"), (), "0"),
    "none by the build": (LOOK, ("--network", "none"), "0"),
}


@pytest.mark.parametrize("case", NETWORKS)
def test_commands_have(host: Host, tmp_path: Path, case: str) -> None:
    line, flags, count = NETWORKS[case]
    said = build(host, tmp_path, line, *flags, "--add-host", "extra:127.0.0.1")
    ends = [text.rsplit(" ", 1)[-1] for text in said]
    assert count in ends, said
    assert host.api("GET", "/containers/json?all=1") == []


def test_the_network_of_the_host_is_for_the_client_to_give(host: Host, tmp_path: Path) -> None:
    line = "RUN --network=host ls /sys/class/net"
    assert "network.host is not allowed" in "\n".join(build(host, tmp_path, line, check=False))
    assert "swarmd0" in "\n".join(build(host, tmp_path, line, "--network", "host"))


def test_a_built_image_is_shown_saved_pushed_and_pulled(host: Host, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("content")
    text = "COPY file /file\nRUN rm -r /data && mkdir /data && echo new > /data/new\nCMD cat /file"
    name = f"127.0.0.1:{PORT}/built:1"
    build(host, tmp_path, text, "-t", name)
    shown = host.docker("history", "--no-trunc", "--format", "{{.Size}}\t{{.CreatedBy}}", name)
    assert shown.stdout.splitlines()[:3] == [
        '0B\tCMD ["/bin/sh" "-c" "cat /file"]',
        "4B\tRUN /bin/sh -c rm -r /data && mkdir /data && echo new > /data/new # buildkit",
        "7B\tCOPY file /file # buildkit",
    ]
    image_id = host.docker("images", "-q", "--no-trunc", name).stdout
    with running(Registry(tmp_path / "hub", enter=inside(host.name), port=PORT)):
        host.docker("push", name)
        host.docker("rmi", "-f", name)
        said = host.docker("build", "-", text=f"FROM {name}\nRUN cat /file\n").stdout
        assert "\ncontent" in said  # its base was pulled
        assert host.docker("images", "-q", "--no-trunc", name).stdout == image_id
        host.docker("save", "-o", str(tmp_path / "saved.tar"), name)
        for bring in (("pull", name), ("load", "-i", str(tmp_path / "saved.tar"))):
            host.docker("rmi", "-f", name)
            host.ctl("builder", "prune", "--all", "--force")
            host.docker(*bring)
            assert host.docker("images", "-q", "--no-trunc", name).stdout == image_id
            assert host.docker("run", "--rm", name).stdout == "content"
            assert host.docker("run", "--rm", name, "ls", "/data").stdout == "new\n"
