"""Log drivers and their options: validates them, and says where a container's output goes and in which format. Pure.

How to add a driver: a table of its options here, a form in ``worker.runtime.supervisor.log_file`` or a sink in
``worker.runtime.supervisor.journald``, and a reader in ``log_files`` or beside ``journal_reader``.
"""

import logging
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from common.errors import InvalidInputError, NotImplementedHereError
from common.model.container_spec import LOG_DRIVERS, Driver
from common.text import numbers, regex
from worker.containers.record import Container
from worker.runtime.bundle import LogOptions

JSON_FILE: Final = "json-file"
LOCAL: Final = "local"
JOURNALD: Final = "journald"
NONE: Final = "none"
DRIVERS: Final = LOG_DRIVERS
JOURNAL_SOCKET: Final = "/run/systemd/journal/socket"

DEFAULT_LOG_BYTES_MAX: Final = 10 * 1000 * 1000
DEFAULT_LOG_FILES_MAX: Final = 3
LOCAL_LOG_BYTES_MAX: Final = 20 * 1000 * 1000
LOCAL_LOG_FILES_MAX: Final = 5
LOG_FILES_MAX: Final = 1000
PATTERN_CHARACTERS_MAX: Final = 256
_SHORT_ID: Final = 12
_PLACEHOLDERS: Final = frozenset(
    {"ID", "FullID", "Name", "ImageID", "ImageFullID", "ImageName", "DaemonName"}
)
_PLACEHOLDER: Final = re.compile(r"\{\{\s*\.([A-Za-z]+)\s*\}\}")
_OF_DELIVERY: Final = frozenset({"mode", "max-buffer-size"})
_OF_ATTRIBUTES: Final = frozenset({"tag", "labels", "labels-regex", "env", "env-regex"})
_OF_FILES: Final = frozenset({"max-size", "max-file", "compress"})
_OF_ENTRIES: Final = frozenset(
    {"MESSAGE", "PRIORITY", "SYSLOG_TIMESTAMP", "CONTAINER_PARTIAL_MESSAGE"}
)
"""Fields of the journal that ``worker.runtime.supervisor.journald`` writes: no label may add a second one."""
_OPTIONS: Final = {
    JSON_FILE: _OF_FILES | _OF_ATTRIBUTES | _OF_DELIVERY,
    LOCAL: _OF_FILES | _OF_ATTRIBUTES | _OF_DELIVERY,
    JOURNALD: _OF_ATTRIBUTES | _OF_DELIVERY,
    NONE: _OF_DELIVERY,
}
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogFacts:
    """What the options ``tag``, ``labels`` and ``env`` can refer to."""

    placeholders: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    env: Mapping[str, str] = field(default_factory=dict)


def driver_name(driver: Driver | None) -> str:
    """The driver's name, with the default one."""
    return (driver.name if driver else "") or JSON_FILE


def log_file_name(driver: Driver | None, container_id: str) -> str:
    """The name of the log file in the container's directory; for json-file it is Docker's."""
    return f"{container_id}-json.log" if driver_name(driver) == JSON_FILE else "container.log"


def facts_of(container: Container) -> LogFacts:
    """What log options can refer to, for a container."""
    config = container.config
    return LogFacts(
        placeholders={
            "ID": container.id[:_SHORT_ID],
            "FullID": container.id,
            "Name": config.name,
            "ImageID": container.image_id.removeprefix("sha256:")[:_SHORT_ID],
            "ImageFullID": container.image_id,
            "ImageName": config.spec.image,
            "DaemonName": "swarmd",
        },
        labels=config.labels,
        env=dict(line.split("=", 1) for line in container.env if "=" in line),
    )


def log_options_of(
    driver: Driver | None, *, path: str, facts: LogFacts | None = None
) -> LogOptions:
    """Validates driver and options: path, rotation, and attributes of each line.

    With ``facts`` the options are stored ones, whose patterns may have Python's syntax, as in release 0.1.0.

    Raises:
        InvalidInputError: a driver or an option that there is not.
        NotImplementedHereError: an option that is refused.
    """
    name = driver_name(driver)
    options: Mapping[str, str] = driver.options if driver else {}
    known = _OPTIONS.get(name)
    if known is None:
        raise InvalidInputError(f"logger: no log driver named '{name}' is registered")
    for option in options:
        if option not in known:
            raise InvalidInputError(f"unknown log opt '{option}' for {name} log driver")
    _check_delivery(options)
    attributes = _attributes(options, facts or LogFacts(), is_stored=facts is not None)
    if name == NONE:
        return LogOptions(path="", driver=NONE)
    if name == JOURNALD:
        fields = _journal_fields(facts or LogFacts(), attributes)
        return LogOptions(path=JOURNAL_SOCKET, driver=JOURNALD, attributes=fields)
    is_local = name == LOCAL
    return LogOptions(
        path=path,
        max_bytes=_bytes(
            options, "max-size", LOCAL_LOG_BYTES_MAX if is_local else DEFAULT_LOG_BYTES_MAX
        ),
        max_files=_files(options, LOCAL_LOG_FILES_MAX if is_local else DEFAULT_LOG_FILES_MAX),
        driver=name,
        attributes=attributes,
    )


def _check_delivery(options: Mapping[str, str]) -> None:
    """Validates ``mode``. Logging never blocks a container: "blocking" is accepted, as no output is lost."""
    mode = options.get("mode", "")
    if mode not in ("", "blocking", "non-blocking"):
        raise InvalidInputError(f"logger: logging mode not supported: {mode}")
    if "max-buffer-size" in options:
        if mode != "non-blocking":
            raise InvalidInputError(
                "logger: max-buffer-size option is only supported with 'mode=non-blocking'"
            )
        _bytes(options, "max-buffer-size", 0)
    if options.get("compress", "false").lower() not in ("false", "0", "f"):
        raise NotImplementedHereError("compressed log files (compress=true) are not available")


def _files(options: Mapping[str, str], default: int) -> int:
    files = options.get("max-file", str(default))
    if not files.isascii() or not files.isdigit() or not 1 <= int(files) <= LOG_FILES_MAX:
        raise InvalidInputError(
            f"invalid value for max-file: {files}", hint=f"use a number from 1 to {LOG_FILES_MAX}"
        )
    return int(files)


def _bytes(options: Mapping[str, str], option: str, default: int) -> int:
    text = options.get(option)
    if text is None:
        return default
    if text == "-1":
        return 0
    if not (size := numbers.size_bytes(text, base=1000)):
        raise InvalidInputError(
            f"invalid value for {option}: {text}", hint="use a size such as 10m"
        )
    return size


# ------------------------------------------------------------------------------------ attributes


def _attributes(options: Mapping[str, str], facts: LogFacts, *, is_stored: bool) -> dict[str, str]:
    attributes = _chosen(options, "labels", facts.labels, is_stored=is_stored)
    attributes |= _chosen(options, "env", facts.env, is_stored=is_stored)
    if "tag" in options:
        attributes["tag"] = tag_of(options["tag"], facts)
    return attributes


def _chosen(
    options: Mapping[str, str], option: str, values: Mapping[str, str], *, is_stored: bool
) -> dict[str, str]:
    names = {name.strip() for name in options.get(option, "").split(",")}
    names.update(_matching(options, f"{option}-regex", values, is_stored=is_stored))
    return {key: value for key, value in values.items() if key in names}


def _matching(
    options: Mapping[str, str], option: str, keys: Iterable[str], *, is_stored: bool
) -> Iterable[str]:
    text = options.get(option, "")
    if not text:
        return ()
    if len(text) > PATTERN_CHARACTERS_MAX:
        raise InvalidInputError(f"{option} is longer than {PATTERN_CHARACTERS_MAX} characters")
    try:
        return filter(regex.matcher([text]), keys)
    except ValueError as error:
        if is_stored:
            with suppress(ValueError):
                return _matching_in_python_syntax(option, text, tuple(keys))
        raise InvalidInputError(f"invalid value for {option}: {text}: {error}") from error


@lru_cache(maxsize=16)  # the replicas of a service share the search and its warning
def _matching_in_python_syntax(option: str, text: str, keys: tuple[str, ...]) -> tuple[str, ...]:
    from common.text.python_regex import matching  # noqa: PLC0415 - rarely needed

    found, is_complete = matching(text, keys)
    if not is_complete:
        _log.warning(
            "%s %r is too slow: log lines may lack attributes; use RE2 syntax", option, text
        )
    elif keys:
        _log.warning("%s %r uses Python syntax, which is deprecated; use RE2 syntax", option, text)
    return tuple(found)


def tag_of(template: str, facts: LogFacts) -> str:
    """A tag with its placeholders filled in: ``{{.Name}}/{{.ID}}``.

    Raises:
        InvalidInputError: there is no such placeholder.
    """

    def fill(match: re.Match[str]) -> str:
        name = match.group(1)
        if name not in _PLACEHOLDERS:
            raise InvalidInputError(f"invalid log tag {template!r}: unknown field .{name}")
        return facts.placeholders.get(name, "")

    filled = _PLACEHOLDER.sub(fill, template)
    if "{{" in filled:
        raise InvalidInputError(f"invalid log tag {template!r}")
    return filled


def _journal_fields(facts: LogFacts, attributes: Mapping[str, str]) -> dict[str, str]:
    """The fields of Docker's journald driver."""
    known = facts.placeholders
    tag = attributes.get("tag") or known.get("ID", "")
    chosen = {
        re.sub(r"[^A-Z0-9_]", "_", key.upper()).lstrip("_"): value
        for key, value in attributes.items()
        if key != "tag"
    }
    return {
        **{key: value for key, value in chosen.items() if key and key not in _OF_ENTRIES},
        "CONTAINER_ID": known.get("ID", ""),
        "CONTAINER_ID_FULL": known.get("FullID", ""),
        "CONTAINER_NAME": known.get("Name", ""),
        "CONTAINER_TAG": tag,
        "IMAGE_NAME": known.get("ImageName", ""),
        "SYSLOG_IDENTIFIER": tag,
    }
