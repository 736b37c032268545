"""Errors of registries.

RegistryError
├── UnknownToRegistryError   404  there is no such repository, manifest or blob
├── LoginRequiredError       401  no credentials, or wrong ones
├── AccessDeniedError        403  these credentials may not do this
├── RequestRefusedError      400  the registry takes the request for wrong
├── RegistryUnavailableError 503  no connection, no answer, too many requests: trying again may help
│   └── RateLimitedError     503  the registry answers 429
└── InvalidAnswerError       500  the registry is broken, or lies: a wrong digest or size, no valid answer

Each is one of ``common.errors``, too. Messages hold the registry's own words, made readable by ``answers.readable``.
"""

from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    SystemFailureError,
    UnauthorizedError,
    UnavailableError,
)


class RegistryError(SwarmdError):
    """A request to a registry failed."""


class UnknownToRegistryError(RegistryError, NotFoundError):
    """The registry has no such repository, manifest or blob."""


class LoginRequiredError(RegistryError, UnauthorizedError):
    """The registry wants credentials, or other ones."""


class AccessDeniedError(RegistryError, ForbiddenError):
    """The registry does not let these credentials do this."""


class RequestRefusedError(RegistryError, InvalidInputError):
    """The registry considers the request invalid."""


class RegistryUnavailableError(RegistryError, UnavailableError):
    """The registry cannot be reached, has failed, or limits the rate of requests."""

    def __init__(
        self,
        message: str,
        *,
        hint: str | None = None,
        is_worth_a_retry: bool = True,
        was_silent: bool = False,
        after_seconds: float | None = None,
    ) -> None:
        super().__init__(message, hint=hint)
        self.is_worth_a_retry = is_worth_a_retry
        """Whether the same request may succeed within a minute."""
        self.was_silent = was_silent
        """Whether it took long to find out; then one retry is enough."""
        self.after_seconds = after_seconds
        """How long the registry asks to wait."""


class RateLimitedError(RegistryUnavailableError):
    """The registry limits the rate of requests."""

    was_sent = True
    """False: the request was held back because of an earlier 429."""


class InvalidAnswerError(RegistryError, SystemFailureError):
    """The registry's answer is not what the protocol, or a digest, says that it must be."""
