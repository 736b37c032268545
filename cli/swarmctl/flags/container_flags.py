"""The flags of ``run``, ``create`` and ``container update``, and the request bodies made from them. Pure.

Flags that were not given are not sent: swarmd applies the defaults.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from cli.swarmctl.flags import arguments, mounts, ports
from cli.swarmctl.flags import container_arguments as forms
from cli.swarmctl.flags.declaration import option, repeatable
from cli.swarmctl.flags.flag_tables import Collection, Setting, Spec, add, apply_settings, read

_Reader = Callable[[str], Any]
_HOST = ("HostConfig",)
_HEALTH = ("Healthcheck",)


def _limit(flag: str, key: str, reader: _Reader, text: str, short: str = "") -> Setting:
    return Setting(flag=flag, path=(*_HOST, key), read=reader, help=text, short=short)


LIMITS: tuple[Setting, ...] = (
    _limit("memory", "Memory", arguments.size, "Memory limit, such as 64m", "m"),
    _limit("memory-reservation", "MemoryReservation", arguments.size, "Memory soft limit"),
    _limit("memory-swap", "MemorySwap", arguments.swap, "Limit of memory plus swap; -1 for unlimited swap"),
    _limit("cpus", "NanoCpus", arguments.cpus, "Number of CPUs, such as 0.5"),
    _limit("cpu-shares", "CpuShares", arguments.count, "CPU shares (relative weight; default 1024)", "c"),
    _limit("cpu-period", "CpuPeriod", arguments.count, "Limit the CPU CFS period, in microseconds"),
    _limit("cpu-quota", "CpuQuota", arguments.whole, "Limit the CPU CFS quota, in microseconds"),
    _limit("cpu-rt-period", "CpuRealtimePeriod", arguments.count, "Limit the CPU real-time period, in microseconds"),
    _limit("cpu-rt-runtime", "CpuRealtimeRuntime", arguments.count, "Limit the CPU real-time runtime, in microseconds"),
    _limit("cpuset-cpus", "CpusetCpus", str, "CPUs in which to allow execution (0-3, 0,1)"),
    _limit("cpuset-mems", "CpusetMems", str, "MEMs in which to allow execution (0-3, 0,1)"),
    _limit("blkio-weight", "BlkioWeight", arguments.count, "Block IO (relative weight), between 10 and 1000"),
    _limit("pids-limit", "PidsLimit", arguments.whole, "Maximum number of processes; -1 for unlimited"),
    _limit("restart", "RestartPolicy", forms.restart_policy,
           "Restart policy: no, on-failure[:max-retries], always or unless-stopped"),
)  # fmt: skip
"""Flags that ``container update`` accepts, too."""


def _text(flag: str, path: tuple[str, ...], text: str, short: str = "") -> Setting:
    return Setting(flag=flag, path=path, help=text, short=short)


def _switch(flag: str, path: tuple[str, ...], text: str, short: str = "") -> Setting:
    return Setting(flag=flag, path=path, help=text, short=short, is_switch=True)


def _duration(flag: str, key: str, text: str) -> Setting:
    return Setting(flag=flag, path=(*_HEALTH, key), read=arguments.duration, help=text)


SETTINGS: tuple[Setting, ...] = (
    *LIMITS,
    _text("hostname", ("Hostname",), "Container host name", "h"),
    _text("domainname", ("Domainname",), "Container NIS domain name"),
    _text("user", ("User",), "Username or UID (format: <name|uid>[:<group|gid>])", "u"),
    _text("workdir", ("WorkingDir",), "Working directory inside the container", "w"),
    _text("stop-signal", ("StopSignal",), "Signal to stop the container"),
    Setting(flag="stop-timeout", path=("StopTimeout",), read=arguments.whole,
            help="Seconds to wait before killing the container (default 10)"),
    _switch("tty", ("Tty",), "Allocate a pseudo-TTY", "t"),
    _switch("interactive", ("OpenStdin",), "Keep STDIN open even if not attached", "i"),
    _switch("rm", (*_HOST, "AutoRemove"), "Remove the container and its anonymous volumes when it exits"),
    _switch("privileged", (*_HOST, "Privileged"), "Give the container all privileges of the host's root user"),
    _switch("read-only", (*_HOST, "ReadonlyRootfs"), "Mount the container's root filesystem as read only"),
    _switch("init", (*_HOST, "Init"), "Run an init inside the container that forwards signals and reaps processes"),
    _switch("publish-all", (*_HOST, "PublishAllPorts"), "Publish all exposed ports to random ports", "P"),
    _switch("oom-kill-disable", (*_HOST, "OomKillDisable"), "Disable the OOM killer"),
    Setting(flag="oom-score-adj", path=(*_HOST, "OomScoreAdj"), read=arguments.whole,
            help="Tune the host's OOM preferences (-1000 to 1000)"),
    Setting(flag="memory-swappiness", path=(*_HOST, "MemorySwappiness"), read=forms.swappiness,
            help="Tune container memory swappiness (0 to 100)"),
    Setting(flag="kernel-memory", path=(*_HOST, "KernelMemory"), read=arguments.size, help="Kernel memory limit"),
    Setting(flag="shm-size", path=(*_HOST, "ShmSize"), read=arguments.size, help="Size of /dev/shm (default 64m)"),
    _text("runtime", (*_HOST, "Runtime"), "Runtime to use: the built-in one, or another such as crun or runc"),
    _text("isolation", (*_HOST, "Isolation"), "Container isolation technology"),
    _text("cgroup-parent", (*_HOST, "CgroupParent"), "Parent cgroup for the container"),
    _text("cgroupns", (*_HOST, "CgroupnsMode"), "Cgroup namespace to use: host or private"),
    _text("ipc", (*_HOST, "IpcMode"), "IPC mode to use: none, private, shareable, host or container:NAME"),
    _text("pid", (*_HOST, "PidMode"), "PID namespace to use: host or container:NAME"),
    _text("uts", (*_HOST, "UTSMode"), "UTS namespace to use: host"),
    _text("userns", (*_HOST, "UsernsMode"), "User namespace to use: host"),
    _text("volume-driver", (*_HOST, "VolumeDriver"), "Driver of the volumes that are created for the container"),
    _text("log-driver", (*_HOST, "LogConfig", "Type"), "Logging driver"),
    _text("cidfile", (*_HOST, "ContainerIDFile"), "Write the container ID to this file, which must not exist"),
    Setting(flag="health-cmd", path=(*_HEALTH, "Test"), read=lambda text: ["CMD-SHELL", text],
            help="Shell command to run to check health"),
    _duration("health-interval", "Interval", "Time between running the check (default 30s)"),
    _duration("health-timeout", "Timeout", "Maximum time to allow one check to run (default 30s)"),
    _duration("health-start-period", "StartPeriod", "Start period, during which failed checks do not count"),
    _duration("health-start-interval", "StartInterval", "Time between checks during the start period (default 5s)"),
    Setting(flag="health-retries", path=(*_HEALTH, "Retries"), read=arguments.count,
            help="Consecutive failures needed to report unhealthy (default 3)"),
    Setting(flag="no-healthcheck", path=(*_HEALTH, "Test"), read=lambda _text: ["NONE"], is_switch=True,
            help="Disable the image's HEALTHCHECK"),
)  # fmt: skip


def _list(
    flag: str, path: tuple[str, ...], text: str, reader: _Reader = str, short: str = ""
) -> Collection:
    return Collection(flag=flag, path=path, help=text, read=reader, short=short)


def _map(
    flag: str,
    path: tuple[str, ...],
    text: str,
    reader: _Reader = arguments.key_value,
    short: str = "",
) -> Collection:
    return Collection(flag=flag, path=path, help=text, read=reader, is_map=True, short=short)


COLLECTIONS: tuple[Collection, ...] = (
    Collection(flag="env", short="e", path=("Env",), read=arguments.environment,
               key=lambda item: item.partition("=")[0], last_counts=True,
               help="Environment variables: NAME=value, or NAME to use your own value"),
    _map("label", ("Labels",), "Set metadata on the container", arguments.label, short="l"),
    _map("annotation", (*_HOST, "Annotations"), "Add an annotation, which is passed to the runtime"),
    _map("sysctl", (*_HOST, "Sysctls"), "Sysctl options"),
    _map("tmpfs", (*_HOST, "Tmpfs"), "Mount a tmpfs directory: path[:options]", forms.tmpfs),
    _map("log-opt", (*_HOST, "LogConfig", "Config"), "Logging driver options", forms.log_option),
    _map("storage-opt", (*_HOST, "StorageOpt"), "Storage driver options for the container"),
    Collection(flag="expose", path=("ExposedPorts",), read=ports.expose, is_map=True, many=True,
               help="Expose a port or a range of ports"),
    _list("mount", (*_HOST, "Mounts"),
          "Filesystem mounts: type=bind|volume|tmpfs,source=...,target=...[,readonly]", mounts.mount),
    _list("add-host", (*_HOST, "ExtraHosts"), "Add a custom host-to-IP mapping (host:ip)", forms.extra_host),
    _list("dns", (*_HOST, "Dns"), "Custom DNS servers", str.strip),
    _list("dns-search", (*_HOST, "DnsSearch"), "Custom DNS search domains"),
    _list("dns-option", (*_HOST, "DnsOptions"), "DNS options"),
    _list("cap-add", (*_HOST, "CapAdd"), "Add Linux capabilities", arguments.capability),
    _list("cap-drop", (*_HOST, "CapDrop"), "Drop Linux capabilities", arguments.capability),
    _list("group-add", (*_HOST, "GroupAdd"), "Add additional groups to join"),
    Collection(flag="ulimit", path=(*_HOST, "Ulimits"), read=arguments.ulimit, key=lambda item: item["Name"],
               help="Ulimit options: name=soft[:hard]"),
    _list("volumes-from", (*_HOST, "VolumesFrom"), "Mount volumes from the specified container"),
    _list("link", (*_HOST, "Links"), "Add a link to another container"),
    _list("device-cgroup-rule", (*_HOST, "DeviceCgroupRules"), "Add a device cgroup rule, such as 'c 1:3 rwm'"),
    _list("blkio-weight-device", (*_HOST, "BlkioWeightDevice"),
          "Block IO weight of a device (path:weight)", forms.weight_device),
    _list("device-read-bps", (*_HOST, "BlkioDeviceReadBps"),
          "Limit read rate (path:bytes per second)", forms.rate_bytes),
    _list("device-write-bps", (*_HOST, "BlkioDeviceWriteBps"),
          "Limit write rate (path:bytes per second)", forms.rate_bytes),
    _list("device-read-iops", (*_HOST, "BlkioDeviceReadIOps"),
          "Limit read rate (path:IO per second)", forms.rate_operations),
    _list("device-write-iops", (*_HOST, "BlkioDeviceWriteIOps"),
          "Limit write rate (path:IO per second)", forms.rate_operations),
)  # fmt: skip

SPECIAL = (
    repeatable(
        "-p --publish LIST",
        "Publish a container's port on this node: [address:]published:target[/protocol]",
    ),
    repeatable(
        "-v --volume LIST",
        "Mount a directory or a volume: [source:]target[:options]",
        completes="volume",
    ),
    repeatable(
        "--device LIST", "Add a host device: path[:path[:rwm]], or vendor.com/class=name (CDI)"
    ),
    repeatable(
        "--security-opt LIST",
        "Security options, such as no-new-privileges, seccomp=FILE|unconfined, systempaths=unconfined",
    ),
    repeatable(
        "--network NETWORK",
        "Connect the container to a network: a name, bridge, host, none or container:NAME",
    ),
    repeatable("--network-alias NAME", "Add a network-scoped alias for the container"),
    repeatable("--link-local-ip IP", "Container IPv4/IPv6 link-local addresses"),
    repeatable("-a --attach STREAM", "Attach only to STDIN, STDOUT or STDERR"),
    option(
        "--entrypoint COMMAND",
        "Overwrite the default ENTRYPOINT of the image; an empty value removes it",
    ),
    option("--gpus REQUEST", "GPU devices to add through CDI: all, a number, or device=ID"),
    option("--ip IP", "IPv4 address"),
    option("--ip6 IP", "IPv6 address"),
    option("--mac-address ADDRESS", "Container MAC address"),
)
"""Flags that set several fields of the body."""


def created(image: str, command: Sequence[str], given: Mapping[str, Any]) -> Spec:
    """The body of ``POST /containers/create``.

    Args:
        image: The image.
        command: What replaces the image's command.
        given: The flags that were given, by name. The texts of files stand in place of their names.

    Raises:
        ValueError: a flag is not of its form, or two exclude each other.
    """
    _refuse_conflicts(given)
    body: Spec = {"Image": image, "HostConfig": {}}
    if command:
        body["Cmd"] = list(command)
    apply_settings(body, SETTINGS, given)
    for collection in COLLECTIONS:
        add(body, collection, given.get(collection.flag, ()))
    _attach(body, given)
    if "entrypoint" in given:
        body["Entrypoint"] = [given["entrypoint"]]
    _publish(body, given.get("publish", ()))
    _volumes(body, given.get("volume", ()))
    _devices(body["HostConfig"], given)
    _security(body["HostConfig"], given.get("security-opt", ()))
    _networks(body, given)
    return body


def updated(given: Mapping[str, Any]) -> Spec:
    """The body of ``POST /containers/{id}/update``."""
    body: Spec = {"HostConfig": {}}
    apply_settings(body, LIMITS, given)
    changes: Spec = body["HostConfig"]
    return changes


def _refuse_conflicts(given: Mapping[str, Any]) -> None:
    restart = str(given.get("restart", "no")).partition(":")[0]
    if given.get("rm") and restart not in ("no", ""):
        raise ValueError("conflicting options: cannot specify both --restart and --rm")
    if given.get("detach") and given.get("attach"):
        raise ValueError("conflicting options: cannot specify both --attach and --detach")
    if given.get("no-healthcheck") and any(name.startswith("health-") for name in given):
        raise ValueError("--no-healthcheck conflicts with --health-* options")


def _attach(body: Spec, given: Mapping[str, Any]) -> None:
    streams = {text.lower() for text in given.get("attach", ())}
    for name in streams - {"stdin", "stdout", "stderr"}:
        raise ValueError(f"invalid argument {name!r} for --attach: use stdin, stdout or stderr")
    if given.get("detach"):
        return
    if not streams:
        streams = {"stdout", "stderr"}
    if given.get("interactive"):
        streams.add("stdin")
    for name in sorted(streams):
        body[f"Attach{name.capitalize()}"] = True
    if given.get("interactive"):
        body["StdinOnce"] = True


def _publish(body: Spec, texts: Sequence[str]) -> None:
    for text in texts:
        for port, binding in read("publish", ports.publish, text):
            body.setdefault("ExposedPorts", {})[port] = {}
            body["HostConfig"].setdefault("PortBindings", {}).setdefault(port, []).append(binding)


def _volumes(body: Spec, texts: Sequence[str]) -> None:
    for text in texts:
        source, colon, rest = text.partition(":")
        if not colon:
            body.setdefault("Volumes", {})[text] = {}
            continue
        if not source or not rest.startswith("/"):
            raise ValueError(f"--volume: invalid volume {text!r}: use [source:]/target[:options]")
        bind = f"{arguments.local_path(source)}:{rest}"
        body["HostConfig"].setdefault("Binds", []).append(bind)


def _devices(host: Spec, given: Mapping[str, Any]) -> None:
    names = [text for text in given.get("device", ()) if forms.is_cdi_name(text)]
    paths = [text for text in given.get("device", ()) if text not in names]
    if paths:
        host["Devices"] = [read("device", forms.device, text) for text in paths]
    requests = [{"Driver": "cdi", "DeviceIDs": names}] if names else []
    if given.get("gpus"):
        requests.append(read("gpus", forms.gpus, given["gpus"]))
    if requests:
        host["DeviceRequests"] = requests


def _security(host: Spec, texts: Sequence[str]) -> None:
    if "systempaths=unconfined" in texts:
        host["MaskedPaths"], host["ReadonlyPaths"] = [], []
    options = [text for text in texts if text != "systempaths=unconfined"]
    if options:
        host["SecurityOpt"] = options


def _networks(body: Spec, given: Mapping[str, Any]) -> None:
    networks = dict(read("network", forms.network, text) for text in given.get("network", ()))
    first = next(iter(networks), "default")
    end = dict(networks.get(first, {}))
    for flag, path in (("ip", "IPv4Address"), ("ip6", "IPv6Address")):
        if given.get(flag):
            end["IPAMConfig"] = {**end.get("IPAMConfig", {}), path: given[flag]}
    if given.get("link-local-ip"):
        local = list(given["link-local-ip"])
        end["IPAMConfig"] = {**end.get("IPAMConfig", {}), "LinkLocalIPs": local}
    if given.get("network-alias"):
        end["Aliases"] = [*end.get("Aliases", []), *given["network-alias"]]
    if given.get("mac-address"):
        end["MacAddress"] = given["mac-address"]
    if networks:
        body["HostConfig"]["NetworkMode"] = first
    ends = {**networks, first: end}
    if len(networks) > 1 or end:
        body["NetworkingConfig"] = {"EndpointsConfig": ends}
