"""The daemon's registry settings, named as dockerd's: flags and validation."""

import argparse
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from common.errors import InvalidInputError
from common.text.numbers import digits
from worker.images.registry.hosts import host_url
from worker.images.registry.settings import (
    CONFIG_PATH,
    MAX_CONCURRENT_DOWNLOADS,
    MAX_CONCURRENT_UPLOADS,
    MAX_DOWNLOAD_ATTEMPTS,
)
from worker.images.registry.trust import is_network

PROXIES: Final = ("http-proxy", "https-proxy", "no-proxy")
"""Keys of ``proxies``, and flags; they default to the environment variables in capital or small letters."""
TRANSFERS_MAX: Final = 100
"""Limit of ``max-concurrent-downloads`` and ``-uploads``."""
ATTEMPTS_MAX: Final = 100
_HOST: Final = re.compile(r"(?:\[[0-9a-fA-F:]+\]|[a-zA-Z0-9][a-zA-Z0-9.-]*)(?::\d{1,5})?")


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Adds the flags to the parser."""
    add = parser.add_argument
    add(
        "--registry-mirror",
        action="append",
        metavar="URL",
        help="preferred registry mirror for Docker Hub; repeatable",
    )
    add(
        "--insecure-registry", action="append", metavar="HOST[:PORT]|CIDR",
        help="registry that may use HTTP or an untrusted certificate; repeatable",
    )  # fmt: skip
    add(
        "--registry-config-path", action="append", metavar="DIR",
        help="directory with registry certificates and hosts.toml files; repeatable (default "
        f"{', '.join(map(str, CONFIG_PATH))})",
    )  # fmt: skip
    for name, default, what in (
        ("downloads", MAX_CONCURRENT_DOWNLOADS, "maximum number of concurrent layer downloads"),
        ("uploads", MAX_CONCURRENT_UPLOADS, "maximum number of concurrent layer uploads"),
    ):
        add(f"--max-concurrent-{name}", metavar="N", help=f"{what} (default {default})")
    add(
        "--max-download-attempts",
        metavar="N",
        help=f"maximum download attempts for each layer (default {MAX_DOWNLOAD_ATTEMPTS})",
    )
    add("--http-proxy", metavar="URL", help="proxy for HTTP registries")
    add("--https-proxy", metavar="URL", help="proxy for HTTPS registries")
    add(
        "--no-proxy",
        metavar="HOSTS",
        help="comma-separated list of registries that bypass the proxy",
    )


def check_mirror(text: str) -> str:
    """Validates a mirror of Docker Hub.

    Raises:
        InvalidInputError: the address is invalid.
    """
    try:
        host_url(text if "://" in text else "")
    except ValueError:
        raise InvalidInputError(
            f"invalid registry-mirror {_without_user(text)!r}",
            hint="use a URL without credentials or a query, such as https://mirror.example",
        ) from None
    return text


def check_insecure(text: str) -> str:
    """Validates an insecure registry, or a range of addresses.

    Raises:
        InvalidInputError: it is neither.
    """
    if not _HOST.fullmatch(text) and not is_network(text):
        raise InvalidInputError(
            f"invalid insecure-registry {_without_user(text)!r}",
            hint="use a host without http://, such as registry.example:5000, or a subnet, such as 10.1.0.0/16",
        )
    return text


def check_count(name: str, value: object, maximum: int) -> int:
    """Validates a number.

    Raises:
        InvalidInputError: it is no number, or out of range.
    """
    number = digits(value) if isinstance(value, str) else value
    if type(number) is not int or not 1 <= number <= maximum:
        raise InvalidInputError(
            f"invalid {name} {value!r}", hint=f"use a number from 1 to {maximum}"
        )
    return number


def check_proxy(name: str, value: object) -> str | None:
    """Validates the address of a proxy, or the list of hosts of ``no-proxy``; None uses the environment.

    Raises:
        InvalidInputError: it is invalid. The message does not repeat it, as it may contain a password.
    """
    if value is None:
        return None
    if not isinstance(value, str):
        raise InvalidInputError(f"{name} must be a string")
    scheme, sign, _ = value.partition("://")
    if name != "no-proxy" and sign and scheme not in ("http", "https"):
        raise InvalidInputError(f"invalid {name}", hint="as http://proxy.example:3128")
    return value


def split_proxies(raw: object) -> dict[str, Any]:
    """The settings in the ``proxies`` map of the configuration file.

    Raises:
        InvalidInputError: it is no map, or has other keys.
    """
    if not isinstance(raw, Mapping) or not set(raw) <= set(PROXIES):
        raise InvalidInputError(
            "invalid proxies", hint=f"use a map with the keys {', '.join(PROXIES)}"
        )
    return {str(key).replace("-", "_"): value for key, value in raw.items()}


def proxy_of(name: str, given: str | None, environment: Mapping[str, str]) -> str:
    """The setting, or else the environment variable, such as ``HTTP_PROXY`` or ``http_proxy``."""
    if given is not None:
        return given
    variable = name.replace("-", "_")
    return environment.get(variable.upper()) or environment.get(variable) or ""


def check_paths(
    values: tuple[str, ...], directory: Callable[[str, object], Path]
) -> tuple[Path, ...]:
    """Validates ``registry-config-path``: absolute directories, also colon-separated as in containerd."""
    return tuple(
        directory("registry-config-path", path)
        for value in values
        for path in value.split(":")
        if path
    )


def _without_user(text: str) -> str:
    return re.sub(r"//[^/]*@", "//", text)
