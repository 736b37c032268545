"""The README and the tutorials of the manual, followed to the letter: each command of a ``console`` block is run."""

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from integration.support.host import REPOSITORY, Host
from integration.support.links import inside
from integration.support.manual import check_page, follow
from integration.support.registries import Registry, running

PAGES = ("README.md", "docs/guides/first-service.md", "docs/guides/builds.md", "docs/guides/ci.md")
HOSTNAME = "host1"
HUB_PORT = 5000
NGINX = """
echo '<title>Welcome to nginx!</title>' >/www/index.html
httpd -f -p 80 -h /www &
trap 'exit 0' TERM
wait
"""
"""Serves the title of the page that the real image serves."""


def push_stand_in(host: Host, image: str, script: str) -> None:
    """Pushes an image of busybox that runs a script, and leaves none on the host."""
    files = subprocess.run(
        [REPOSITORY / "examples/hello/build.sh"], stdout=subprocess.PIPE, check=True
    ).stdout
    archive = host.directory / "stand-in.tar"
    archive.write_bytes(files)
    host.ctl(
        "image",
        "import",
        "--change",
        f"CMD {json.dumps(['sh', '-c', script])}",
        str(archive),
        image,
    )
    host.ctl("push", image)
    host.ctl("rmi", image)


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    """A one-node swarm; Docker Hub is a registry on its loopback, with stand-ins for nginx and busybox."""
    name = f"swarmd-manual{os.getpid()}"
    made = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-")), hostname=HOSTNAME)
    try:
        made.make()
        made.start()
        made.init()
        hub = Registry(made.directory / "hub", enter=inside(made.name), port=HUB_PORT)
        with running(hub):
            push_stand_in(made, hub.name("library/nginx:latest"), NGINX)
            push_stand_in(made, hub.name("library/busybox:latest"), "sh")
            yield made
    except BaseException:
        made.erase()
        raise
    made.remove()


@pytest.fixture(scope="module")
def printed(host: Host) -> Mapping[str, Sequence[str]]:
    """What the commands of each page print. The pages are followed at the same time: most of it is waiting."""
    with ThreadPoolExecutor() as readers:
        outputs = readers.map(
            lambda page: follow(host, page, {"REGISTRY": f"127.0.0.1:{HUB_PORT}"}), PAGES
        )
        return dict(zip(PAGES, outputs, strict=True))


@pytest.mark.parametrize("page", PAGES)
def test_a_page_does_what_it_says(page: str, printed: Mapping[str, Sequence[str]]) -> None:
    check_page(page, printed[page])
