"""Parses a command line with Docker's syntax: ``-it``, ``-p80:80``, ``-f=json``, ``--detach=false``, ``--``."""

import os
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from cli.swarmctl.command_table import find
from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.flags.declaration import Command, Parameter, switch
from cli.swarmctl.output.display import echo

HELP: Final = switch("-h --help", "Show this help")
_SUGGESTIONS_MAX: Final = 3
_SIMILARITY_MIN: Final = 0.7


class Level(NamedTuple):
    """The part of a command line that belongs to one group, or to the command."""

    path: tuple[str, ...]
    command: Command
    flags: list[tuple[Parameter, str | None]]
    """In the order given; the text is None if the command line ends before the value."""
    arguments: list[str]
    error: str = ""
    """Set if a flag is unknown or unsupported; the words after it were not read."""

    def has(self, flag: Parameter) -> bool:
        """Whether the flag was given."""
        return any(given is flag for given, _ in self.flags)


def split(words: Sequence[str]) -> list[Level]:
    """Splits a command line into levels: swarmctl itself, the groups, the command. Checks no values."""
    levels = [scan((), find(()), words)]
    while True:
        last = levels[-1]
        name = last.arguments[0] if last.arguments else ""
        if last.error or last.has(HELP) or name not in last.command.subcommands:
            return levels
        path = (*last.path, name)
        levels.append(scan(path, find(path), last.arguments[1:]))


def flags_of(command: Command) -> dict[str, Parameter]:
    """The flags of a command by each of their spellings. Its own ``-h`` takes precedence."""
    return {flag: one for one in (HELP, *command.parameters) for flag in one.flags}


def scan(path: tuple[str, ...], command: Command, words: Sequence[str]) -> Level:
    """Separates the flags of a command from its arguments."""
    level, known, rest = Level(path, command, [], []), flags_of(command), deque(words)
    while rest and (word := rest.popleft()) != "--":
        if word[:1] != "-" or word == "-":
            level.arguments.append(word)
            if command.stops_at_argument or command.subcommands:
                break
            continue
        for flag, text in _flags_in(word, known):
            if flag not in known:
                return level._replace(error=f"No such option: {flag}.{_suggest(flag, [*known])}")
            if known[flag].refusal:
                return level._replace(error=known[flag].refusal)
            level.flags.append(
                (known[flag], _next_value(known[flag], rest) if text is None else text)
            )
    level.arguments.extend(rest)
    return level


def _flags_in(word: str, known: Mapping[str, Parameter]) -> Iterator[tuple[str, str | None]]:
    """The flags in one word, each with the value that is attached to it."""
    if word.startswith("--"):
        flag, sign, text = word.partition("=")
        yield flag, text if sign else None
        return
    for end in range(2, len(word) + 1):
        flag = f"-{word[end - 1]}"
        if end < len(word) and (word[end] == "=" or flag not in known or known[flag].metavar):
            yield flag, word[end:].removeprefix("=")
            return
        yield flag, None


def _next_value(flag: Parameter, rest: deque[str]) -> str | None:
    if flag.metavar and rest and (flag.implied is None or rest[0][:1] != "-"):
        return rest.popleft()
    return flag.implied


def _suggest(word: str, known: Sequence[str]) -> str:
    import difflib  # noqa: PLC0415 - slow to load, rarely needed

    near = difflib.get_close_matches(word, known, _SUGGESTIONS_MAX, _SIMILARITY_MIN)
    return f" Did you mean {' or '.join(near)}?" if near else ""


def bind(level: Level) -> Callable[[], None]:
    """Checks and converts the values of a level; returns the call of its command.

    Raises:
        UsageError: the command line is invalid.
    """
    command = level.command
    try:
        given = _given(level)
        values = {
            one.name: given[one.name] if one.name in given else _default(one)
            for one in command.parameters
        }
    except ValueError as error:
        raise wrong_usage(str(error), exit_code=command.usage_exit_code) from None

    def call() -> None:
        declared = {one.name: one for one in command.parameters}
        for one in (declared[name] for name in given):
            if given[one.name] and given.get(one.overridden_by):
                other = declared[one.overridden_by].label
                echo(f"WARNING: {one.label} has no effect with {other}", err=True)
            if one.action:
                one.action(given[one.name])
        passed = [name for name, one in declared.items() if not (one.action or one.refusal)]
        command.function(**{name: values[name] for name in passed})

    return call


def _given(level: Level) -> dict[str, Any]:
    """The values on the command line, by name."""
    if level.error:
        raise ValueError(level.error)
    found: dict[str, Any] = {}
    for one, text in (*level.flags, *_place_arguments(level)):
        if text is None:
            raise ValueError(f"Option '{one.label}' requires an argument.")
        if one.multiple:
            found.setdefault(one.name, []).append(_convert(one, text))
        else:
            found[one.name] = _convert(one, text)
    repeated = {one.name for one in level.command.parameters if one.multiple}
    return {name: tuple(value) if name in repeated else value for name, value in found.items()}


def _place_arguments(level: Level) -> Iterator[tuple[Parameter, str]]:
    words, names = level.arguments, level.command.subcommands
    if names:
        if words and words[0] not in names:
            hint = (
                _suggest(words[0], names)
                or " docs/reference/limits.md lists what is not supported."
            )
            raise ValueError(f"No such command {words[0]!r}.{hint}")
        return
    for one in (one for one in level.command.parameters if not one.flags):
        if one.required and not words:
            raise ValueError(f"Missing argument '{one.label}'.")
        count = len(words) if one.multiple else 1
        yield from ((one, word) for word in words[:count])
        words = words[count:]
    if words:
        raise ValueError(f"Unexpected extra argument: {' '.join(words)}")


def _default(one: Parameter) -> object:
    value = os.environ.get(one.envvar) or one.default
    return () if one.multiple else _convert(one, value) if isinstance(value, str) else value


def _convert(one: Parameter, text: str) -> object:
    if one.choices and text.lower() not in one.choices:
        raise ValueError(
            f"Invalid value for {one.label}: {text!r} is not one of {', '.join(one.choices)}"
        )
    try:
        return one.read(text.lower() if one.choices else text)
    except ValueError as error:
        raise ValueError(f"Invalid value for {one.label}: {error}") from None
