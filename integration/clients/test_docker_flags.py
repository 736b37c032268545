"""The real docker CLI beside swarmctl: on an API that only records, the same words must send the same."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.unix_api import Answer, UnixApi, unix_api

pytestmark = pytest.mark.skipif(
    shutil.which("docker") is None, reason="the docker CLI is not installed here"
)
VERSION = "1.50"
PROGRAMS = {"docker": ("docker",), "swarmctl": (sys.executable, "-m", "cli.swarmctl.main")}
COMMANDS = {
    "container": ("create {} hello:1", "/containers/create"),
    "service": ("service create -d --no-resolve-image {} hello:1", "/services/create"),
    "exec": ("exec -d {} web true", "/containers/web/exec"),
}
"""How each is called, and where what it sends goes."""
BOTH = ("container", "service")
ALL = (*BOTH, "exec")

FILES = {
    "env": b"\xef\xbb\xbfA=1\r\n  B= two  \n#C=3\n\nD='x' #y\nE=a\x0cb\xc2\x85c\xe2\x80\xa8d\re\nHERE\nNOWHERE\nG=\n",
    "export": b"export G=4\n",
    "blank": b"G =4\n",
    "nameless": b"=4\n",
    "latin": b"A=\xe9\n",
    "utf-16": "\ufeffA=1\n".encode("utf-16-le"),
}

SAME: dict[str, tuple[str, ...]] = {
    "--env-file env": ALL,
    "--label-file env": ("container",),
    "-e HERE -e NOWHERE -e 'X= a=b '": ALL,
    "-l a.b=c -l d": BOTH,
    """--mount 'type=bind,"src=/x,y",dst=/d'""": BOTH,
    """--mount 'type=volume,dst=/d,volume-opt=type=nfs,"volume-opt=o=addr=10.0.0.1,rw"'""": BOTH,
    "--mount TYPE=Bind,SRC=./a,dst=/D,readonly": BOTH,
    "--mount type=bind,src=/a,dst=/b,ro,bind-recursive=writable": BOTH,
    "--mount type=tmpfs,dst=/t,tmpfs-size=64m,tmpfs-mode=0700": BOTH,
    "-v ./a:/a -v ..:/b:ro -v .c:/c": ("container",),
    """--secret a --secret 'Source=a,"target=b,c",uid=5,mode=0400'""": ("service",),
    "--config source=a,target=/a,gid=6": ("service",),
    "-p 8091:80/TCP": BOTH,
    "-p 8091:80/udp -p 81": BOTH,
    "-p published=8091,target=80,protocol=UDP,mode=Host": BOTH,
    """-p 'Published=0,"TARGET=80"'""": ("service",),
    "-p 127.0.0.1::80 -p 8000-8009:81 -p 9000-9001:90-91": ("container",),
    """--network 'NAME=app, alias=a,"driver-opt=o=a,b"'""": ("container",),
    """--gpus '"device=0,1",driver=nvidia'""": ("container",),
    "--memory 64MB --cpus 1/2 --pids-limit 0x10 --cpu-shares 020": ("container",),
    "--memory .5g --cpus .5 --stop-timeout -1": ("container",),
    "--limit-memory '64 m' --limit-cpu 0.5 --replicas 0x10": ("service",),
    "--stop-grace-period 1m30s --health-interval +5s --health-retries 3": ("service",),
    "--endpoint-mode Dnsrr": ("service",),
    "--host a=10.0.0.1 --host 'b:[fd00::1]'": ("service",),
    "--add-host a=10.0.0.1 --add-host 'b:[fd00::1]'": ("container",),
    "--ulimit nofile=1:2 --ulimit core=-1": BOTH,
    "--cap-add net_admin --cap-drop ALL": BOTH,
    "--generic-resource GPU=2": ("service",),
    "--restart on-failure:3": ("container",),
}

REFUSED: dict[str, tuple[str, ...]] = {
    **{f"--env-file {name}": ALL for name in FILES if name != "env"},
    "--env-file none": ALL,
    "--label-file export": ("container",),
    "-e =1": ALL,
    "-l 'a b=c'": BOTH,
    """--mount 'type=bind,src="/x,y",dst=/d'""": BOTH,
    "--mount type=volume,dst": BOTH,
    "--mount type=bind,src=/a,dst=/b,volume-nocopy": BOTH,
    "--mount dst=/a,readonly=yes": BOTH,
    "--secret a,target=b": ("service",),
    "-p ' 80:80'": BOTH,
    "-p \uff18:80": BOTH,
    "-p published=80,target=80,mode=x": ("service",),
    "--memory ' 64m'": ("container",),
    "--memory \uff16m": ("container",),
    "--cpus ' 1'": ("container",),
    "--pids-limit \uff15": ("container",),
    "--ulimit 'nofile= 1'": BOTH,
    "--replicas ' 3'": ("service",),
    "--replicas \uff13": ("service",),
    "--limit-cpu ' 1'": ("service",),
    "--update-max-failure-ratio ' 0.5'": ("service",),
    "--network name=app,alias": BOTH,
}


def say(api: UnixApi, request: str, body: Any, **headers: str) -> None:
    """Answers a request, and tells docker's client not to use its connection again."""
    api.answer(request, Answer(body=body, headers={"Connection": "close", **headers}))


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UnixApi]:
    """An API that says yes to everything these commands ask."""
    with unix_api(tmp_path_factory.mktemp("api")) as made:
        say(made, "HEAD /_ping", None, **{"API-Version": VERSION, "OSType": "linux"})
        named = [{"ID": "id-a", "Spec": {"Name": "a"}}]
        for prefix in ("", f"/v{VERSION}"):
            for path in ("/containers/create", "/services/create", "/containers/web/exec"):
                say(made, f"POST {prefix}{path}", {"Id": "x", "ID": "x"})
            say(made, f"POST {prefix}/exec/x/start", None)
            say(made, f"GET {prefix}/containers/web/json", {"Id": "web"})
            say(made, f"GET {prefix}/secrets", named)
            say(made, f"GET {prefix}/configs", named)
        yield made


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Where the commands run, with the files that they name."""
    for name, content in FILES.items():
        (tmp_path / name).write_bytes(content)
    return tmp_path


def sent(api: UnixApi, program: str, kind: str, flags: str, directory: Path) -> Any:
    """The body that a program sends; None when it refuses the flags and sends none."""
    api.requests.clear()
    command, path = COMMANDS[kind]
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "DOCKER_HOST": api.host,
        "HERE": " ours",
    }
    done = subprocess.run(
        [*PROGRAMS[program], *shlex.split(command.format(flags))],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    bodies = [item.json for item in api.requests if item.path.endswith(path)]
    assert (done.returncode == 0) is (len(bodies) == 1), done.stderr
    assert "Traceback" not in done.stderr
    return bodies[0] if bodies else None


def said(value: Any, path: str = "") -> dict[str, Any]:
    """What a body says, by its place; empty values say nothing."""
    if isinstance(value, dict):
        return {
            key: item for name in value for key, item in said(value[name], f"{path}/{name}").items()
        }
    if isinstance(value, list) and value:  # docker's come in any order
        return {path: sorted((said(item) for item in value), key=str)}
    return {path: value} if value else {}


@pytest.fixture(scope="module")
def bare(api: UnixApi, tmp_path_factory: pytest.TempPathFactory) -> dict[tuple[str, str], Any]:
    """What each program sends without flags."""
    directory = tmp_path_factory.mktemp("bare")
    found = {
        (program, kind): sent(api, program, kind, "", directory)
        for program in PROGRAMS
        for kind in COMMANDS
    }
    assert all(found.values())
    return {key: said(body) for key, body in found.items()}


@pytest.mark.parametrize(("flags", "kinds"), SAME.items(), ids=SAME)
def test_sends_what_docker_sends(
    api: UnixApi, bare: Any, directory: Path, flags: str, kinds: tuple[str, ...]
) -> None:
    for kind in kinds:
        added = {}
        for program in PROGRAMS:
            body = sent(api, program, kind, flags, directory)
            assert body, f"{program} refuses it for a {kind}"
            before = bare[program, kind]
            added[program] = {
                key: item for key, item in said(body).items() if before.get(key) != item
            }
        assert added["swarmctl"] == added["docker"] != {}


@pytest.mark.parametrize(("flags", "kinds"), REFUSED.items(), ids=REFUSED)
def test_refuses_what_docker_refuses(
    api: UnixApi, directory: Path, flags: str, kinds: tuple[str, ...]
) -> None:
    for kind in kinds:
        for program in PROGRAMS:
            assert sent(api, program, kind, flags, directory) is None, (program, kind)
