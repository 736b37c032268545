"""Finds a command's program on PATH; its errors have the texts of Docker's runtime, runc."""

import errno
import os
import stat

from worker.shim.errors import INVALID, Refusal

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
NOT_FOUND_CODE = 127
NOT_EXECUTABLE_CODE = 126


class _Denied(Refusal):
    """The process may not reach or execute the file."""


def environment(env: list[str], home: str) -> dict[str, str]:
    """The variables, with defaults for PATH and an empty HOME; a name without "=" removes a variable."""
    variables: dict[str, str] = {}
    for item in env:
        name, sign, value = item.partition("=")
        if not sign:
            variables.pop(name, None)
        elif name:
            variables[name] = value
    variables.setdefault("PATH", DEFAULT_PATH)
    variables["HOME"] = variables.get("HOME") or home
    return variables


def find_program(name: str, path: str) -> str:
    """Finds a command on PATH, with the rights of this process.

    Raises:
        Refusal: there is no such program, or it cannot be executed.
    """
    if "/" in name:
        _check_executable(name, name)
        return name
    denied = False
    for directory in path.split(":"):
        candidate = f"{directory or '.'}/{name}"
        try:
            _check_executable(name, candidate)
        except Refusal as refusal:
            denied = denied or isinstance(refusal, _Denied)
        else:
            return candidate
    if denied:
        raise Refusal(INVALID, f'exec: "{name}": permission denied')
    raise Refusal(INVALID, f'exec: "{name}": executable file not found in $PATH')


def _check_executable(name: str, path: str) -> None:
    try:
        mode = os.stat(path).st_mode
    except OSError as error:
        kind = _Denied if error.errno == errno.EACCES else Refusal
        raise kind(INVALID, f'exec: "{name}": stat {path}: {_lower(error)}') from error
    if stat.S_ISDIR(mode):
        raise Refusal(INVALID, f'exec: "{name}": is a directory')
    if not os.access(path, os.X_OK, effective_ids=True):
        raise _Denied(INVALID, f'exec: "{name}": permission denied')


def exec_refusal(name: str, error: OSError) -> Refusal:
    """The error for a failed ``execve``."""
    if error.errno == errno.ENOENT:  # The program is there, so it is its interpreter that is not.
        return Refusal(INVALID, f"exec {name}: no such file or directory")
    return Refusal(INVALID, f"exec {name}: {_lower(error)}")


def failure_code(message: str) -> int:
    """The exit code of a shell, and of Docker, for an error of this module.

    Only the text arrives: the supervisor that reports it may be of an earlier release.
    """
    missing = ("executable file not found in $PATH", "no such file or directory")
    return NOT_FOUND_CODE if message.endswith(missing) else NOT_EXECUTABLE_CODE


def _lower(error: OSError) -> str:
    text = os.strerror(error.errno or 0)
    return text[:1].lower() + text[1:]
