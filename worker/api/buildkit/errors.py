"""Errors of a build as BuildKit's clients read them: a gRPC status, with the place in the Dockerfile."""

import base64
import json
from dataclasses import dataclass
from typing import Final

from grpclib.const import Status
from grpclib.encoding.base import StatusDetailsCodecBase
from grpclib.exceptions import GRPCError
from typing_extensions import override

from common.errors import SwarmdError
from worker.api.buildkit import messages_pb2 as pb
from worker.build.dockerfile.statements import DockerfileError
from worker.build.interfaces import BuildFailedError

_SOURCE: Final = "github.com/moby/buildkit/errdefs.Source+json"


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Where in a Dockerfile something is wrong; the client shows these lines."""

    filename: str
    text: bytes
    line: int


def failure(error: SwarmdError, *, filename: str = "", text: bytes = b"") -> GRPCError:
    """The error as a gRPC status: unknown, as BuildKit's own, for a client shows any other before the message."""
    message, line = str(error), 0
    if isinstance(error, BuildFailedError):
        line = error.line
        if error.command:
            message = (
                f'process "{error.command}" did not complete successfully: '
                f"exit code: {error.exit_code}"
            )
    elif isinstance(error, DockerfileError):
        line = error.line
    place = Place(filename=filename, text=text, line=line) if line and text else None
    return GRPCError(Status.UNKNOWN, message, place)


class FailureDetails(StatusDetailsCodecBase):
    """Writes the place into the status."""

    @override
    def encode(self, status: Status, message: str | None, details: object) -> bytes:
        found = pb.Failure(code=status.value, message=message or "")
        if isinstance(details, Place):
            at = {"line": details.line}
            source = {
                "info": {
                    "filename": details.filename,
                    "data": base64.b64encode(details.text).decode(),
                },
                "ranges": [{"start": at, "end": at}],
            }
            found.details.add(type_url=_SOURCE, value=json.dumps(source).encode())
        return found.SerializeToString()

    @override
    def decode(self, status: Status, message: str | None, data: bytes) -> None:
        """Nothing: of clients only status and message count."""
