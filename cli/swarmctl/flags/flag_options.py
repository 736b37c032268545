"""The flag tables as click options, and the types of their values."""

from collections.abc import Callable
from typing import Any, TypeVar

import click
from typing_extensions import override

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declared_command import Parameter
from cli.swarmctl.flags.flag_tables import Setting, given_flags, option_of, repeatable

__all__ = [
    "Number",
    "choice",
    "click_parameter",
    "collected",
    "flag",
    "given_flags",
    "wait_options",
    "wait_timeout",
]
_NANO = 10**9
_Command = TypeVar("_Command", bound=Callable[..., Any])


class Number(click.types.IntParamType):
    """A whole number as docker takes it, within bounds where they are given."""

    def __init__(self, least: int | None = None, most: int | None = None) -> None:
        self._least, self._most = least, most

    @override
    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            number = arguments.whole(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if self._least is not None and number < self._least:
            self.fail(f"invalid number {value!r}: the least is {self._least}", param, ctx)
        if self._most is not None and number > self._most:
            self.fail(f"invalid number {value!r}: the most is {self._most}", param, ctx)
        return number


def choice(*names: str) -> "click.Choice[str]":
    """One of some words, in capital or small letters."""
    return click.Choice(names, case_sensitive=False)


def click_parameter(parameter: Parameter) -> click.Parameter:
    """A declared parameter as click has it."""
    settings = dict(parameter.settings)
    kind, least = settings.get("type"), settings.pop("least", None)
    if kind is not None:
        settings["type"] = Number(least) if kind is int else choice(*kind)
    return (click.Option if parameter.is_option else click.Argument)(parameter.names, **settings)


def flag(setting: Setting) -> click.Parameter:
    """The option of a setting."""
    return click_parameter(option_of(setting))


def collected(name: str, short: str, text: str) -> click.Parameter:
    """An option that may be given several times."""
    return click_parameter(repeatable(name, short, text))


def _seconds(_context: click.Context, _parameter: click.Parameter, text: str) -> float:
    """A duration, or a number of seconds as ``docker compose up --wait-timeout`` takes it."""
    try:
        return float(text) if text.isdecimal() else arguments.duration(text) / _NANO
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


wait_timeout = click.option(
    "--wait-timeout",
    "wait_seconds",
    default="0",
    metavar="DURATION",
    callback=_seconds,
    help="fail if services have not converged by then, such as 10m (0: wait while they make progress)",
)
"""The flag of commands that wait for services."""


def wait_options(command: _Command) -> _Command:
    """``--detach``, ``--quiet`` and ``--wait-timeout`` of the commands that change a service."""
    detach = click.option(
        "-d",
        "--detach",
        is_flag=True,
        help="exit immediately instead of waiting for the service to converge",
    )
    quiet = click.option("-q", "--quiet", is_flag=True, help="suppress progress output")
    return detach(quiet(wait_timeout(command)))
