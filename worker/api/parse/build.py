"""Parses the parameters of ``POST /build``. Pure."""

import base64
import binascii
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol, TypeVar

from common.errors import InvalidInputError, NotImplementedHereError
from common.images.reference import DEFAULT_DOMAIN, Reference, parse_reference
from common.images.registry_auth import Credentials, credentials_of
from common.model.container_spec import Ulimit
from common.model.engine_json import parse
from worker.api.parse.build_outputs import Exporter, FileOutput, Outputs, parse_outputs
from worker.api.parse.resources import check_resources
from worker.api.parse.wire import WireResources
from worker.build.interfaces import BuildOptions
from worker.runtime.bundle import CgroupLimits

T = TypeVar("T")

REGISTRY_CONFIG_HEADER: Final = "X-Registry-Config"
HUB_HOSTS: Final = frozenset({"index.docker.io", "registry-1.docker.io", "docker.io"})
BUILDKIT: Final = "2"
_FALSE: Final = frozenset({"", "0", "no", "false", "none"})
"""What Docker takes for false; anything else is true."""
PARAMETERS: Final = frozenset(
    """buildargs buildid cachefrom cgroupparent contexts cpuperiod cpuquota cpusetcpus cpusetmems cpushares dockerfile
    extrahosts forcerm isolation labels memory memswap networkmode nocache nocachefilter outputs platform progress pull
    q remote rm securityopt session shmsize squash t target ulimits version""".split()  # noqa: SIM905 - one per line is longer
)


class Query(Protocol):
    """The parameters of a request."""

    def get(self, key: str, default: str, /) -> str:
        """The first value of a parameter."""
        ...

    def __iter__(self) -> Iterator[str]:
        """The names."""
        ...

    def getall(self, key: str, default: list[str], /) -> Sequence[str]:
        """All values of a parameter."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildRequest:
    """A build as a client asks for it."""

    options: BuildOptions
    remote: str = ""
    """Where its files are; "" is the request's body."""
    is_quiet: bool = False
    """Whether only the image's id is wanted."""
    build_id: str = ""
    """By which ``POST /build/cancel`` knows it."""
    session: str = ""
    """The secrets of the client (``worker.api.build_session``)."""
    wants_steps: bool = False
    """Whether the answer tells of steps, for a display, instead of the text that Docker's builder writes."""
    files: tuple[FileOutput, ...] = ()
    warnings: tuple[str, ...] = ()


def build_request(query: Query, registry_config: str, *, cpus: int) -> BuildRequest:
    """Parses the parameters, and the header ``X-Registry-Config``. ``cpus`` is how many the machine has.

    Raises:
        InvalidInputError: they cannot be.
        NotImplementedHereError: they could be, but not here.
    """
    if (version := query.get("version", "")) not in ("", "1", BUILDKIT):
        raise InvalidInputError(f"invalid build version {version!r}")
    if query.get("isolation", "") not in ("", "default"):
        raise InvalidInputError(f"Unsupported isolation: {query.get('isolation', '')!r}")
    outputs = parse_outputs(_exporters(query), client_pushes=False)
    if outputs.files and not query.get("session", ""):
        raise InvalidInputError(
            "the outputs local and tar require a session", hint="use buildx or swarmctl build"
        )
    if is_true(query, "squash"):
        raise InvalidInputError("squash is only supported with experimental mode")
    limits, ulimits = _limits(query, cpus)
    network = query.get("networkmode", "")
    if network.startswith("container:"):
        raise NotImplementedHereError("a build cannot join the network of a container")
    options = BuildOptions(
        dockerfile=query.get("dockerfile", "") or "Dockerfile",
        target=query.get("target", ""),
        names=names_of(query.getall("t", [])),
        args={
            name: None if value is None else str(value)
            for name, value in json_of(query, "buildargs", dict).items()
        },
        labels=texts(json_of(query, "labels", dict), "labels"),
        platform=query.get("platform", ""),
        is_cached=not is_true(query, "nocache"),
        cache_from=_strings(query, "cachefrom"),
        pulls=is_true(query, "pull"),
        network=network,
        extra_hosts=_extra_hosts(query),
        limits=limits,
        cgroup_parent=query.get("cgroupparent", ""),
        shm_size_bytes=_shm_size(query),
        ulimits=ulimits,
        security_options=_security_options(query),
        credentials=registry_credentials(registry_config),
        contexts=texts(json_of(query, "contexts", dict), "contexts"),
        uncached_stages=frozenset(
            name.lower() for name in query.getall("nocachefilter", []) if name
        ),
    )
    return BuildRequest(
        options=with_outputs(options, outputs),
        remote=query.get("remote", ""),
        is_quiet=is_true(query, "q"),
        build_id=query.get("buildid", ""),
        session=query.get("session", ""),
        wants_steps=query.get("progress", "") == "steps",
        files=outputs.files,
        warnings=(*outputs.warnings, *_warnings(query)),
    )


def with_outputs(options: BuildOptions, outputs: Outputs) -> BuildOptions:
    """Adds what the outputs say about the image.

    Raises:
        InvalidInputError: a name is invalid.
    """
    names = tuple(dict.fromkeys((*options.names, *names_of(outputs.names))))
    epoch = {"SOURCE_DATE_EPOCH": outputs.epoch} if outputs.epoch else {}
    return replace(
        options,
        names=names,
        args={**options.args, **epoch},
        stores_image=outputs.has_image or bool(names),
    )


def _exporters(query: Query) -> list[Exporter]:
    found: list[Exporter] = []
    for one in filter(None, json_of(query, "outputs", list)):
        attributes = (one.get("Attrs") or {}) if isinstance(one, dict) else None
        if not isinstance(attributes, dict):
            raise InvalidInputError(
                "invalid parameter outputs: expected objects with Type and Attrs"
            )
        found.append((str(one.get("Type") or "moby"), texts(attributes, "outputs")))
    return found or [("moby", {})]


def _warnings(query: Query) -> Iterator[str]:
    for name in sorted(set(query) - PARAMETERS):
        if query.get(name, "") not in ("", "null"):
            yield f"the parameter {name} is not supported and was ignored"
    if query.get("rm", "") and not is_true(query, "rm"):
        yield "rm=false has no effect: intermediate containers are always removed"


def _strings(query: Query, name: str) -> tuple[str, ...]:
    return tuple(map(str, filter(None, json_of(query, name, list))))


def _security_options(query: Query) -> tuple[str, ...]:
    """Docker's clients repeat the parameter; swarmctl sends a JSON array."""
    given = query.getall("securityopt", [])
    if any(text == "null" or text.startswith("[") for text in given):
        return _strings(query, "securityopt")
    return tuple(filter(None, given))


def _shm_size(query: Query) -> int:
    size = number(query, "shmsize")
    if size < 0:
        raise InvalidInputError("SHM size can not be less than 0")
    return size


def names_of(texts: Sequence[str]) -> tuple[Reference, ...]:
    """The image's names, each once.

    Raises:
        InvalidInputError: one is none, or has a digest.
    """
    names: dict[Reference, None] = {}
    for text in filter(None, texts):
        name = parse_reference(text)
        if name.digest:
            raise InvalidInputError("refusing to create a tag with a digest reference")
        names[name.tagged()] = None
    return tuple(names)


def registry_credentials(header: str) -> Mapping[str, Credentials]:
    """The credentials of ``X-Registry-Config``, by the registry's name as images have it.

    Raises:
        InvalidInputError: it is none. The message does not repeat it.
    """
    if not header.strip():
        return {}
    text = header.strip().rstrip("=").replace("+", "-").replace("/", "_")
    try:
        raw = json.loads(base64.urlsafe_b64decode(text + "=" * (-len(text) % 4)))
    except (ValueError, binascii.Error, RecursionError):
        raw = text
    if raw is None:  # Go's encoding of no credentials
        return {}
    if not isinstance(raw, dict):
        raise InvalidInputError(
            f"invalid {REGISTRY_CONFIG_HEADER}: expected a base64-encoded JSON object"
        )
    return {_domain(str(server)): credentials_of(given) for server, given in raw.items()}


def _domain(server: str) -> str:
    host = server.partition("://")[2 if "://" in server else 0].partition("/")[0].lower()
    return DEFAULT_DOMAIN if host in HUB_HOSTS else host


def is_true(query: Query, name: str) -> bool:
    """A boolean, as Docker reads it."""
    return query.get(name, "").strip().lower() not in _FALSE


def number(query: Query, name: str) -> int:
    """A whole number; 0 when it is absent or null.

    Raises:
        InvalidInputError: not a number.
    """
    text = query.get(name, "")
    try:
        return 0 if text in ("", "null") else int(text)
    except ValueError:
        raise InvalidInputError(
            f"invalid value {text!r} for parameter {name}: not a number"
        ) from None


def json_of(query: Query, name: str, kind: type[T]) -> T:
    """A parameter that is JSON; empty when it is absent or null.

    Raises:
        InvalidInputError: something else.
    """
    text = query.get(name, "")
    try:
        found = json.loads(text) if text else None
    except (ValueError, RecursionError) as error:
        raise InvalidInputError(f"invalid parameter {name}: {error}") from None
    if found is None:
        return kind()
    if not isinstance(found, kind):
        raise InvalidInputError(f"invalid parameter {name}: not a JSON {_KINDS[kind]}")
    return found


_KINDS: Final[Mapping[Any, str]] = {dict: "object", list: "array"}


def texts(found: Mapping[str, Any], name: str) -> Mapping[str, str]:
    """Texts by name; null is the empty one, as in Go.

    Raises:
        InvalidInputError: one is something else.
    """
    if not all(isinstance(value, str | None) for value in found.values()):
        raise InvalidInputError(f"invalid parameter {name}: a value is not a string")
    return {key: value or "" for key, value in found.items()}


def _extra_hosts(query: Query) -> tuple[str, ...]:
    """Each "name:address"; clients repeat the parameter, or separate them by commas."""
    given = (text for text in query.getall("extrahosts", []) if text not in ("null", "[]"))
    hosts = [one.strip() for text in given for one in text.split(",")]
    for host in filter(None, hosts):
        name, _, address = host.replace("=", ":", 1).partition(":")
        if not name or not address:
            raise InvalidInputError(f"bad format for add-host: {host!r}")
    return tuple(filter(None, hosts))


def _limits(query: Query, cpus: int) -> tuple[CgroupLimits, tuple[Ulimit, ...]]:
    ulimits = parse(
        tuple[Ulimit, ...],
        [one for one in json_of(query, "ulimits", list) if one is not None],
        "ulimits",
    )
    wire = WireResources(
        memory=number(query, "memory"),
        memory_swap=number(query, "memswap"),
        cpu_shares=number(query, "cpushares"),
        cpu_period=number(query, "cpuperiod"),
        cpu_quota=number(query, "cpuquota"),
        cpuset_cpus=query.get("cpusetcpus", ""),
        cpuset_mems=query.get("cpusetmems", ""),
        cgroup_parent=query.get("cgroupparent", ""),
        ulimits=ulimits,
    )
    check_resources(wire, cpus=cpus)
    limits = CgroupLimits(
        memory_bytes=wire.memory,
        memory_swap_bytes=wire.memory_swap,
        cpu_shares=wire.cpu_shares,
        cpu_period_us=wire.cpu_period or CgroupLimits().cpu_period_us,
        cpu_quota_us=max(0, wire.cpu_quota),
        cpuset_cpus=wire.cpuset_cpus,
        cpuset_mems=wire.cpuset_mems,
    )
    return limits, ulimits
