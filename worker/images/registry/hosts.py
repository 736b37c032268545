"""The hosts that serve a registry's content: its mirrors in order, then the registry. Parses ``hosts.toml``. Pure."""

import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from yarl import URL

from common.errors import InvalidInputError
from common.images.reference import DEFAULT_DOMAIN

HUB: Final = URL("https://registry-1.docker.io/v2")
HOSTS_FILE: Final = "hosts.toml"

PULL: Final = "pull"
RESOLVE: Final = "resolve"
PUSH: Final = "push"
CAPABILITIES: Final = frozenset({PULL, RESOLVE, PUSH})
"""containerd's: to give content by digest, to say what a tag is now, to take content."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """CA certificates, client certificate and verification for a host."""

    authorities: tuple[Path, ...] = ()
    """Beside those of the system."""
    certificates: tuple[tuple[Path, Path], ...] = ()
    """Each with its key."""
    skip_verify: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A registry or a mirror."""

    url: URL
    """Of its API, with ``/v2``."""
    tls: Tls = Tls()
    capabilities: frozenset[str] = CAPABILITIES
    mirrored: str = ""
    """The registry that it is a mirror of; it gets none of that one's credentials. Empty: the registry itself."""
    headers: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """Sent to this host only."""
    has_scheme: bool = False
    """Whether HTTPS or HTTP is said; else an insecure registry is tried with both."""
    leads_to_node: bool = False
    """Whether its answers may lead to addresses of this node: only where it is at one itself."""


def registry_url(registry: str) -> URL:
    """Where a registry is unless a file says otherwise."""
    return HUB if registry == DEFAULT_DOMAIN else URL(f"https://{registry}/v2")


def hosts_of(
    registry: str, mirrors: Sequence[str], tls: Tls, text: str, directory: Path
) -> tuple[Host, ...]:
    """The hosts to ask in order, the registry itself last.

    ``text`` is that of ``hosts.toml`` in ``directory``, ``tls`` the certificates beside it.

    Raises:
        InvalidInputError: the file cannot be used, with its path.
    """
    own = Host(url=registry_url(registry), tls=tls)
    listed: tuple[Host, ...] = ()
    if text:
        try:
            own, listed = _read(tomllib.loads(text), own, registry, directory)
        except (ValueError, TypeError, AttributeError, RecursionError) as error:
            raise InvalidInputError(f"invalid {directory / HOSTS_FILE}: {error}") from None
    if registry == DEFAULT_DOMAIN:
        listed += tuple(
            Host(
                url=host_url(mirror),
                mirrored=registry,
                has_scheme=True,
                capabilities=frozenset({PULL, RESOLVE}),
            )
            for mirror in mirrors
        )
    return (*listed, own)


def _read(
    raw: Mapping[str, Any], own: Host, registry: str, directory: Path
) -> tuple[Host, tuple[Host, ...]]:
    hosts = raw.get("host") or {}
    if not isinstance(hosts, Mapping):
        raise TypeError('specify hosts as [host."https://mirror.example"]')
    if server := raw.get("server"):
        own = replace(own, url=host_url(str(server), raw), has_scheme=True)
    own = _settled(own, raw, directory)
    listed = []
    for address, settings in hosts.items():
        url = host_url(str(address), settings)
        host = _settled(Host(url=url, mirrored=registry, has_scheme=True), settings, directory)
        if url == own.url:  # the registry itself, in its place among the mirrors
            host = replace(host, mirrored="", tls=host.tls if host.tls != Tls() else own.tls)
        listed.append(host)
    return own, tuple(listed)


def _settled(host: Host, raw: Mapping[str, Any], directory: Path) -> Host:
    capabilities = raw.get("capabilities")
    if capabilities is not None:
        if not isinstance(capabilities, list) or not CAPABILITIES.issuperset(
            map(str, capabilities)
        ):
            raise ValueError(f"valid capabilities are {', '.join(sorted(CAPABILITIES))}")
        host = replace(host, capabilities=frozenset(map(str, capabilities)))
    headers = raw.get("header") or {}
    authorities = tuple(directory / path for path in _strings(raw.get("ca"), "ca"))
    certificates = tuple(_pairs(raw.get("client"), directory))
    return replace(
        host,
        headers=tuple(
            (str(name), value)
            for name, given in headers.items()
            for value in _strings(given, "header")
        ),
        tls=Tls(
            authorities=authorities or host.tls.authorities,
            certificates=certificates or host.tls.certificates,
            skip_verify=raw.get("skip_verify") is True,
        ),
    )


def _pairs(raw: object, directory: Path) -> list[tuple[Path, Path]]:
    """``client`` is a file with both, several of them, or pairs of certificate and key."""
    items = raw if isinstance(raw, list) else [raw] if raw else []
    pairs = []
    for item in items:
        names = _strings(item, "client")
        if not names or len(names) > 2:  # noqa: PLR2004 - a certificate and its key
            raise ValueError("client must be a file or a list of [certificate, key]")
        pairs.append((directory / names[0], directory / names[-1]))
    return pairs


def _strings(raw: object, name: str) -> tuple[str, ...]:
    items: list[object] = raw if isinstance(raw, list) else [raw] if raw else []
    texts = tuple(item for item in items if isinstance(item, str))
    if len(texts) < len(items):
        raise TypeError(f"{name} must be a string or a list of strings")
    return texts


def host_url(address: str, settings: Mapping[str, Any] | None = None) -> URL:
    """The address of a host's API: ``/v2`` is added unless ``override_path`` says that the path is complete.

    Raises:
        ValueError: it is none.
    """
    url = URL(address if "://" in address else f"https://{address}")
    if url.scheme not in ("http", "https") or not url.raw_host or url.query_string or url.fragment:
        raise ValueError(f"{address!r} is not a valid registry address")
    if url.raw_user or url.raw_password:
        raise ValueError(f"the address of {url.raw_host} contains a password: use a header")
    if settings and settings.get("override_path") is True:
        return url
    path = url.raw_path.rstrip("/")
    return url.with_path(path if path.endswith("/v2") else f"{path}/v2", encoded=True)
