"""Debian's docker-registry as a process of a test, and skopeo, which reads and writes its images beside ours.

```
with running(Registry(directory, enter=inside(host.name))) as registry:
    registry.push(layout, "team/app:1")
    host.docker("pull", registry.name("team/app:1"))
```
"""

import base64
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import bcrypt
import yaml

from integration.support.certificates import Authority
from integration.support.host import Host, wait_for
from integration.support.links import run

PROGRAM = "docker-registry"
PORT = 5000
LOOPBACK = "127.0.0.1"
TAIL_LINES, LINE_CHARACTERS_MAX = 40, 300
_LISTENS = re.compile(r"listening on [^\"]*?:(\d+)[,\"]")
_REQUEST = re.compile(
    r'^(?P<client>\S+) - \S+ \[[^]]*\] "(?P<method>[A-Z]+) (?P<path>\S+) [^"]*" (?P<status>\d+) (?P<size>\d+)'
)
_TWICE = 'level=info msg="response completed"'
"""What the access log says, too."""
_STOP_SECONDS_MAX = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    """Who may log in."""

    name: str = "alice"
    password: str = "correct horse: ä"  # with what a careless client breaks


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A line of the registry's access log."""

    client: str
    """The address that it came from."""
    method: str
    path: str
    status: int
    size: int
    """Bytes of the answer's body."""

    @property
    def is_blob(self) -> bool:
        """Whether this sent the content of a layer or a config."""
        return self.method == "GET" and "/blobs/" in self.path and self.status in (200, 206)


class Registry:
    """One registry: plain HTTP for everyone, or TLS for one user; its storage and its port outlive a stop."""

    def __init__(
        self,
        directory: Path,
        address: str = LOOPBACK,
        *,
        enter: Sequence[str] = (),
        port: int = 0,
        user: User | None = None,
        mirror_of: str = "",
    ) -> None:
        """A registry that listens in the network where the command ``enter`` leads; 0 is any free port.

        ``mirror_of`` is the URL of another one, whose images it gets when it is asked for them.
        """
        self.directory, self.address, self.user = directory, address, user
        self.log = directory / "registry.log"
        self._enter, self._port, self._mirror_of = enter, port, mirror_of
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def host(self) -> str:
        """Its name in references: "10.123.0.2:5000"."""
        return f"{self.address}:{self._port}"

    def name(self, image: str) -> str:
        """How an image of it is called elsewhere."""
        return f"{self.host}/{image}"

    # ------------------------------------------------------------------------------- life

    def start(self) -> None:
        """Starts it and waits until it listens."""
        if not self.directory.exists():
            self._make()
        config = self.directory / "config.yml"
        config.write_text(yaml.safe_dump(self._config()))
        known = len(self._text())
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._enter, _program(), "serve", config],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

        def listens() -> re.Match[str] | None:
            assert self._process is not None
            assert self._process.poll() is None, f"the registry ended:\n{self.tail()}"
            return _LISTENS.search(self._text()[known:])

        self._port = int(wait_for("the registry", listens)[1])
        self._write_settings_of_skopeo()

    def stop(self) -> None:
        """Ends it; ``start`` brings it back with all that it has."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(_STOP_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    @contextlib.contextmanager
    def silent(self) -> Iterator[None]:
        """It takes connections, and answers nothing, for as long as the context lasts."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def _make(self) -> None:
        self.directory.mkdir(parents=True)
        if self.user is not None:
            Authority("registry").write_server(self.directory / "tls", self.address)
            hashed = bcrypt.hashpw(self.user.password.encode(), bcrypt.gensalt(4)).decode()
            (self.directory / "htpasswd").write_text(f"{self.user.name}:{hashed}\n")

    def _config(self) -> dict[str, Any]:
        config: dict[str, Any] = {
            "version": 0.1,
            "log": {"level": "info", "formatter": "text"},
            "storage": {
                "filesystem": {"rootdirectory": str(self.directory / "storage")},
                "delete": {"enabled": True},
            },
            "http": {"addr": self.host, "secret": "of the tests"},
        }
        if self._mirror_of:
            config["proxy"] = {"remoteurl": self._mirror_of}
        if self.user is not None:
            tls = self.directory / "tls"
            config["http"]["tls"] = {
                "certificate": str(tls / "cert.pem"), "key": str(tls / "key.pem")
            }  # fmt: skip
            htpasswd = {"realm": "tests", "path": str(self.directory / "htpasswd")}
            config["auth"] = {"htpasswd": htpasswd}
        return config

    # ------------------------------------------------------------------------ what was asked

    def requests(self) -> Sequence[Request]:
        """All that it has answered so far."""
        return [
            Request(
                client=found["client"], method=found["method"], path=found["path"],
                status=int(found["status"]), size=int(found["size"]),
            )
            for line in self._text().splitlines()
            if (found := _REQUEST.match(line))
        ]  # fmt: skip

    def tail(self, lines: int = TAIL_LINES) -> str:
        """The end of its log: requests as a line each, and what it has to say besides."""
        told = [line for line in self._text().splitlines() if _TWICE not in line]
        return "\n".join(line[:LINE_CHARACTERS_MAX] for line in told[-lines:])

    def _text(self) -> str:
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def introduce(self, host: Host) -> None:
        """Has a host trust its authority, by the file that dockerd has for it, too."""
        if self.user is not None:
            (host.registries / self.host).mkdir(parents=True, exist_ok=True)
            shutil.copy(self.directory / "tls/ca.pem", host.registries / self.host / "ca.crt")

    # ------------------------------------------------------------------------------ skopeo

    def skopeo(
        self, *arguments: str | Path, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs skopeo in the registry's network, logged in, with a trust in its authority and in no other."""
        settings = self.directory / "skopeo"
        return run(
            *self._enter, "skopeo", "--insecure-policy", "--registries-conf", settings / "registries.conf",
            *arguments, check=check,
            env={
                "PATH": os.environ["PATH"],
                "HOME": str(settings),
                "REGISTRY_AUTH_FILE": str(settings / "auth.json"),
                "SSL_CERT_FILE": str(self.directory / "tls/ca.pem"),
            },
        )  # fmt: skip

    def push(self, layout: Path | str, image: str, *options: str) -> str:
        """Copies all of an OCI layout ("DIRECTORY:NAME") into it, byte for byte; gives the digest."""
        exact = () if options else ("--all", "--preserve-digests")
        self.skopeo("copy", "-q", *exact, *options, f"oci:{layout}", f"docker://{self.name(image)}")
        return self.digest(image)

    def digest(self, image: str) -> str:
        """Of the manifest or index that a name leads to."""
        options = ("--no-tags", "--format", "{{.Digest}}")
        return self.skopeo("inspect", *options, f"docker://{self.name(image)}").stdout.strip()

    def manifest(self, image: str) -> dict[str, Any]:
        """That manifest or index itself."""
        shown = self.skopeo("inspect", "--raw", f"docker://{self.name(image)}").stdout
        manifest: dict[str, Any] = json.loads(shown)
        return manifest

    def config(self, image: str) -> dict[str, Any]:
        """The image's config."""
        shown = self.skopeo("inspect", "--config", f"docker://{self.name(image)}").stdout
        config: dict[str, Any] = json.loads(shown)
        return config

    def _write_settings_of_skopeo(self) -> None:
        """The hub is led here, too: no name, not even one without a registry, leads out of this machine."""
        settings = self.directory / "skopeo"
        settings.mkdir(exist_ok=True)
        insecure = str(self.user is None).lower()
        (settings / "registries.conf").write_text(
            "".join(
                f'[[registry]]\nprefix = "{prefix}"\nlocation = "{self.host}"\ninsecure = {insecure}\n'
                for prefix in (self.host, "docker.io")
            )
        )
        (settings / "auth.json").write_text(json.dumps(docker_config(self)))


def docker_config(*registries: Registry) -> dict[str, Any]:
    """What ``docker login`` to these leaves in config.json."""
    return {
        "auths": {
            registry.host: {"auth": _basic(registry.user)}
            for registry in registries
            if registry.user is not None
        }
    }


def _basic(user: User) -> str:
    return base64.b64encode(f"{user.name}:{user.password}".encode()).decode()


def _program() -> str:
    """Debian's, installed or taken out of its package by test.sh."""
    places = f"{os.environ['PATH']}:{Path(sys.executable).parent}"
    found = shutil.which(PROGRAM, path=places)
    assert found is not None, f"{PROGRAM} is missing: run the tests by ./test.sh integration"
    return found


@contextlib.contextmanager
def running(registry: Registry) -> Iterator[Registry]:
    """A started registry for as long as the context lasts; after a failure its log is shown."""
    try:
        registry.start()
        yield registry
    except BaseException:
        print(f"---- registry {registry.host}:\n{registry.tail()}", file=sys.stderr)
        raise
    finally:
        registry.stop()
        shutil.rmtree(registry.directory, ignore_errors=True)
