"""The daemon's settings: flags override ``swarmd.yaml``, whose keys are the flags' names without dashes."""

import argparse
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from cli.swarmd import retention_options
from cli.swarmd.registry_options import (
    ATTEMPTS_MAX,
    TRANSFERS_MAX,
    add_flags,
    check_count,
    check_insecure,
    check_mirror,
    check_paths,
    check_proxy,
    proxy_of,
    split_proxies,
)
from common.errors import InvalidInputError
from common.model.resources import GenericResource
from common.network.addresses import AddressPool, ip_network
from common.services.generic_resources import generic_resources
from common.system.log import LEVELS
from common.text.numbers import digits, seconds, whole
from common.version import VERSION
from worker.build.cache import DEFAULT_SIZE, cache_size
from worker.images.gc_policy import HIGH_PERCENT, LOW_PERCENT, GcPolicy
from worker.images.registry.settings import (
    CONFIG_PATH,
    MAX_CONCURRENT_DOWNLOADS,
    MAX_CONCURRENT_UPLOADS,
    MAX_DOWNLOAD_ATTEMPTS,
    RegistrySettings,
)
from worker.images.sharing.rate import DEFAULT_RATE, bytes_per_second
from worker.kernel.net.interface_name import is_interface_name
from worker.runtime.cdi_files import DIRECTORIES as CDI_DIRECTORIES

DEFAULT_CONFIG_FILE = Path("/etc/swarmd/swarmd.yaml")
MAX_CONFIG_BYTES = 1024 * 1024
SHARE_PORT = 7946
"""People who come from Docker Swarm have it open between their hosts."""
RELOADABLE = frozenset({"log_level", "label", "node_generic_resource", *retention_options.IMAGE_GC})
"""Settings that SIGHUP reloads; others need a restart."""
_STRINGS = (
    *("tlscacert", "tlscert", "tlskey", "log_level"),
    *("cgroup_parent", "userns_remap", "default_runtime", "bridge", "build_cache_size"),
    "metrics_addr",
)
_SWITCHES = ("tlsverify", "ip_forward_no_drop", "iptables", "change_tracking")
_PLURALS = {
    "cdi-spec-dirs": "cdi_spec_dir",
    "node-generic-resources": "node_generic_resource",
    "registry-mirrors": "registry_mirror",
    "insecure-registries": "insecure_registry",
}
"""Keys that are named as in Docker's ``daemon.json``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """All settings of the daemon."""

    data_root: Path = Path("/var/lib/swarmd")
    exec_root: Path = Path("/run/swarmd")
    host: tuple[str, ...] = ()
    """Where the API listens: ``unix://path`` or ``tcp://address:port``; empty is the socket below ``exec_root``."""
    tlsverify: bool = False
    tlscacert: str = ""
    tlscert: str = ""
    tlskey: str = ""
    log_level: str = "info"
    cgroup_parent: str = "/swarmd"
    userns_remap: str = ""
    """The user whose subordinate ids containers use: "default", "user", "user:group"; "" disables remapping."""
    default_runtime: str = "swarmd"
    """The runtime of containers that name none: swarmd's own, or an OCI runtime on PATH."""
    bridge: str = "swarmd0"
    ip_forward_no_drop: bool = False
    """If swarmd enables IP forwarding, whether the host also forwards packets that are not for containers."""
    iptables: bool = True
    """Whether swarmd adds rules to other firewalls on the host that accept containers' packets."""
    change_tracking: bool = True
    default_address_pool: tuple[AddressPool, ...] = ()
    label: tuple[str, ...] = ()
    """Engine labels, ``key=value``."""
    node_generic_resource: tuple[str, ...] = ()
    """Generic resources of the node: ``GPU=UUID1`` (named) or ``SSD=3`` (discrete)."""
    cdi_spec_dir: tuple[str, ...] = CDI_DIRECTORIES
    """Directories of CDI specifications; later ones take precedence."""
    registry_mirror: tuple[str, ...] = ()
    """Mirrors of Docker Hub."""
    insecure_registry: tuple[str, ...] = ()
    """Registries that may use HTTP or an untrusted certificate: host, host:port or CIDR."""
    registry_config_path: tuple[Path, ...] = CONFIG_PATH
    max_concurrent_downloads: int = MAX_CONCURRENT_DOWNLOADS
    max_concurrent_uploads: int = MAX_CONCURRENT_UPLOADS
    max_download_attempts: int = MAX_DOWNLOAD_ATTEMPTS
    build_cache_size: str = DEFAULT_SIZE
    """How much disk the build cache may take: "20GB", or "10%" of the disk."""
    image_gc_high_threshold: int = HIGH_PERCENT
    image_gc_low_threshold: int = LOW_PERCENT
    image_gc_max_age: str = "0"
    snapshot_interval: str = retention_options.SNAPSHOT_INTERVAL
    """The time between a manager's local snapshots; 0 disables them."""
    snapshot_retention: int = retention_options.SNAPSHOTS_KEPT
    share_port: int = SHARE_PORT
    """TCP port at which other nodes get images from this one; 0: only through the managers."""
    share_rate: str = DEFAULT_RATE
    """Bytes a second that this node gives to others of images; "0" is no limit."""
    metrics_addr: str = ""
    """``address:port`` of the Prometheus endpoint; "" disables it."""
    http_proxy: str | None = field(default=None, repr=False)
    https_proxy: str | None = field(default=None, repr=False)
    no_proxy: str | None = None
    """Proxies for registries; None uses the environment."""

    @property
    def listeners(self) -> tuple[str, ...]:
        """The addresses to listen on."""
        return self.host or (f"unix://{self.exec_root}/swarmd.sock",)

    @property
    def labels(self) -> dict[str, str]:
        """Engine labels by key."""
        return {key: value for key, _, value in (item.partition("=") for item in self.label)}

    @property
    def generic_resources(self) -> tuple[GenericResource, ...]:
        """The generic resources, parsed."""
        return generic_resources(self.node_generic_resource)

    @property
    def image_gc(self) -> GcPolicy:
        """The settings of image garbage collection."""
        return GcPolicy(
            high_percent=self.image_gc_high_threshold,
            low_percent=self.image_gc_low_threshold,
            age_seconds_max=seconds(self.image_gc_max_age),
        )

    @property
    def registries(self) -> RegistrySettings:
        """The settings of the registry client."""
        return RegistrySettings(
            mirrors=self.registry_mirror,
            insecure_registries=self.insecure_registry,
            config_path=self.registry_config_path,
            http_proxy=proxy_of("http-proxy", self.http_proxy, os.environ),
            https_proxy=proxy_of("https-proxy", self.https_proxy, os.environ),
            no_proxy=proxy_of("no-proxy", self.no_proxy, os.environ),
            max_concurrent_downloads=self.max_concurrent_downloads,
            max_concurrent_uploads=self.max_concurrent_uploads,
            max_download_attempts=self.max_download_attempts,
        )


def parse_arguments(arguments: Sequence[str]) -> tuple[Options, Path]:
    """Reads flags and the configuration file; returns the settings and the file's path.

    Raises:
        InvalidInputError: an unknown key or an invalid value.
        SystemExit: an invalid flag, ``--help`` or ``--version``, from argparse.
    """
    given = vars(_parser().parse_args(arguments))
    path = given.pop("config_file")
    return load(
        given, path or DEFAULT_CONFIG_FILE, required=path is not None
    ), path or DEFAULT_CONFIG_FILE


def load(flags: Mapping[str, Any], path: Path, *, required: bool) -> Options:
    """The settings from flags (None: not given), then the file, then defaults."""
    settings = dict(_read_file(path, required=required))
    settings |= {key: value for key, value in flags.items() if value is not None}
    return _checked(Options(**settings))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="swarmd",
        description="The swarmd daemon. Run one on each host of a cluster.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--version", action="version", version=f"swarmd {VERSION}")
    add(
        "--config-file",
        type=Path,
        metavar="FILE",
        help=f"YAML configuration file (default {DEFAULT_CONFIG_FILE})",
    )
    add(
        "--data-root",
        type=Path,
        metavar="DIR",
        help="root directory of persistent state (default /var/lib/swarmd)",
    )
    add(
        "--exec-root",
        type=Path,
        metavar="DIR",
        help="root directory of runtime state (default /run/swarmd)",
    )
    add(
        "-H", "--host", action="append", metavar="ADDRESS",
        help="API socket to listen on, unix://PATH or tcp://ADDRESS:PORT; repeatable",
    )  # fmt: skip
    add(
        "--tlsverify",
        action="store_const",
        const=True,
        help="use TLS and verify the client's certificate",
    )
    add("--tlscacert", metavar="FILE", help="trust client certificates signed only by this CA")
    add("--tlscert", metavar="FILE", help="path to the TLS certificate file")
    add("--tlskey", metavar="FILE", help="path to the TLS key file")
    add(
        "-l",
        "--log-level",
        type=_level,
        choices=LEVELS,
        help="logging level (default info)",
    )
    add(
        "--cgroup-parent",
        metavar="PATH",
        help="parent cgroup for all containers (default /swarmd)",
    )
    add(
        "--userns-remap",
        metavar="USER[:GROUP]",
        help="user/group for user namespaces",
    )
    add(
        "--default-runtime",
        metavar="NAME",
        help="default runtime for containers: swarmd, or an OCI runtime on PATH such as crun (default swarmd)",
    )
    add(
        "-b",
        "--bridge",
        metavar="NAME",
        help="bridge for the default network (default swarmd0)",
    )
    add(
        "--ip-forward-no-drop",
        action="store_const",
        const=True,
        help="do not drop other forwarded packets when swarmd enables IP forwarding",
    )
    add(
        "--iptables",
        type=_switch,
        nargs="?",
        const=True,
        metavar="true|false",
        help="add rules for containers to the host's other firewalls (default true)",
    )
    add(
        "--default-address-pool", action="append", metavar="base=CIDR,size=N",
        help="default address pool for node specific local networks; repeatable",
    )  # fmt: skip
    add(
        "--label",
        action="append",
        metavar="KEY=VALUE",
        help="set key=value labels to the daemon; repeatable",
    )
    add(
        "--node-generic-resource",
        action="append",
        metavar="NAME=VALUE",
        help="advertise user-defined resource, such as GPU=UUID1 or SSD=3; repeatable",
    )
    add(
        "--cdi-spec-dir",
        action="append",
        metavar="DIR",
        help="CDI specification directories to use (default /etc/cdi, /var/run/cdi); repeatable",
    )
    add(
        "--build-cache-size",
        metavar="SIZE",
        help="maximum size of the build cache, such as 20GB or a percentage of the disk (default "
        f"{DEFAULT_SIZE.replace('%', '%%')})",
    )
    add(
        "--share-port",
        type=int,
        metavar="PORT",
        help=f"TCP port for sharing images with other nodes (default {SHARE_PORT}; 0 to disable)",
    )
    add(
        "--share-rate",
        metavar="RATE",
        help="rate limit in bytes per second for sharing images with other nodes (default "
        f"{DEFAULT_RATE}; 0 for no limit)",
    )
    add(
        "--change-tracking", type=_switch, nargs="?", const=True, metavar="true|false",
        help="trace disk writes, so that syncs to standbys read only changed blocks (default true)",
    )  # fmt: skip
    retention_options.add_flags(parser)
    add(
        "--metrics-addr",
        metavar="ADDRESS:PORT",
        help="serve Prometheus metrics at this address, without authentication",
    )
    add_flags(parser)
    return parser


def _read_file(path: Path, *, required: bool) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            text = file.read(MAX_CONFIG_BYTES + 1)
    except FileNotFoundError:
        if required:
            raise InvalidInputError(f"configuration file {path} does not exist") from None
        return {}
    except OSError as error:
        raise InvalidInputError(
            f"cannot read configuration file {path}: {error.strerror}"
        ) from None
    if len(text) > MAX_CONFIG_BYTES:
        raise InvalidInputError(
            f"configuration file {path} is larger than {MAX_CONFIG_BYTES} bytes"
        )
    import yaml  # noqa: PLC0415 - 1 MiB that a daemon without a file does not need

    try:
        raw = yaml.safe_load(text) or {}
    except yaml.YAMLError as error:
        raise InvalidInputError(f"configuration file {path} is not valid YAML: {error}") from None
    if not isinstance(raw, dict):
        raise InvalidInputError(f"configuration file {path} must be a map of settings")
    proxies = raw.pop("proxies", None)
    settings = {_field_of(key, path): value for key, value in raw.items()}
    settings |= {} if proxies is None else split_proxies(proxies)
    return {key: value for key, value in settings.items() if value is not None}


def _field_of(key: object, path: Path) -> str:
    known = {item.name.replace("_", "-"): item.name for item in fields(Options)} | _PLURALS
    if key in known:
        return known[str(key)]
    import difflib  # noqa: PLC0415 - only needed for errors

    near = difflib.get_close_matches(str(key), known, n=1, cutoff=0.4)
    hint = f"did you mean {near[0]!r}?" if near else f"known keys: {', '.join(sorted(known))}"
    raise InvalidInputError(f"unknown key {str(key)!r} in {path}", hint=hint)


def _checked(raw: Options) -> Options:
    """Validates every setting and converts it to its type."""
    for name in _STRINGS:
        if not isinstance(getattr(raw, name), str):
            raise InvalidInputError(f"{name.replace('_', '-')} must be a string")
    level = _level(raw.log_level)
    if level not in LEVELS:
        raise InvalidInputError(
            f"invalid log-level {raw.log_level!r}", hint=f"use one of {', '.join(LEVELS)}"
        )
    for name in _SWITCHES:
        if not isinstance(getattr(raw, name), bool):
            raise InvalidInputError(f"{name.replace('_', '-')} must be true or false")
    if (
        not raw.cgroup_parent.startswith("/")
        or raw.cgroup_parent == "/"
        or ".." in raw.cgroup_parent.split("/")
    ):
        raise InvalidInputError(
            f"invalid cgroup-parent {raw.cgroup_parent!r}",
            hint="use an absolute path, such as /swarmd",
        )
    if not is_interface_name(raw.bridge):
        raise InvalidInputError(
            f"invalid bridge {raw.bridge!r}", hint="use an interface name of at most 15 characters"
        )
    cache_size(raw.build_cache_size, 0)  # refuses what is no size
    bytes_per_second(str(raw.share_rate))
    if type(raw.share_port) is not int or not 0 <= raw.share_port < 65536:  # noqa: PLR2004 - a TCP port
        raise InvalidInputError(f"invalid share-port {raw.share_port!r}", hint="0 to 65535")
    options = Options(
        data_root=_directory("data-root", raw.data_root),
        exec_root=_directory("exec-root", raw.exec_root),
        host=tuple(map(_listener, _strings("host", raw.host))),
        tlsverify=raw.tlsverify,
        tlscacert=raw.tlscacert,
        tlscert=raw.tlscert,
        tlskey=raw.tlskey,
        log_level=level,
        cgroup_parent=raw.cgroup_parent.rstrip("/"),
        userns_remap=raw.userns_remap,
        default_runtime=raw.default_runtime,
        bridge=raw.bridge,
        ip_forward_no_drop=raw.ip_forward_no_drop,
        iptables=raw.iptables,
        change_tracking=raw.change_tracking,
        default_address_pool=tuple(
            map(_pool, _strings("default-address-pool", raw.default_address_pool))
        ),
        label=tuple(map(_label, _strings("label", raw.label))),
        node_generic_resource=_resources(raw.node_generic_resource),
        cdi_spec_dir=tuple(
            str(_directory("cdi-spec-dirs", path))
            for path in _strings("cdi-spec-dirs", raw.cdi_spec_dir)
        ),
        build_cache_size=raw.build_cache_size,
        share_port=raw.share_port,
        share_rate=str(raw.share_rate),
        metrics_addr=_metrics_address(raw.metrics_addr),
        **retention_options.checked(raw),
        **_registries(raw),
    )
    _check_tls(options)
    return options


def _registries(raw: Options) -> dict[str, Any]:
    """The registry settings by field name."""
    path = raw.registry_config_path
    counts = {
        "max_concurrent_downloads": TRANSFERS_MAX,
        "max_concurrent_uploads": TRANSFERS_MAX,
        "max_download_attempts": ATTEMPTS_MAX,
    }
    proxies = ("http_proxy", "https_proxy", "no_proxy")
    return {
        "registry_mirror": tuple(
            map(check_mirror, _strings("registry-mirrors", raw.registry_mirror))
        ),
        "insecure_registry": tuple(
            map(check_insecure, _strings("insecure-registries", raw.insecure_registry))
        ),
        "registry_config_path": CONFIG_PATH
        if path == CONFIG_PATH
        else check_paths(_strings("registry-config-path", path), _directory),
        **{
            name: check_count(name.replace("_", "-"), getattr(raw, name), maximum)
            for name, maximum in counts.items()
        },
        **{name: check_proxy(name.replace("_", "-"), getattr(raw, name)) for name in proxies},
    }


def _switch(text: str) -> bool:
    """A boolean flag's value, as dockerd parses it."""
    known = {"true": True, "1": True, "false": False, "0": False}
    if text.lower() not in known:
        raise argparse.ArgumentTypeError(f"{text!r} must be true or false")
    return known[text.lower()]


def _level(name: str) -> str:
    """The normalized log level: dockerd also accepts capital letters and "warning"."""
    level = name.lower()
    return "warn" if level == "warning" else level


def _check_tls(options: Options) -> None:
    tcp = [host for host in options.host if host.startswith("tcp://")]
    if tcp and not options.tlsverify:
        raise InvalidInputError(
            f"{tcp[0]} would give root access to this host to anyone who can connect",
            hint="add --tlsverify with --tlscacert, --tlscert and --tlskey",
        )
    if options.tlsverify:
        for name in ("tlscacert", "tlscert", "tlskey"):
            path = getattr(options, name)
            if not path or not Path(path).is_file():
                raise InvalidInputError(
                    f"--{name} must name a file when --tlsverify is given, not {path!r}"
                )


def _directory(name: str, value: object) -> Path:
    path = Path(str(value))
    if not path.is_absolute():
        raise InvalidInputError(f"{name} must be an absolute path, not {str(value)!r}")
    return path


def _strings(name: str, value: object) -> tuple[str, ...]:
    items = (value,) if isinstance(value, str) else value
    if not isinstance(items, (list, tuple)) or not all(isinstance(item, str) for item in items):
        raise InvalidInputError(f"{name} must be a string or a list of strings")
    return tuple(items)


def _listener(address: str) -> str:
    scheme, sign, rest = address.partition("://")
    if scheme == "unix" and sign and rest.startswith("/"):
        return address
    host, colon, port = rest.rpartition(":")
    if scheme == "tcp" and colon and host and 0 < (digits(port) or 0) < 65536:  # noqa: PLR2004 - a TCP port
        return address
    raise InvalidInputError(
        f"invalid host {address!r}", hint="use unix:///path or tcp://address:port"
    )


def _metrics_address(text: str) -> str:
    """As in dockerd, ":9323" is every address."""
    host, colon, port = text.rpartition(":")
    if text and not (colon and "/" not in host and 0 < (digits(port) or 0) < 65536):  # noqa: PLR2004 - a TCP port
        raise InvalidInputError(
            f"invalid metrics-addr {text!r}", hint="use address:port, such as 127.0.0.1:9323"
        )
    return f"0.0.0.0{text}" if text and not host else text  # noqa: S104 - as the user has asked


def _pool(text: str) -> AddressPool:
    given = dict(item.split("=", 1) for item in text.split(",") if "=" in item)
    try:
        base, size = ip_network(given["base"]), whole(given["size"])
    except (KeyError, ValueError):
        raise InvalidInputError(
            f"invalid default-address-pool {text!r}", hint="base=172.30.0.0/16,size=24"
        ) from None
    if not base.prefixlen <= size <= base.max_prefixlen - 2:
        raise InvalidInputError(
            f"invalid default-address-pool {text!r}",
            hint="size must be a prefix length that fits within base",
        )
    return AddressPool(base=str(base), size=size)


def _label(text: str) -> str:
    if not text.partition("=")[0]:
        raise InvalidInputError(f"invalid label {text!r}", hint="key=value")
    return text


def _resources(raw: object) -> tuple[str, ...]:
    texts = _strings("node-generic-resources", raw)
    try:
        generic_resources(texts)
    except ValueError as error:
        raise InvalidInputError(f"invalid node-generic-resource {error}") from None
    return texts
