"""Each field of container create, update, exec create and volume create takes effect, warns or is refused.

``parse/test_fields.py`` checks the request types against the Engine API; this table must cover all their fields.
"""

# ruff: noqa: FBT003 - the values in the tables are JSON

import json
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass, field, fields
from functools import reduce
from pathlib import Path
from typing import Any

import pytest

from common.model.container_spec import BindOptions, HealthConfig, TmpfsOptions, VolumeOptions
from common.model.engine_json import json_name
from tests.support.local_node import Node, local_node
from tests.support.privileges import needs_root
from worker.api import machine
from worker.api.parse import wire
from worker.containers.record import DeviceRequest, RestartPolicy
from worker.kernel.cgroup.support import LimitSupport

pytestmark = needs_root

MB = 1024 * 1024
MAC = "02:00:00:00:00:42"
IFNAME = "com.docker.network.endpoint.ifname"
NULL = {"PathOnHost": "/dev/null", "PathInContainer": "/dev/x", "CgroupPermissions": "r"}
THROTTLE = [{"Path": "/dev/sda", "Rate": 1}]


@dataclass
class Case:
    """A value, other fields of the same object that it needs, and the expected outcome."""

    value: Any
    path: str
    expected: Any
    beside: Mapping[str, Any] = field(default_factory=dict)


def sets(value: Any, path: str, expected: Any = None, **beside: Any) -> Case:
    """It reaches the runtime (``bundle``, ``limits``, ``process``) or the engine's record (``container``)."""
    return Case(value, path, value if expected is None else expected, beside)


def shown(value: Any, path: str) -> Case:
    """It is metadata or a hint for clients, also in Docker: its effect is that inspect returns it."""
    return Case(value, f"inspect.{path}", value)


def warns(value: Any, words: str, **beside: Any) -> Case:
    return Case(value, "warning", words, beside)


def refused(value: Any, words: str, **beside: Any) -> Case:
    return Case(value, "error", words, beside)


HOST, JOIN, MOUNT = "container.config.host", "container.config.joins.0", "bundle.mounts.0"
CONFIG = {
    "Hostname": sets("h", "bundle.hostname"),
    "Domainname": sets("example.org", "bundle.domainname"),
    "User": sets("7", "bundle.user"),
    "AttachStdin": shown(True, "Config.AttachStdin"),
    "AttachStdout": shown(True, "Config.AttachStdout"),
    "AttachStderr": shown(True, "Config.AttachStderr"),
    "ExposedPorts": sets(
        {"81/tcp": {}}, "container.ports.0.port", 81, HostConfig={"PublishAllPorts": True}
    ),
    "Tty": sets(True, "bundle.tty"),
    "OpenStdin": sets(True, "bundle.open_stdin"),
    "StdinOnce": sets(True, "bundle.stdin_once", OpenStdin=True),
    "Env": sets(["A=1"], "bundle.env.-1", "A=1"),
    "Cmd": sets(["x"], "bundle.argv", ("x",)),
    "ArgsEscaped": shown(True, "Config.ArgsEscaped"),
    "Image": refused("other:1", "No such image"),
    "Volumes": sets({"/v": {}}, f"{MOUNT}.target", "/v"),
    "WorkingDir": sets("/w/", "bundle.cwd", "/w"),
    "Entrypoint": sets(["e"], "bundle.argv", ("e",)),
    "NetworkDisabled": sets(True, "container.attachments", ()),
    "MacAddress": sets(MAC, f"{JOIN}.mac_address"),
    "OnBuild": shown(["RUN x"], "Config.OnBuild"),
    "Labels": shown({"a": "b"}, "Config.Labels"),
    "StopSignal": sets("SIGINT", "bundle.stop_signal", 2),
    "StopTimeout": sets(3, "bundle.stop_grace_seconds"),
    "Shell": shown(
        ["bash", "-c"], "Config.Shell"
    ),  # and test_a_healthcheck_runs_in_the_configured_shell
}
HEALTHCHECK = {
    "Test": sets(["CMD", "y"], "container.healthcheck.test", ("CMD", "y")),
    "Interval": sets(7 * 10**9, "container.healthcheck.interval_seconds", 7),
    "Timeout": sets(7 * 10**9, "container.healthcheck.timeout_seconds", 7),
    "Retries": sets(7, "container.healthcheck.retries"),
    "StartPeriod": sets(7 * 10**9, "container.healthcheck.start_period_seconds", 7),
    "StartInterval": sets(7 * 10**9, "container.healthcheck.start_interval_seconds", 7),
}
RESOURCES = {
    "CpuShares": sets(7, "limits.cpu_shares"),
    "Memory": sets(64 * MB, "limits.memory_bytes"),
    "NanoCpus": sets(10**9 // 2, "limits.cpu_quota_us", 50_000),
    "BlkioWeight": sets(70, "limits.blkio_weight"),
    "BlkioWeightDevice": refused([{"Path": "/dev/sda", "Weight": 70}], "not available"),
    "BlkioDeviceReadBps": refused(THROTTLE, "not available"),
    "BlkioDeviceWriteBps": refused(THROTTLE, "not available"),
    "BlkioDeviceReadIOps": refused(THROTTLE, "not available"),
    "BlkioDeviceWriteIOps": refused(THROTTLE, "not available"),
    "CpuPeriod": sets(7000, "limits.cpu_period_us"),
    "CpuQuota": sets(7000, "limits.cpu_quota_us"),
    "CpuRealtimePeriod": refused(-1, "ime"),
    "CpuRealtimeRuntime": refused(10**9, "ime"),
    "CpusetCpus": sets("0", "limits.cpuset_cpus"),
    "CpusetMems": sets("0", "limits.cpuset_mems"),
    "KernelMemory": refused(64 * MB, "not available"),
    "KernelMemoryTCP": refused(64 * MB, "not available"),
    "MemoryReservation": sets(64 * MB, "limits.memory_reservation_bytes"),
    "MemorySwap": sets(99 * MB, "limits.memory_swap_bytes", Memory=64 * MB),
    "PidsLimit": sets(7, "limits.pids"),
    "CpuCount": refused(1, "Windows only"),
    "CpuPercent": refused(1, "Windows only"),
    "IOMaximumIOps": refused(1, "Windows only"),
    "IOMaximumBandwidth": refused(1, "Windows only"),
    "RestartPolicy": sets({"Name": "always"}, f"{HOST}.restart.name", "always"),
}
AT_CREATE_ONLY = {
    "CgroupParent": sets("/p", "bundle.cgroup_parent"),
    "Devices": sets([NULL], "bundle.devices.0.path", "/dev/x"),
    "DeviceCgroupRules": sets(["c 1:3 r"], "bundle.device_rules", ("c 1:3 r",)),
    "DeviceRequests": refused([{"Driver": "cdi", "DeviceIDs": ["a.org/b=c"]}], "a.org/b=c"),
    "MemorySwappiness": sets(7, "limits.memory_swappiness"),
    "OomKillDisable": sets(True, "limits.oom_kill_disable"),
    "Ulimits": sets([{"Name": "core", "Soft": 1, "Hard": 2}], "bundle.ulimits", {"core": (1, 2)}),
}
UPDATE = RESOURCES | {
    name: refused(case.value, "cannot be changed") for name, case in AT_CREATE_ONLY.items()
}
HOST_CONFIG = {
    **RESOURCES,
    **AT_CREATE_ONLY,
    "Binds": sets(["/tmp:/t"], f"{MOUNT}.source", "/tmp"),
    "ContainerIDFile": shown("/cid", "HostConfig.ContainerIDFile"),
    "NetworkMode": sets("host", "bundle.network_namespace"),
    "PortBindings": sets({"81/tcp": []}, "container.ports.0.port", 81),
    "AutoRemove": sets(True, f"{HOST}.auto_remove"),
    "VolumeDriver": warns("nfs", "Volume driver nfs is discarded"),
    "VolumesFrom": sets(["other"], f"{MOUNT}.target", "/of-other"),
    "ConsoleSize": sets([7, 8], "bundle.console_size", (7, 8)),
    "Annotations": shown({"a": "b"}, "HostConfig.Annotations"),
    "CapAdd": sets(["KILL"], "bundle.capabilities", {"CAP_KILL"}, CapDrop=["ALL"]),
    "CapDrop": sets(["ALL"], "bundle.capabilities", set()),
    "CgroupnsMode": sets("host", "bundle.namespaces.cgroup"),
    "Dns": sets(["192.0.2.1"], "resolv_conf", "nameserver 192.0.2.1\n"),
    "DnsOptions": sets(["ndots:7"], "resolv_conf", "nameserver 9.9.9.9\noptions ndots:7\n"),
    "DnsSearch": sets(["a.test"], "resolv_conf", "nameserver 9.9.9.9\nsearch a.test\n"),
    "ExtraHosts": sets(["a:192.0.2.1"], "hosts.-2", "192.0.2.1\ta"),
    "GroupAdd": sets(["7"], "bundle.groups", ("7",)),
    "IpcMode": sets("host", "bundle.namespaces.ipc"),
    "Cgroup": refused("container:other", "not available"),
    "Links": sets(["other:db"], f"{JOIN}.links.db", "0" * 12),
    "OomScoreAdj": sets(7, "bundle.oom_score_adj"),
    "PidMode": sets("host", "bundle.namespaces.pid"),
    "Privileged": sets(True, "bundle.privileged"),
    "PublishAllPorts": warns(True, "discarded when using none", NetworkMode="none"),
    "ReadonlyRootfs": sets(True, "bundle.rootfs.read_only"),
    "SecurityOpt": sets(["no-new-privileges"], "bundle.no_new_privileges", True),
    "StorageOpt": refused({"size": "1G"}, "not available"),
    "Tmpfs": sets({"/t": "size=1m"}, f"{MOUNT}.tmpfs_size_bytes", MB),
    "UTSMode": sets("host", "bundle.namespaces.uts"),
    "UsernsMode": sets("host", f"{HOST}.userns_mode"),
    "ShmSize": sets(MB, "bundle.shm_bytes"),
    "Sysctls": sets({"net.core.somaxconn": "7"}, "sysctls.-1", ("net.core.somaxconn", "7")),
    "Runtime": refused("no-such-runtime", "unknown or invalid runtime"),
    "Isolation": refused("hyperv", "invalid isolation"),
    "MaskedPaths": sets(["/m"], "bundle.masked_paths", ("/m",), Privileged=True),
    "ReadonlyPaths": sets(["/m"], "bundle.read_only_paths", ("/m",)),
    "Init": sets(True, "bundle.init"),
}
LOG_CONFIG = {
    "Type": sets("local", "bundle.log.driver"),
    "Config": sets({"max-file": "7"}, "bundle.log.max_files", 7),
}
RESTART_POLICY = {
    "Name": sets("always", f"{HOST}.restart.name"),
    "MaximumRetryCount": sets(7, f"{HOST}.restart.maximum_retry_count", Name="on-failure"),
}
PORT_BINDING = {
    "HostIp": sets("127.0.0.1", "container.ports.0.host_ip"),
    "HostPort": sets("8081", "container.ports.0.host_port", 8081),
}
DEVICE = {
    "PathOnHost": sets("/dev/zero", "bundle.devices.0.minor", 5),
    "PathInContainer": sets("/dev/y", "bundle.devices.0.path"),
    "CgroupPermissions": sets("rw", "bundle.devices.0.access"),
}
DEVICE_REQUEST = {
    "Driver": refused("no-such", 'driver "no-such"'),
    "Count": refused(7, "could not select", Driver="no-such"),
    "DeviceIDs": refused(["a.org/b=c"], "a.org/b=c"),
    "Capabilities": refused([["tpu"]], "[[tpu]]", Driver="no-such"),
    "Options": warns({"a": "b"}, "Device request options are discarded"),
}
MOUNTS = {
    "Type": refused("image", "not available"),
    "Source": sets("/usr", f"{MOUNT}.source"),
    "Target": sets("/u", f"{MOUNT}.target"),
    "ReadOnly": sets(True, f"{MOUNT}.read_only"),
    "Consistency": shown("cached", "HostConfig.Mounts.0.Consistency"),  # always consistent on Linux
    "ImageOptions": refused({"Subpath": "a"}, "not available"),
    "ClusterOptions": refused({}, "not available"),
}
BIND = {
    "Propagation": sets("rslave", f"{MOUNT}.propagation"),
    "NonRecursive": sets(True, f"{MOUNT}.recursive", False),
    "CreateMountpoint": sets(True, "container.config.spec.mounts.0.bind_options.create_mountpoint"),
    "ReadOnlyNonRecursive": sets(True, f"{MOUNT}.read_only_below", False),
    "ReadOnlyForceRecursive": sets(True, f"{MOUNT}.read_only_below"),
}
VOLUME = {
    "Labels": sets({"a": "b"}, "volume.Labels"),  # first: it creates the volume
    "NoCopy": sets(True, "container.config.spec.mounts.0.volume_options.no_copy"),
    "DriverConfig": refused({"Name": "nfs"}, 'plugin "nfs" not found'),
    "Subpath": sets("a", f"{MOUNT}.subpath"),
}
TMPFS = {
    "SizeBytes": sets(MB, f"{MOUNT}.tmpfs_size_bytes"),
    "Mode": sets(0o700, f"{MOUNT}.tmpfs_mode"),
    "Options": sets([["uid", "7"]], f"{MOUNT}.tmpfs_data", "uid=7"),
}
ENDPOINT = {
    "Links": sets(["other:db"], f"{JOIN}.links", {"db": "other"}),
    "MacAddress": sets(MAC, f"{JOIN}.mac_address"),
    "Aliases": sets(["a"], "container.attachment.aliases", ("a",)),
    "DriverOpts": warns({IFNAME: "x0", "mtu": "7"}, "for network app are discarded: mtu"),
    "GwPriority": sets(7, f"{JOIN}.gateway_priority"),
    "EndpointID": sets("e1", "warnings", [], IPAddress="10.0.0.7"),
    "IPAddress": warns("10.0.0.7", "use IPAMConfig.IPv4Address"),
    "GlobalIPv6Address": warns("fd00::7", "use IPAMConfig.IPv6Address"),
}
ADDRESSES = {
    "IPv4Address": sets("10.0.0.7", "container.attachment.address"),
    "IPv6Address": sets("fd00::7", f"{JOIN}.address6"),
    "LinkLocalIPs": sets(["169.254.0.7"], f"{JOIN}.link_local", ("169.254.0.7",)),
}
EXEC = {
    "AttachStdin": sets(True, "process.open_stdin"),
    "AttachStdout": sets(True, "exec.attach_stdout"),
    "AttachStderr": sets(True, "exec.attach_stderr"),
    "ConsoleSize": sets([7, 8], "process.console_size", (7, 8)),
    "DetachKeys": sets("ctrl-a", "exec.detach_keys"),
    "Tty": sets(True, "process.tty"),
    "Env": sets(["A=1"], "process.env", ("A=1",)),
    "Cmd": sets(["y"], "process.argv", ("y",)),
    "Privileged": sets(True, "process.privileged"),
    "User": sets("web", "process.user"),
    "WorkingDir": sets("/w", "process.cwd"),
}
VOLUME_CREATE = {
    "Name": sets("data", "volume.Name"),
    "Driver": refused("nfs", 'plugin "nfs" not found'),
    "DriverOpts": sets({"type": "tmpfs", "device": "tmpfs"}, "volume.Options"),
    "Labels": sets({"a": "b"}, "volume.Labels", Name="labelled"),
    "ClusterVolumeSpec": refused({"Group": "g"}, "not implemented"),
}
WITHOUT_EFFECT = {
    "NetworkMode=container": (
        {"NetworkMode": "container:other", "DnsSearch": ["a.test"]},
        "DNS options are discarded",
    ),
    "IpcMode=host": ({"IpcMode": "host", "ShmSize": MB}, "ShmSize is discarded"),
    "NetworkMode=host": ({"NetworkMode": "host", "PublishAllPorts": True}, "ports are discarded"),
}
"""Fields of ``HostConfig`` that have no effect in one mode."""


def host(**given: Any) -> dict[str, Any]:
    return {"HostConfig": given}


def mount(**given: Any) -> dict[str, Any]:
    return host(Mounts=[{"Type": "bind", "Source": "/tmp", "Target": "/t", **given}])


def endpoint(**given: Any) -> dict[str, Any]:
    return {"NetworkingConfig": {"EndpointsConfig": {"app": given}}}


TABLES: dict[str, tuple[type | None, Mapping[str, Case], Any]] = {
    "Config": (wire.WireCreate, CONFIG, lambda given: given),
    "Healthcheck": (
        HealthConfig,
        HEALTHCHECK,
        lambda given: {"Healthcheck": {"Test": ["CMD", "x"], **given}},
    ),
    "HostConfig": (wire.WireHostConfig, HOST_CONFIG, lambda given: host(**given)),
    "LogConfig": (wire.WireLogConfig, LOG_CONFIG, lambda given: host(LogConfig=given)),
    "RestartPolicy": (RestartPolicy, RESTART_POLICY, lambda given: host(RestartPolicy=given)),
    "PortBindings": (
        wire.WirePortBinding,
        PORT_BINDING,
        lambda given: host(PortBindings={"81": [given]}),
    ),
    "Devices": (wire.WireDevice, DEVICE, lambda given: host(Devices=[NULL | given])),
    "DeviceRequests": (
        DeviceRequest,
        DEVICE_REQUEST,
        lambda given: host(DeviceRequests=[{"Driver": "cdi", **given}]),
    ),
    "Mounts": (wire.WireMount, MOUNTS, lambda given: mount(**given)),
    "BindOptions": (BindOptions, BIND, lambda given: mount(ReadOnly=True, BindOptions=given)),
    "VolumeOptions": (
        VolumeOptions,
        VOLUME,
        lambda given: mount(Type="volume", Source="data", VolumeOptions=given),
    ),
    "TmpfsOptions": (
        TmpfsOptions,
        TMPFS,
        lambda given: mount(Type="tmpfs", Source="", TmpfsOptions=given),
    ),
    "NetworkingConfig": (wire.WireEndpoint, ENDPOINT, lambda given: endpoint(**given)),
    "IPAMConfig": (wire.WireAddresses, ADDRESSES, lambda given: endpoint(IPAMConfig=given)),
    "update": (wire.WireUpdate, UPDATE, lambda given: given),
    "exec": (wire.WireExec, EXEC, lambda given: {"Cmd": ["x"], **given}),
    "volume": (None, VOLUME_CREATE, lambda given: given),
}
"""For each object of a request: its type, its cases, and how it is placed in the request's body."""


class RefusedError(Exception):
    """The API has answered with an error."""


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(machine, "limit_support", LimitSupport)
    async with local_node(tmp_path) as made:
        await made.load(Cmd=["serve"])
        await create(made, {"Volumes": {"/of-other": {}}}, name="other")
        yield made


async def post(node: Node, path: str, body: Any = None, **query: str) -> Any:
    async with node.client.post(path, params=query, json=body) as answer:
        text = await answer.text()
    if answer.status >= 400:
        assert answer.status in (400, 404, 501), text
        raise RefusedError(json.loads(text)["message"])
    return json.loads(text) if text.strip() else None


async def create(node: Node, body: Mapping[str, Any], name: str = "") -> dict[str, Any]:
    made = await post(node, "/containers/create", {"Image": "hello:1", **body}, name=name)
    await post(node, f"/containers/{made['Id']}/start")
    bundle, etc = node.runtime.bundles[made["Id"]], Path(node.engine.paths(made["Id"]).etc)
    volumes = (await node.get("/volumes", filters='{"name": ["^data$"]}'))["Volumes"]
    return {
        "warnings": made["Warnings"],
        "container": node.engine.find(made["Id"]),
        "inspect": await node.get(f"/containers/{made['Id']}/json"),
        "bundle": bundle,
        "limits": bundle.limits,
        "sysctls": list(bundle.sysctls.items()),
        "hosts": (etc / "hosts").read_text().splitlines(),
        "resolv_conf": (etc / "resolv.conf").read_text(),
        "volume": volumes and volumes[0],
    }


async def outcome(node: Node, kind: str, body: Mapping[str, Any]) -> dict[str, Any]:
    if kind == "volume":
        return {"volume": await post(node, "/volumes/create", body)}
    if kind == "exec":
        made = await post(node, "/containers/other/exec", body)
        await post(node, f"/exec/{made['Id']}/start", {"Detach": True})
        config = node.engine.execs.find(made["Id"]).config
        return {"exec": config, "process": node.runtime.spawned[-1].process}
    if kind != "update":
        return await create(node, body)
    container_id = (await create(node, {}))["container"].id
    await post(node, f"/containers/{container_id}/update", body)
    return {
        "container": node.engine.find(container_id),
        "limits": node.runtime.limits[container_id],
    }


def step(value: Any, name: str) -> Any:
    if isinstance(value, Mapping):
        return value[name]
    return value[int(name)] if isinstance(value, list | tuple) else getattr(value, name)


async def faults(node: Node, kind: str, name: str, case: Case) -> list[str]:
    body = TABLES[kind][2]({**case.beside, name: case.value})
    try:
        found = await outcome(node, kind, body)
    except RefusedError as error:
        return [] if case.path == "error" and case.expected in str(error) else [f"{name}: {error}"]
    if case.path == "error":
        return [f"{name} is accepted"]
    if case.path == "warning":
        return [] if case.expected in "".join(found["warnings"]) else [f"{name} has no warning"]
    actual = reduce(step, case.path.split("."), found)
    return [] if actual == case.expected else [f"{name}: {case.path} is {actual!r}"]


@pytest.mark.parametrize("kind", TABLES)
async def test_each_field_takes_effect_warns_or_is_refused(node: Node, kind: str) -> None:
    cases = TABLES[kind][1].items()
    assert [fault for name, case in cases for fault in await faults(node, kind, name, case)] == []


def uncovered() -> Iterator[str]:
    for kind, cases, _ in TABLES.values():
        covered = {name.lower() for name in (*cases, *TABLES)}
        names = map(json_name, fields(kind)) if kind else ()
        yield from (name for name in names if name.lower() not in covered)


def test_the_table_covers_every_field() -> None:
    assert list(uncovered()) == []


async def test_a_field_warns_in_a_mode_where_it_has_no_effect(node: Node) -> None:
    for given, words in WITHOUT_EFFECT.values():
        (warning,) = (await create(node, host(**given)))["warnings"]
        assert words in warning
    (warning,) = (await create(node, {"Domainname": "a.test", **host(UTSMode="host")}))["warnings"]
    assert "Domainname is not set" in warning
    on_host = {"NetworkingConfig": {"EndpointsConfig": {"host": {"GwPriority": 1}}}}
    (warning,) = (await create(node, on_host | host(NetworkMode="host")))["warnings"]
    assert "Endpoint settings are discarded" in warning
    updated = await post(node, "/containers/other/update", {"MemorySwap": 64 * MB})
    assert updated == {"Warnings": ["MemorySwap has no effect without a memory limit."]}


async def test_limits_that_the_kernel_lacks_warn(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        machine, "limit_support", lambda: LimitSupport(memory=False, io_weight=False)
    )
    limits = {"Memory": 64 * MB, "MemoryReservation": 32 * MB, "BlkioWeight": 70}
    created = (await create(node, host(**limits)))["warnings"]
    updated = await post(node, "/containers/other/update", limits | {"MemorySwap": -1})
    assert updated["Warnings"] == created
    for warning, words in zip(created, ("memory limit", "soft limit", "I/O weight"), strict=True):
        assert words in warning
