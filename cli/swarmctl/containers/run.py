"""swarmctl run and create: flags, pulling a missing image, and docker's exit codes."""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from cli.swarmctl.client import ApiError, CannotConnectError, Client, current_client
from cli.swarmctl.containers.foreground import (
    NOT_RUN,
    DetachedError,
    attach_and_wait,
    attach_options,
    attach_query,
    console_size,
    exit_code_of_error,
)
from cli.swarmctl.errors import CommandError, failure, wrong_usage
from cli.swarmctl.flags import container_flags
from cli.swarmctl.flags.declaration import (
    NODE,
    argument,
    command,
    option,
    repeatable,
    switch,
    unsupported,
)
from cli.swarmctl.flags.flag_tables import Spec, given_flags, option_of
from cli.swarmctl.flags.shared_flags import CONTENT_TRUST, DETACH_KEYS, PLATFORM, SIG_PROXY
from cli.swarmctl.output.display import echo
from common.error_codes import ErrorCode
from common.errors import InvalidInputError, value_errors

if TYPE_CHECKING:
    from common.images.reference import Reference

MAX_PROFILE_BYTES = 1024 * 1024
"""Size limit of a seccomp profile."""
_ID_DIGITS = 64


_WINDOWS = ("cpu-count", "cpu-percent", "io-maxbandwidth", "io-maxiops")


class _PullError(Exception):
    """The image is not on the node, and cannot be pulled."""


def _exit_with(message: str, code: int, command: str) -> CommandError:
    """An error as docker shows it, with a reference to ``--help``."""
    hint = f"Run 'swarmctl {command} --help' for more information"
    return CommandError(f"swarmctl: {message}\n\n{hint}", code)


@contextmanager
def _docker_exit_codes() -> Iterator[None]:
    """``run`` exits 125 if swarmd or the command line is at fault and not the container."""
    try:
        yield
    except _PullError as error:
        raise _exit_with(str(error), NOT_RUN, "run") from None
    except ApiError as error:
        code = exit_code_of_error(str(error))
        raise _exit_with(f"Error response from daemon: {error}", code, "run") from None
    except (
        CannotConnectError,
        InvalidInputError,
    ) as error:  # InvalidInputError: a file that a flag names
        raise _exit_with(str(error), NOT_RUN, "run") from None


_PARAMETERS = (
    argument("image"),
    argument("command", "[COMMAND] [ARG...]"),
    *map(option_of, container_flags.SETTINGS),
    *map(option_of, container_flags.COLLECTIONS),
    *container_flags.SPECIAL,
    option("--name NAME", "Assign a name to the container"),
    option(
        "--pull",
        "Pull image before creating",
        choices=("missing", "never", "always"),
        default="missing",
    ),
    repeatable("--env-file FILE", "Read in a file of environment variables"),
    repeatable("--label-file FILE", "Read in a line delimited file of labels"),
    switch("-q --quiet", "Suppress the pull output"),
    unsupported("--use-api-socket", "API sockets in containers"),
    *(unsupported(f"--{flag}", "Windows containers") for flag in _WINDOWS),
    PLATFORM,
    CONTENT_TRUST,
    NODE,
)


@command(*_PARAMETERS, stops_at_argument=True, usage_exit_code=NOT_RUN)
def create(image: str, command: tuple[str, ...], **options: Any) -> None:  # noqa: ANN401 - flags of the tables
    """Create a new container."""
    given = _given(options)
    try:
        echo(_create(current_client(), _body(image, command, given), given))
    except _PullError as error:
        raise _exit_with(str(error), 1, "create") from None


@command(
    *_PARAMETERS,
    switch("-d --detach", "Run container in background and print container ID", default=None),
    DETACH_KEYS._replace(overridden_by="detach"),
    SIG_PROXY,
    stops_at_argument=True,
    usage_exit_code=NOT_RUN,
)
def run(image: str, command: tuple[str, ...], **options: Any) -> None:  # noqa: ANN401 - flags of the tables
    """Create and run a new container from an image.

    The exit code is that of the container; 125 if swarmd returns an error, 126 if the command cannot be
    executed, 127 if it is not found.
    """
    with _docker_exit_codes():
        given = _given(options)
        body = _body(image, command, given)
        client = current_client()
        if given.get("detach"):
            container = _create(client, body, given)
            client.post(f"/containers/{container}/start")
            echo(container)
            return
        try:
            code = _run(client, body, given)
        except DetachedError:
            return
    raise CommandError(exit_code=code)


def _run(client: Client, body: Spec, given: dict[str, Any]) -> int:
    how = attach_options(
        tty=bool(given.get("tty")),
        stdin=bool(body.get("AttachStdin")),
        detach_keys=given.get("detach-keys"),
        sig_proxy=bool(given.get("sig-proxy")),
    )
    size = console_size() if how.tty else None
    if size:
        body["HostConfig"]["ConsoleSize"] = size
    container = _create(client, body, given)
    return attach_and_wait(
        client,
        container,
        how,
        attach_query(
            stdin="AttachStdin" in body,
            stdout="AttachStdout" in body,
            stderr="AttachStderr" in body,
            keys=given.get("detach-keys"),
        ),
        condition="removed" if given.get("rm") else "next-exit",
        begin=lambda: client.post(f"/containers/{container}/start"),
    )


# ----------------------------------------------------------------------------------------- create


def _create(client: Client, body: Spec, given: dict[str, Any]) -> str:
    id_file = given.get("cidfile")
    if id_file and os.path.exists(id_file):  # noqa: PTH110 - pathlib is slow to load
        raise failure(
            f"container ID file found, make sure the other container isn't running or delete {id_file}"
        )
    query = {key: given[key] for key in ("name", "platform") if given.get(key)}
    image = str(body["Image"])
    if given["pull"] == "always":
        _pull(client, _pullable(image), given)
    try:
        answer = client.post("/containers/create", body, **query)
    except ApiError as error:
        if given["pull"] != "missing" or not _is_missing(error, image):
            raise
        missing = _pullable(image)
        if not given["quiet"]:
            echo(f"Unable to find image '{missing.familiar}' locally", err=True)
        _pull(client, missing, given)
        answer = client.post("/containers/create", body, **query)
    for warning in answer.get("Warnings") or []:
        echo(f"WARNING: {warning}", err=True)
    if id_file:
        with open(id_file, "w") as file:  # noqa: PTH123 - pathlib is slow to load
            file.write(answer["Id"])
    return str(answer["Id"])


def _is_missing(error: ApiError, image: str) -> bool:
    """Whether the image is missing on the node and can be pulled: not if it was given by id."""
    from common.images.reference import id_prefix  # noqa: PLC0415 - rarely needed

    return error.code is ErrorCode.NO_SUCH_IMAGE and len(id_prefix(image) or "") != _ID_DIGITS


def _pullable(image: str) -> "Reference":
    from common.images.reference import parse_reference  # noqa: PLC0415 - rarely needed

    try:
        return parse_reference(image).tagged()
    except InvalidInputError as error:
        raise _PullError(str(error)) from None


def _pull(client: Client, image: "Reference", given: dict[str, Any]) -> None:
    from cli.swarmctl.images.progress import FailedError  # noqa: PLC0415 - rarely needed
    from cli.swarmctl.images.transfer import pull_image  # noqa: PLC0415 - rarely needed

    out = None if given["quiet"] else sys.stderr
    try:
        pull_image(client, image, platform=given.get("platform"), out=out)
    except ApiError as error:
        raise _PullError(f"Error response from daemon: {error}") from None
    except FailedError as error:
        raise _PullError(error.message) from None


def _given(options: dict[str, Any]) -> dict[str, Any]:
    """The given flags, with the contents of env and label files."""
    given = given_flags(options)
    if given.keys() & {"env-file", "label-file"}:
        from cli.swarmctl.flags.key_value_files import read_env_files, read_label_files  # noqa: PLC0415 - slow to load

        variables = read_env_files(given.pop("env-file", ()), os.environ)
        given["env"] = (*variables, *given.get("env", ()))
        given["label"] = (*read_label_files(given.pop("label-file", ())), *given.get("label", ()))
    given["security-opt"] = tuple(map(_security_option, given.get("security-opt", ())))
    return given


def _security_option(text: str) -> str:
    """Replaces the path of a seccomp profile by its content: swarmd may run on another host."""
    key, sign, value = text.partition("=" if "=" in text else ":")
    if key != "seccomp" or not sign or value in ("unconfined", "builtin"):
        return text
    import json  # noqa: PLC0415 - rarely needed

    try:
        with open(value, "rb") as file:  # noqa: PTH123 - pathlib is slow to load
            profile = file.read(MAX_PROFILE_BYTES + 1)
    except OSError as error:
        raise InvalidInputError(
            f"opening seccomp profile ({value}) failed: {error.strerror}"
        ) from None
    if len(profile) > MAX_PROFILE_BYTES:
        raise InvalidInputError(f"{value} is larger than {MAX_PROFILE_BYTES} bytes")
    with value_errors(f"compacting json for seccomp profile ({value}) failed"):
        return f"seccomp={json.dumps(json.loads(profile), separators=(',', ':'))}"


def _body(image: str, command: Sequence[str], given: dict[str, Any]) -> Spec:
    try:
        return container_flags.created(image, command, given)
    except ValueError as error:
        raise wrong_usage(str(error), exit_code=NOT_RUN) from None
