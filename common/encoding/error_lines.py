"""Serializes errors of helper processes as JSON, so that swarmd can raise the same error."""

import json
from typing import Any

import common.errors
from common.errors import SwarmdError, SystemFailureError


def error_line(error: SwarmdError) -> dict[str, Any]:
    """An error as JSON; a class from another module is replaced by its base class in ``common.errors``."""
    known = next(kind for kind in type(error).__mro__ if kind.__module__ == SwarmdError.__module__)
    return {"error": known.__name__, "message": error.message, "hint": error.hint}


def error_of(raw: dict[str, Any]) -> SwarmdError:
    """The error that ``error_line`` serialized.

    Raises:
        KeyError: it is no such JSON.
    """
    kind = getattr(common.errors, str(raw["error"]), SystemFailureError)
    error: SwarmdError = kind(str(raw["message"]), hint=raw["hint"])
    return error


def error_of_text(text: bytes, what: str) -> SwarmdError:
    """The error on a process's standard error, whether JSON or plain text; ``what`` names the operation."""
    try:
        return error_of(json.loads(text))
    except (ValueError, KeyError, TypeError):
        lines = text.decode(errors="replace").strip().splitlines()
        return SystemFailureError(f"{what}: {lines[-1] if lines else 'the helper ended'}")
