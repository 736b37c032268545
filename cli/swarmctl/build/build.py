"""Builds an image: sends the files, shows the progress, and says where a Dockerfile is wrong."""

import base64
import json
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from typing_extensions import override

from cli.swarmctl.build.context import DOCKERFILE, OUTSIDE, LocalContext, local_context
from cli.swarmctl.build.display import Display, Quiet, Step, Steps, excerpt
from cli.swarmctl.build.outputs import Output, receiving
from cli.swarmctl.build.secrets import BuildSecrets, SecretSession
from cli.swarmctl.credentials.store import CredentialStore
from cli.swarmctl.errors import FailureError, wrong_usage
from cli.swarmctl.output.display import echo
from common.engine_client.client import ApiError, Client
from common.error_codes import ErrorCode
from common.errors import SwarmdError
from common.images.registry_auth import encode_credentials
from common.text.plain_text import plain

REGISTRY_CONFIG_HEADER: Final = "X-Registry-Config"
STDIN: Final = "-"
ERROR_LINES_MAX: Final = 40
"""Of a failed step's output, repeated below the error."""
_ADDRESS: Final = re.compile(r"(https?://|git://|ssh://|git@|github\.com/).+", re.DOTALL)
_LINE: Final = re.compile(r"\bline (\d+)\b")
_READ_BYTES: Final = 64 * 1024
_TAR_MAGIC_END: Final = 262
_COMPRESSED: Final = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd")


@dataclass(frozen=True, slots=True, kw_only=True)
class Build:
    """An image to build."""

    context: str = "."
    """A directory, the address of a repository or an archive, or "-": an archive or a Dockerfile on standard input."""
    dockerfile: str = ""
    """Its path from the current directory on; "" is the one of the context, "-" is standard input."""
    dockerfile_text: str | None = None
    """Its text instead."""
    tags: Sequence[str] = ()
    args: Mapping[str, str | None] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    target: str = ""
    more: Mapping[str, str | Sequence[str]] = field(default_factory=dict)
    """Further parameters of ``POST /build``."""
    secrets: BuildSecrets = field(default_factory=BuildSecrets)
    directories: Mapping[str, Path] = field(default_factory=dict)
    """Named contexts that are directories (``--build-context``)."""
    outputs: Sequence[Output] = ()
    """Without any, the result is an image."""


class BuildFailedError(FailureError):
    """The build failed; ``where`` shows the place in the Dockerfile and what the command said."""

    def __init__(self, message: str, where: str = "") -> None:
        super().__init__(message)
        self.where = where

    @override
    def report(self) -> str:
        return f"{self.where}\n{super().report()}" if self.where else super().report()


def build_image(client: Client, build: Build, display: Display | None = None) -> str:
    """Builds an image on a node; gives its id, or "" if the outputs are only files.

    Raises:
        BuildFailedError: a step failed, or the Dockerfile is wrong.
        SwarmdError: the files cannot be sent.
        ApiError: swarmd refuses it.
        OSError: a file cannot be read.
    """
    display = display or Quiet()
    sent = _sent(build)
    query = _query(build, sent)
    with ExitStack() as stack:
        files = [stack.enter_context(receiving(one)) for one in build.outputs if one.destination]
        session = None
        if build.secrets or files:
            session = stack.enter_context(SecretSession(client, build.secrets, files))
            query["session"] = session.id
        stack.callback(display.close)
        try:
            chunks = _counted(sent.chunks, display.steps)
            answers = _with_registries(client).send_archive("/build", chunks, **query)
            return _followed(answers, display)
        except ApiError as error:
            line = _LINE.search(str(error)) if error.code is ErrorCode.DOCKERFILE_INVALID else None
            if sent.text is None or line is None:
                raise
            fault = Step(0, "", int(line[1]), int(line[1]))
            raise BuildFailedError(str(error), _place(fault, sent)) from None
        except _FailedError as failure:
            if session is not None and session.output_error is not None:
                raise session.output_error from None
            raise BuildFailedError(str(failure), _place(failure.step, sent)) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Sent:
    """What goes to swarmd."""

    chunks: Iterator[bytes]
    query: Mapping[str, str]
    name: str = DOCKERFILE
    """Of the Dockerfile, for errors."""
    text: str | None = None
    """Its text, as far as it is known."""


def _query(build: Build, sent: _Sent) -> dict[str, str | Sequence[str]]:
    query: dict[str, str | Sequence[str]] = {"progress": "steps", **build.more, **sent.query}
    for name, value in {"buildargs": build.args, "labels": build.labels}.items():
        if value:
            query[name] = json.dumps(value)
    if build.tags:
        query["t"] = list(build.tags)
    if build.target:
        query["target"] = build.target
    if kinds := ["tar" for one in build.outputs if one.destination]:
        kinds += ["moby"] * (len(kinds) < len(build.outputs))
        query["outputs"] = json.dumps([{"Type": kind} for kind in kinds])
    return query


def _sent(build: Build) -> _Sent:
    if build.directories and (build.context == STDIN or _ADDRESS.fullmatch(build.context)):
        raise wrong_usage(
            "--build-context: a local directory requires the main context to be a local directory too"
        )
    is_inline = build.dockerfile_text is not None or build.dockerfile == STDIN
    if is_inline and _ADDRESS.fullmatch(build.context):
        raise wrong_usage("the Dockerfile of a remote context must be a file in that context")
    if build.context == STDIN:
        return _from_stdin(build)
    if _ADDRESS.fullmatch(build.context):
        named = {"dockerfile": build.dockerfile} if build.dockerfile else {}
        return _Sent(chunks=iter(()), query={"remote": build.context, **named})
    text = None if build.dockerfile_text is None else build.dockerfile_text.encode()
    if build.dockerfile == STDIN:
        text = sys.stdin.buffer.read()
    path = "" if build.dockerfile == STDIN else build.dockerfile
    found = local_context(build.context, path, text)
    return _of_directory(replace(found, named=build.directories), path)


def _of_directory(found: LocalContext, path: str) -> _Sent:
    text = found.dockerfile_text
    if text is None and found.root is not None:
        text = (found.root / found.dockerfile).read_bytes()
    return _Sent(
        chunks=found.packed(),
        query={"dockerfile": found.dockerfile},
        name=path or (found.dockerfile if found.dockerfile_text is None else DOCKERFILE),
        text=(text or b"").decode("utf-8", "replace"),
    )


def _from_stdin(build: Build) -> _Sent:
    """An archive as it comes; anything else is a Dockerfile without other files."""
    if build.dockerfile == STDIN:
        raise wrong_usage("invalid argument: can't use stdin for both build context and dockerfile")
    head = sys.stdin.buffer.read(_READ_BYTES)
    if head.startswith(_COMPRESSED) or head[_TAR_MAGIC_END - 5 : _TAR_MAGIC_END] == b"ustar":
        named = {"dockerfile": build.dockerfile} if build.dockerfile else {}
        return _Sent(chunks=_with_rest(head), query=named)
    text = head + sys.stdin.buffer.read()
    found = LocalContext(root=None, dockerfile=OUTSIDE, dockerfile_text=text)
    return _Sent(
        chunks=found.packed(),
        query={"dockerfile": found.dockerfile},
        text=text.decode("utf-8", "replace"),
    )


def _counted(chunks: Iterator[bytes], steps: Steps) -> Iterator[bytes]:
    for chunk in chunks:
        steps.sent_bytes += len(chunk)
        yield chunk


def _with_rest(head: bytes) -> Iterator[bytes]:
    yield head
    while piece := sys.stdin.buffer.read(_READ_BYTES):
        yield piece


def _with_registries(client: Client) -> Client:
    """The client with the user's credentials for all registries: base images may be in any."""
    try:
        found = CredentialStore.of_user().all()
    except (SwarmdError, OSError) as error:
        echo(f"WARNING: Continuing without credentials: {error}", err=True)
        return client
    if not found:
        return client
    text = json.dumps(
        {
            server: json.loads(base64.urlsafe_b64decode(encode_credentials(one)))
            for server, one in found.items()
        }
    )
    return client.with_headers(
        **{REGISTRY_CONFIG_HEADER: base64.urlsafe_b64encode(text.encode()).decode()}
    )


class _FailedError(Exception):
    def __init__(self, message: str, step: Step | None) -> None:
        super().__init__(message)
        self.step = step


def _followed(answers: Iterator[dict[str, Any]], display: Display) -> str:
    """Shows the build; gives the image's id."""
    result: dict[str, Any] = {}
    for message in answers:
        detail = message.get("errorDetail") or {}
        if detail or message.get("error"):
            text = plain(str(detail.get("message") or message["error"]))
            failed = next((step for step in display.steps.all.values() if step.reason), None)
            raise _FailedError(text, failed)
        if message.get("stream") and not display.steps.all and not isinstance(display, Quiet):
            sys.stderr.write(plain(str(message["stream"])))  # of a dockerd
            sys.stderr.flush()
        display.show(message)
        result |= message.get("aux") or {}
    if not result.get("ID") and not result.get("Exported"):
        raise _FailedError("the build finished without producing an image", None)
    return str(result.get("ID", ""))


def _place(step: Step | None, sent: _Sent) -> str:
    """What the failed command said last, and the lines of the Dockerfile around it."""
    lines: list[str] = []
    if step is not None and step.lines:
        lines += ["------", f" > {step.name}:", *list(step.lines)[-ERROR_LINES_MAX:], "------"]
    if step is not None and sent.text is not None:
        lines += excerpt(sent.text, sent.name, step.first_line, step.last_line)
    return "\n".join(lines)
