"""Flag tables: each flag with the field of the request that it sets. Pure.

A setting has one value; a collection is a flag that may be given several times.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import Parameter, option, repeatable, switch

Spec = dict[str, Any]


class Setting(NamedTuple):
    """A flag with one value."""

    flag: str
    path: tuple[str, ...]
    read: Callable[[str], Any] = str
    short: str = ""
    help: str = ""
    is_switch: bool = False
    choices: tuple[str, ...] = ()


class Collection(NamedTuple):
    """A flag that may be given several times."""

    flag: str
    path: tuple[str, ...]
    read: Callable[[str], Any] = str
    """One given text to one item; to ``(key, value)`` where the collection is a map."""
    key: Callable[[Any], Any] = lambda item: item
    """Identifies an item: adding one replaces an existing one with the same key."""
    without: Callable[[Any, str], Any] | None = None
    """The items that one value of ``-rm`` leaves; None removes the item with that key."""
    removes_last: bool = False
    """Whether ``-rm`` also removes what ``-add`` adds in the same command."""
    short: str = ""
    help: str = ""
    is_map: bool = False
    many: bool = False
    """Whether one value yields several items, such as a port range."""
    last_counts: bool = False
    """Whether the last of several items with the same key wins."""


_REMOVED = {
    "publish": "published ports by their target port",
    "secret": "secrets by name",
    "config": "configs by name",
}
"""What ``-rm`` takes, where the help of ``-add`` does not say it."""
METAVARS: dict[Callable[[str], Any], str] = {
    arguments.duration: "DURATION",
    arguments.duration_as_written: "DURATION",
    arguments.size: "BYTES",
    arguments.swap: "BYTES",
    arguments.cpus: "DECIMAL",
    arguments.ratio: "RATIO",
    arguments.whole: "NUMBER",
    arguments.count: "NUMBER",
    arguments.count_as_text: "NUMBER",
}
"""What ``--help`` shows for a flag's value, by how it is read."""


_COMPLETIONS = {
    "config": "config",
    "network": "network",
    "secret": "secret",
    "volumes-from": "container",
}


def option_of(row: Setting | Collection) -> Parameter:
    """The flag of a row. Its value stays a text, which ``apply_settings`` or ``add`` reads."""
    flags = f"-{row.short} --{row.flag}" if row.short else f"--{row.flag}"
    if isinstance(row, Collection):
        return repeatable(f"{flags} LIST", row.help, completes=_COMPLETIONS.get(row.flag))
    if row.is_switch:
        return switch(flags, row.help, default=None)
    if row.choices:
        return option(flags, row.help, choices=row.choices)
    return option(f"{flags} {METAVARS.get(row.read, 'STRING')}", row.help)


def add_and_remove_options(row: Collection) -> tuple[Parameter, Parameter]:
    """The flags ``--NAME-add`` and ``--NAME-rm`` of an update; the row's help is a noun phrase."""
    text = row.help if row.help[1].isupper() else row.help[0].lower() + row.help[1:]
    kind = _COMPLETIONS.get(row.flag)
    removed = _REMOVED.get(row.flag) or re.split("[:,] ", text)[0]
    return (
        repeatable(f"--{row.flag}-add LIST", f"Add or update {text}", completes=kind),
        repeatable(f"--{row.flag}-rm LIST", f"Remove {removed}", completes=kind),
    )


def given_flags(options: Mapping[str, Any]) -> dict[str, Any]:
    """The options that were given, by the names of the flag tables."""
    return {
        name.replace("_", "-"): value for name, value in options.items() if value not in (None, ())
    }


def apply_settings(spec: Spec, settings: Iterable[Setting], given: Mapping[str, Any]) -> None:
    """Sets the fields of the given flags.

    Raises:
        ValueError: one of them is not of its form.
    """
    for setting in settings:
        if setting.flag not in given:
            continue
        value = given[setting.flag]
        if setting.is_switch and setting.read is not str and not value:
            continue
        is_value = setting.is_switch and setting.read is str
        section(spec, setting.path)[setting.path[-1]] = (
            value if is_value else read(setting.flag, setting.read, str(value))
        )


def section(spec: Spec, path: tuple[str, ...]) -> dict[str, Any]:
    """The parent object of a path's last name, created if missing."""
    found = spec
    for key in path[:-1]:
        if found.get(key) is None:
            found[key] = {}
        found = found[key]
    return found


def read(flag: str, reader: Callable[[str], Any], text: str) -> Any:  # noqa: ANN401 - the flag's own type
    """Parses a value; errors name the flag."""
    try:
        return reader(arguments.sendable(text))
    except ValueError as error:
        raise ValueError(f"--{flag}: {error}") from None


def items(collection: Collection, texts: Sequence[str]) -> list[Any]:
    """Parses the values of a repeatable flag."""
    found = [read(collection.flag, collection.read, text) for text in texts]
    return [item for several in found for item in several] if collection.many else found


def add(spec: Spec, collection: Collection, texts: Sequence[str]) -> None:
    """Adds items; they replace existing ones with the same key. An item that exists keeps its position."""
    if not texts:
        return
    place, name = section(spec, collection.path), collection.path[-1]
    if collection.is_map:
        place[name] = dict(place.get(name) or {}) | dict(items(collection, texts))
        return
    fresh = items(collection, texts)
    if collection.last_counts:
        fresh = list({collection.key(item): item for item in fresh}.values())
    replaced = [collection.key(item) for item in fresh]
    present = place.get(name) or []
    kept = [item for item in present if item in fresh or collection.key(item) not in replaced]
    place[name] = kept + [item for item in fresh if item not in kept]


def remove(spec: Spec, collection: Collection, texts: Sequence[str]) -> None:
    """Removes items."""
    for text in texts:
        place, name = section(spec, collection.path), collection.path[-1]
        present: Any = place.get(name) or ({} if collection.is_map else [])
        if collection.without is not None:
            place[name] = read(f"{collection.flag}-rm", partial(collection.without, present), text)
        elif collection.is_map:
            place[name] = {key: value for key, value in present.items() if key != text}
        else:
            place[name] = [item for item in present if collection.key(item) != text]


def add_and_remove(spec: Spec, collection: Collection, given: Mapping[str, Any]) -> None:
    """Applies the flags ``--NAME-add`` and ``--NAME-rm``."""
    steps = [(remove, "rm"), (add, "add")]
    for step, suffix in reversed(steps) if collection.removes_last else steps:
        step(spec, collection, given.get(f"{collection.flag}-{suffix}", ()))
