"""Declares commands as data. Parsing, help and completion are all derived from these declarations.

The docstring of a command's function is its help text; the first line is the summary in command lists.
"""

import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from cli.swarmctl.client import current_client, use_client


class Parameter(NamedTuple):
    """A flag or a positional argument. Create one with the functions below, which accept these fields."""

    name: str
    """The keyword under which the command's function receives the value."""
    flags: tuple[str, ...] = ()
    """Empty for an argument."""
    help: str = ""
    metavar: str = ""
    """The placeholder of the value in help; empty for a switch."""
    read: Callable[[str], Any] = str
    """Converts the text, and a default that is a string. Raises ``ValueError`` if it is invalid."""
    choices: tuple[str, ...] = ()
    default: Any = None
    envvar: str = ""
    multiple: bool = False
    required: bool = False
    implied: str | None = None
    """The value of a flag that is given without one."""
    hidden: bool = False
    completes: str | None = None
    """The kinds of names that completion offers; by default the kind in ``metavar``, such as NODE."""
    overridden_by: str = ""
    """The name of a parameter that makes this flag ineffective; giving both prints a warning."""
    action: Callable[[Any], None] | None = None
    """Called with the value if the flag is given. The command's function does not receive it."""
    refusal: str = ""
    """The usage error for a flag that is not supported."""

    @property
    def label(self) -> str:
        """Its name in messages."""
        return _long_flag(self.flags) if self.flags else self.metavar


class Command(NamedTuple):
    """A command, or a group of commands."""

    function: Callable[..., None]
    parameters: tuple[Parameter, ...] = ()
    help: str = ""
    stops_at_argument: bool = False
    """Whether everything after the first argument is an argument, as in ``run IMAGE ls -l``."""
    usage_exit_code: int = 2
    hidden: bool = False
    subcommands: tuple[str, ...] = ()
    """Of a group; filled in from ``command_table``."""


def command(*parameters: Parameter, **fields: Any) -> Callable[[Callable[..., None]], Command]:  # noqa: ANN401
    """Turns a function into a command; ``fields`` are those of ``Command``."""
    return lambda function: Command(function, parameters, **{"help": function.__doc__, **fields})


def argument(name: str, usage: str = "", **fields: Any) -> Parameter:  # noqa: ANN401
    """An argument, written as in the usage line: ``NAME``, ``[NAME]``, ``NAME...`` or ``[NAME...]``."""
    usage = usage or name.upper()
    is_optional = usage.startswith("[") and usage.endswith("]")
    return Parameter(
        name, (), "", usage, multiple="..." in usage, required=not is_optional, **fields
    )


def option(usage: str, text: str, *, to: str = "", **fields: Any) -> Parameter:  # noqa: ANN401
    """A flag with a value, written as in help: ``-f --file PATH``. ``to`` overrides the parameter's name."""
    flags = tuple(word for word in usage.split() if word[0] == "-")
    metavar = usage.partition(f"{flags[-1]} ")[2] or "|".join(fields.get("choices", ("STRING",)))
    name = to or _long_flag(flags)[2:].replace("-", "_")
    return Parameter(name, flags, text, **{"metavar": metavar, **fields})


def repeatable(usage: str, text: str, **fields: Any) -> Parameter:  # noqa: ANN401
    """An option that may be given several times; its value is a tuple."""
    return option(usage, text, multiple=True, **fields)


def switch(usage: str, text: str, **fields: Any) -> Parameter:  # noqa: ANN401
    """A boolean flag; it also accepts ``=true`` and ``=false``."""
    fields = {"default": False, "read": boolean, **fields}
    return option(usage, text, metavar="", implied="true", **fields)


def always_on(flag: str, text: str, **fields: Any) -> Parameter:  # noqa: ANN401
    """A Docker switch that asks for what swarmctl does anyway; ``=false`` prints a warning."""

    def check(is_on: object) -> None:
        if not is_on:
            sys.stderr.write(f"WARNING: {flag}=false has no effect\n")

    return switch(flag, text, action=check, **fields)


def unsupported(flag: str, feature: str) -> Parameter:
    """A Docker flag that is refused; ``feature`` is a plural noun."""
    return option(flag, "", hidden=True, refusal=f"{flag}: {feature} are not available yet")


def boolean(text: str) -> bool:
    """Reads true or false, as Go does."""
    if text in ("1", "t", "T", "true", "TRUE", "True"):
        return True
    if text in ("0", "f", "F", "false", "FALSE", "False"):
        return False
    raise ValueError(f"invalid value {text!r}: use true or false")


def integer(minimum: int | None = None, maximum: int | None = None) -> Callable[[str], int]:
    """A reader of integers within these bounds."""

    def read(text: str) -> int:
        from common.text.numbers import whole  # noqa: PLC0415 - most command lines have no number

        number = whole(text)
        if minimum is not None and number < minimum:
            raise ValueError(f"invalid number {text!r}: the minimum is {minimum}")
        if maximum is not None and number > maximum:
            raise ValueError(f"invalid number {text!r}: the maximum is {maximum}")
        return number

    return read


def _long_flag(flags: tuple[str, ...]) -> str:
    return next(flag for flag in flags if flag.startswith("--"))


def _use_node(node: str) -> None:
    if node:
        use_client(current_client().on_node(node))


NODE: Final = option("--node NODE", "Run on this swarm node (name or ID)", action=_use_node)
"""Forwards the requests of a command to another node."""
