"""Answers for the secrets and ssh agents of a build, on a connection of its own.

```
 swarmd ── {"ask": "secret", "id": "token"} ──▶ SecretSession ── reads the file, or the variable
        ── {"ask": "ssh", "id": "default", "data": …} ──▶ ── asks the agent behind SSH_AUTH_SOCK
        ── {"ask": "output", "id": "0", "data": …} ──▶ ── appends to the archive of an --output
```

A secret leaves this machine when a step asks for it, and is in no archive, image or history.
"""

import base64
import json
import os
import select
import socket
import threading
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Final, Self

from cli.swarmctl.flags.csv_fields import key_values
from common.engine_client.client import Client
from common.engine_client.duplex import Duplex

SECRET_BYTES_MAX: Final = 500 * 1024
AGENT_SECONDS: Final = 110.0
"""For an answer of the agent, whose owner may have to touch a key."""
END_SECONDS: Final = 1.0
"""For an answer that is under way when the build is over."""
_AGENT_ANSWER_MAX: Final = 256 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildSecrets:
    """What a build may ask for."""

    files: Mapping[str, Path] = field(default_factory=dict)
    """Secrets by id."""
    texts: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    """Those of environment variables."""
    agents: Mapping[str, Path] = field(default_factory=dict)
    """Sockets of ssh agents."""

    def __bool__(self) -> bool:
        return bool(self.files or self.texts or self.agents)

    def answer(self, question: Mapping[str, Any]) -> bytes | None:
        """What swarmd asks for; None if it is not there."""
        name = str(question.get("id"))
        match question.get("ask"):
            case "secret" if name in self.files:
                return self.files[name].read_bytes()
            case "secret":
                return self.texts.get(name)
            case "agent":
                return b"" if name in self.agents else None
            case "ssh" if name in self.agents:
                return _ask_agent(self.agents[name], base64.b64decode(str(question.get("data"))))
            case _:
                return None


def build_secrets(
    given: Iterable[str], agents: Iterable[str], environment: Mapping[str, str]
) -> BuildSecrets:
    """Parses ``--secret id=token,src=file``, ``--secret id=token,env=NAME`` and ``--ssh default``.

    Raises:
        ValueError: one is wrong, or not there.
    """
    files: dict[str, Path] = {}
    texts: dict[str, bytes] = {}
    for text in given:
        fields = dict(key_values(text))
        if unknown := fields.keys() - {"id", "src", "source", "env", "type"}:
            raise ValueError(f"unexpected key {min(unknown)!r} in {text!r}")
        source = fields.get("src") or fields.get("source") or ""
        name = fields.get("id") or Path(source).name
        variable = fields.get("env") or ("" if source else name)
        if fields.get("type") == "env":
            variable, source = source or variable, ""
        if not name:
            raise ValueError(f"secret without an id: {text!r}")
        if not source and variable in environment and fields.get("type") != "file":
            texts[name] = environment[variable].encode("utf-8", "surrogateescape")
            continue
        if fields.get("env") or fields.get("type") == "env":
            raise ValueError(f"secret {name}: environment variable {variable} is not set")
        files[name] = _secret_file(name, Path(source or name))
    return BuildSecrets(files=files, texts=texts, agents=dict(_agents(agents, environment)))


def _secret_file(name: str, path: Path) -> Path:
    if not path.is_file():
        raise ValueError(f"secret {name}: file {path} not found")
    if path.stat().st_size > SECRET_BYTES_MAX:
        raise ValueError(f"secret {name}: {path} is larger than {SECRET_BYTES_MAX} bytes")
    return path


def _agents(given: Iterable[str], environment: Mapping[str, str]) -> Iterable[tuple[str, Path]]:
    for text in given:
        name, _, place = text.partition("=")
        path = Path(place or environment.get("SSH_AUTH_SOCK", ""))
        if not path.is_socket():
            raise ValueError(
                f"--ssh {text}: {path} is not an SSH agent socket"
                if place or "SSH_AUTH_SOCK" in environment
                else "--ssh: no SSH agent is running (SSH_AUTH_SOCK is not set)"
            )
        yield name or "default", path


def _ask_agent(path: Path, message: bytes) -> bytes | None:
    """One question to an agent; None if it does not answer."""
    try:
        with socket.socket(socket.AF_UNIX) as agent:
            agent.settimeout(AGENT_SECONDS)
            agent.connect(str(path))
            agent.sendall(len(message).to_bytes(4, "big") + message)
            with agent.makefile("rb") as answers:
                size = int.from_bytes(answers.read(4), "big")
                return answers.read(min(size, _AGENT_ANSWER_MAX)) or None
    except OSError:
        return None


class SecretSession:
    """Answers while a build runs. A context manager."""

    def __init__(
        self, client: Client, given: BuildSecrets, outputs: Sequence[IO[bytes]] = ()
    ) -> None:
        self.output_error: OSError | None = None
        """Why one of ``outputs`` could not be written."""
        self._outputs = {str(number): file for number, file in enumerate(outputs)}
        self.id = os.urandom(16).hex()
        """The parameter ``session`` of the build."""
        self._given = given
        self._stream: Duplex = client.post_upgrade("/build/session", id=self.id)
        self._stopped, self._stop = socket.socketpair()  # Windows selects only sockets
        self._thread = threading.Thread(target=self._serve, name="build secrets", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.close()
        self._thread.join(END_SECONDS)
        if self._thread.is_alive():
            return  # it waits for the agent's owner, and ends with this process
        self._stopped.close()
        self._stream.close()

    def _serve(self) -> None:
        pending = b""
        while self._wait():
            try:
                piece = self._stream.receive()
            except OSError:
                return  # the build tells that it has lost its secrets
            if piece is None:
                continue
            if not piece:
                return
            *lines, pending = (pending + piece).split(b"\n")
            for line in lines:
                self._answer(line)

    def _wait(self) -> bool:
        """Waits for swarmd; False: the build is over."""
        if self._stream.has_more():
            return True
        ready, _, _ = select.select([self._stream.fileno(), self._stopped.fileno()], [], [])
        return self._stopped.fileno() not in ready

    def _answer(self, line: bytes) -> None:
        try:
            question = json.loads(line)
            is_output = question.get("ask") == "output"
            data = self._write(question) if is_output else self._given.answer(question)
        except (OSError, ValueError):
            data = None  # the step says that the secret is not there
        text = None if data is None else base64.b64encode(data).decode()
        left = json.dumps({"data": text}).encode() + b"\n"
        while left or self._stream.has_unsent():
            select.select([], [self._stream], [])
            left = left[self._stream.send(left) :]

    def _write(self, question: Mapping[str, Any]) -> bytes | None:
        file = self._outputs.get(str(question.get("id")))
        if file is None:
            return None
        try:
            file.write(base64.b64decode(str(question.get("data"))))
        except OSError as error:
            self.output_error = error
            return None
        return b""
