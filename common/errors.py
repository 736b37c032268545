"""The errors that users can see.

SwarmdError                     a message, a code, and an optional hint
├── InvalidInputError           400  the request itself is wrong
├── UnauthorizedError           401
├── ForbiddenError              403
├── NotFoundError               404  "service web not found", "No such image: x:1"
├── NotAcceptableError          406
├── ConflictError               409  name taken, port in use by another service, still referenced
│   └── StaleVersionError       500  "update out of sequence" (Docker answers 500 here)
├── TooLargeError               413
├── TooManyRequestsError        429
├── NotImplementedHereError     501  a part of Docker's API that is not implemented
├── UnavailableError            503  not (yet) able to answer; trying again may help
│   ├── NodeNotConnectedError   503  "node … is not available"
│   ├── NotInSwarmError         503  "This node is not a swarm manager."
│   ├── NotLeaderError          503
│   ├── NoLeaderError           503  "The swarm does not have a leader. …"
│   └── OutcomeUnknownError     503  a proposal that may or may not be committed
└── SystemFailureError          500  an error of the operating system, such as a full disk

The number is the Engine API's status code; ``common.engine_api.application`` holds the table.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from common.error_codes import ErrorCode


class SwarmdError(Exception):
    """The base class: a message and an optional ``hint`` for users, and a ``code`` for programs."""

    code = ErrorCode.OTHER

    def __init__(
        self, message: str, *, hint: str | None = None, code: ErrorCode | None = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.code = code or self.code

    def __str__(self) -> str:  # type: ignore[explicit-override]  # typing_extensions is slow to load
        return f"{self.message} ({self.hint})" if self.hint else self.message


class InvalidInputError(SwarmdError):
    """The request itself is wrong; nothing was changed."""


class UnauthorizedError(SwarmdError):
    """The client could not be authenticated."""


class ForbiddenError(SwarmdError):
    """The client is not allowed to do this."""


class NotFoundError(SwarmdError):
    """The requested object does not exist."""


class NotAcceptableError(SwarmdError):
    """The node is in a state in which this cannot be done (Docker's 406)."""


class ConflictError(SwarmdError):
    """The request contradicts what exists: a taken name or port, an object still in use."""


class StaleVersionError(ConflictError):
    """The object was changed after the version in the request."""

    code = ErrorCode.OUT_OF_SEQUENCE


class TooLargeError(SwarmdError):
    """The request exceeds its size limit."""


class TooManyRequestsError(SwarmdError):
    """The client has exceeded one of its limits."""


class NotImplementedHereError(SwarmdError):
    """A part of the Engine API that is not implemented."""


class UnavailableError(SwarmdError):
    """Temporarily unavailable; the same request may succeed later."""


class NodeNotConnectedError(UnavailableError):
    """The node's agent is not connected; it may come back."""

    def __init__(self, node_id: str) -> None:
        super().__init__(f"node {node_id} is not available")


class NotInSwarmError(UnavailableError):
    """The node is not a swarm manager."""


class NotLeaderError(UnavailableError):
    """Only the leader can do this, and this manager is not the leader."""


class NoLeaderError(UnavailableError):
    """The swarm has no leader, since there is no quorum. Docker's message."""

    code = ErrorCode.NO_LEADER

    def __init__(self) -> None:
        super().__init__(
            "The swarm does not have a leader. It's possible that too few managers are online. "
            "Make sure more than half of the managers are online."
        )


class OutcomeUnknownError(UnavailableError):
    """A proposal was made and leadership was lost: it may or may not be committed."""


class SystemFailureError(SwarmdError):
    """An error of the operating system: a full disk, a failed system call or program."""


@contextmanager
def os_errors(context: str) -> Iterator[None]:
    """Turns an ``OSError`` into a ``SystemFailureError``: ``context``, then the error's number, text and path."""
    try:
        yield
    except OSError as error:
        raise SystemFailureError(f"{context}: {error}") from error


@contextmanager
def brief_os_errors(context: str) -> Iterator[None]:
    """As ``os_errors``, with the error's text only: for a ``context`` that names the file or address."""
    try:
        yield
    except OSError as error:
        raise SystemFailureError(f"{context}: {error.strerror or error}") from error


@contextmanager
def value_errors(context: str) -> Iterator[None]:
    """Turns a ``ValueError`` into an ``InvalidInputError``: ``context``, then the error's text."""
    try:
        yield
    except ValueError as error:
        raise InvalidInputError(f"{context}: {error}") from None
