"""The README and the tutorials of the manual, followed to the letter: each command of a ``console`` block is run."""

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from cli.lab.lab import command_environment
from integration.support.host import REPOSITORY, Host
from integration.support.links import inside
from integration.support.registries import Registry, running

PAGES = ("README.md", "docs/first-service.md", "docs/builds.md", "docs/ci.md")
HOSTNAME = "host1"
HUB_PORT = 5000
NEWER_CLIENTS = REPOSITORY / ".venv/clients/bin"
PAGE_SECONDS_MAX = 180
NGINX = """
echo '<title>Welcome to nginx!</title>' >/www/index.html
httpd -f -p 80 -h /www &
trap 'exit 0' TERM
wait
"""
"""Serves the title of the page that the real image serves."""
ANY_LINES = "…"
"""A line of the manual that stands for any lines."""
_BLOCK = re.compile(r"^```console\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_VARYING: Mapping[str, str] = {
    r"sha256:[0-9a-f]{64}": "DIGEST",
    r"\b[0-9a-f]{64}\b|\b[0-9a-f]{12}\b|\b[0-9a-z]{25}\b|\b[0-9a-z]{12}\b(?= {2,}\S|@)": "ID",
    r"(?i)((less than|about) )?(\d+|an?) (second|minute|hour)s?( ago)?": "TIME",
    r"(overall progress: .*\n)+": "PROGRESS\n",
    r"[ \t]+": " ",
}
"""What differs from run to run: ids, times, how often progress is shown, and the width of columns."""


@dataclass(frozen=True)
class Step:
    """A command of a page, and what the page says that it prints."""

    command: str
    output: str


def steps(page: Path) -> Iterator[Step]:
    for block in _BLOCK.findall(page.read_text()):
        for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            lines = part.splitlines()
            length = next(n for n, line in enumerate(lines, 1) if not line.endswith("\\"))
            yield Step("\n".join(lines[:length]), "\n".join(lines[length:]))


def follow(host: Host, commands: Sequence[str]) -> Iterator[str]:
    """Types all into one shell on the host, in the project's directory; gives what each command prints."""
    mark = "---- end of a command ----"
    given = {
        **os.environ,
        "DOCKER_CONFIG": str(host.logins),
        "PATH": f"{NEWER_CLIENTS}:{os.environ['PATH']}",
        "REGISTRY": f"127.0.0.1:{HUB_PORT}",
    }
    done = subprocess.run(
        [*inside(host.name), "bash"],
        input="".join(f"{command}\nprintf '%s\\n' '{mark}'\n" for command in commands),
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True,
        timeout=PAGE_SECONDS_MAX, cwd=REPOSITORY,
        env=command_environment(host, given, REPOSITORY / ".venv/bin"),
    )  # fmt: skip
    yield from (text.strip("\n") for text in done.stdout.split(f"{mark}\n")[:-1])


def pattern(output: str) -> str:
    """An expression for all that a command may print where the manual shows this."""
    lines = (
        "(.*\n)*" if line.strip() == ANY_LINES else re.escape(f"{line.rstrip()}\n")
        for line in plain(output).splitlines()
    )
    return "".join(lines)


def plain(output: str) -> str:
    for varying, name in _VARYING.items():
        output = re.sub(varying, name, output)
    return "".join(f"{line.rstrip()}\n" for line in output.splitlines())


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
    commands = [[step.command for step in steps(REPOSITORY / page)] for page in PAGES]
    with ThreadPoolExecutor() as readers:
        outputs = readers.map(lambda page: list(follow(host, page)), commands)
        return dict(zip(PAGES, outputs, strict=True))


@pytest.mark.parametrize("page", PAGES)
def test_a_page_does_what_it_says(page: str, printed: Mapping[str, Sequence[str]]) -> None:
    wanted = list(steps(REPOSITORY / page))
    assert wanted, f"{page} has no console block"
    for step, output in zip(wanted, printed[page], strict=True):
        assert re.fullmatch(pattern(step.output), plain(output)), (
            f"$ {step.command}\n{output}\n---- but {page} says:\n{step.output}"
        )
