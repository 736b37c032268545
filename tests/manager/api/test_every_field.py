"""Each field of the swarm's specs takes effect, is warned about, or is refused.

A field that takes effect is returned as it was sent. ``test_field_effects`` shows its effect.
"""

import base64
import re
from typing import Any

import pytest

from common.features import JOBS, ROLLOUTS
from integration.support.engine_types import Types
from tests.manager.api.test_jobs import enable
from tests.manager.api.test_swarm import with_root
from tests.support.api_swarm import ApiSwarm, service_body
from tests.support.whole_api import DATA, field_of, with_field

Json = dict[str, Any]
EFFECT, WARNS, REFUSED = "takes effect", "warns", "is refused"
Row = tuple[str, Json]
"""An outcome, and the fields of one request by their paths."""
SECOND = 10**9


def under(prefix: str, **fields: object) -> Json:
    """Fields below a path; "_" in a name stands for a dot."""
    return {f"{prefix}.{name.replace('_', '.')}": value for name, value in fields.items()}


TASK, CONTAINER = "TaskTemplate", "TaskTemplate.ContainerSpec"
MOUNT, PRIVILEGES = f"{CONTAINER}.Mounts[]", f"{CONTAINER}.Privileges"
BIND = under(MOUNT, Type="bind", Source="/srv", Target="/data")
PROFILE = base64.b64encode(b'{"defaultAction": "SCMP_ACT_ALLOW"}').decode()
FILE = {"File_Name": "/f", "File_UID": "1", "File_GID": "2", "File_Mode": 0o400}
CONFIG = under(f"{CONTAINER}.Configs[]", ConfigID="CONFIG", ConfigName="one", **FILE)
UPDATE = {
    "Parallelism": 2,
    "Delay": SECOND,
    "FailureAction": "continue",
    "Monitor": SECOND,
    "MaxFailureRatio": 0.5,
    "Order": "start-first",
}
AMOUNT = {"NanoCPUs": SECOND, "MemoryBytes": 2**24}
GENERIC = f"{TASK}.Resources.Reservations.GenericResources[]"
ATTACHMENT = {
    "Target": "NETWORK",
    "Aliases": ["a"],
    "DriverOpts": {"com.docker.network.endpoint.ifname": "net0"},
}
SERVICE: list[Row] = [
    (EFFECT, {"Name": "other", "Labels": {"a": "b"}, "Mode.Replicated.Replicas": 0}),
    (EFFECT, {"Mode.Global": {}}),
    (EFFECT, {"Mode.GlobalJob": {}}),
    (EFFECT, under("Mode.ReplicatedJob", MaxConcurrent=2, TotalCompletions=3)),
    (EFFECT, under("UpdateConfig", **UPDATE) | under("RollbackConfig", **UPDATE)),
    (EFFECT, {"EndpointSpec.Mode": "dnsrr"}),
    (EFFECT, under("EndpointSpec.Ports[]", Name="dns", Protocol="udp", PublishMode="host")
     | under("EndpointSpec.Ports[]", TargetPort=53, PublishedPort=5353)),
    (EFFECT, under(TASK, ForceUpdate=1, Runtime="container")),
    (EFFECT, under(f"{TASK}.LogDriver", Name="local", Options={"max-file": "2"})),
    (EFFECT, under(f"{TASK}.Resources", Limits_MemoryBytes=2**24, SwapBytes=2**24, MemorySwappiness=9)),
    (EFFECT, under(f"{TASK}.Networks[]", **ATTACHMENT)),
    (EFFECT, under(f"{TASK}.Resources.Limits", Pids=9, **AMOUNT)),
    (EFFECT, under(f"{TASK}.Resources.Reservations", **AMOUNT)),
    (EFFECT, under(f"{GENERIC}.DiscreteResourceSpec", Kind="gpu", Value=1)),
    (EFFECT, under(f"{GENERIC}.NamedResourceSpec", Kind="gpu")),
    (WARNS, under(f"{GENERIC}.NamedResourceSpec", Kind="gpu", Value="a")),
    (EFFECT, under(f"{TASK}.RestartPolicy", Delay=SECOND, MaxAttempts=2, Window=SECOND)),
    (EFFECT, under(f"{TASK}.RestartPolicy", Condition="none")),
    (EFFECT, under(f"{TASK}.Placement", Constraints=["node.role==worker"], MaxReplicas=1)),
    (EFFECT, under(f"{TASK}.Placement.Platforms[]", Architecture="arm64", OS="linux")),
    (EFFECT, {f"{TASK}.Placement.Preferences[].Spread.SpreadDescriptor": "node.labels.zone"}),
    (EFFECT, under(CONTAINER, Image="other:1", Labels={"a": "b"}, Command=["a"], Args=["b"])),
    (EFFECT, under(CONTAINER, Hostname="h", Env=["A=1"], Dir="/d", User="1", Groups=["2"])),
    (EFFECT, under(CONTAINER, TTY=True, OpenStdin=True, ReadOnly=True, Init=True, OomScoreAdj=1)),
    (EFFECT, under(CONTAINER, StopSignal="SIGINT", StopGracePeriod=SECOND, Hosts=["10.0.0.1 a"])),
    (EFFECT, under(CONTAINER, Isolation="default", Sysctls={"net.core.somaxconn": "9"})),
    (EFFECT, under(CONTAINER, CapabilityAdd=["CAP_SYS_NICE"], CapabilityDrop=["CAP_CHOWN"])),
    (EFFECT, under(f"{CONTAINER}.Ulimits[]", Name="nofile", Soft=10, Hard=20)),
    (EFFECT, under(f"{CONTAINER}.DNSConfig", Nameservers=["10.0.0.1"], Search=["a"], Options=["b"])),
    (EFFECT, under(f"{CONTAINER}.HealthCheck", Test=["CMD", "a"], Interval=5 * SECOND, Timeout=SECOND)
     | under(f"{CONTAINER}.HealthCheck", Retries=1, StartPeriod=9 * SECOND, StartInterval=SECOND)),
    (EFFECT, under(f"{CONTAINER}.Secrets[]", SecretID="SECRET", SecretName="one", **FILE)),
    (EFFECT, CONFIG),
    (EFFECT, under(PRIVILEGES, Seccomp_Mode="custom", Seccomp_Profile=PROFILE)),
    (EFFECT, under(PRIVILEGES, AppArmor_Mode="disabled", NoNewPrivileges=True)),
    (EFFECT, under(PRIVILEGES, SELinuxContext_Disable=True)),
    (EFFECT, BIND | under(MOUNT, ReadOnly=True, BindOptions_ReadOnlyNonRecursive=True)),
    (EFFECT, BIND | under(MOUNT, ReadOnly=True, BindOptions_ReadOnlyForceRecursive=True)),
    (EFFECT, BIND | under(f"{MOUNT}.BindOptions", Propagation="rslave", NonRecursive=True)),
    (EFFECT, BIND | under(MOUNT, Source="/srv/new", BindOptions_CreateMountpoint=True)),
    (EFFECT, under(MOUNT, Type="volume", Source="data", Target="/data")
     | under(f"{MOUNT}.VolumeOptions", NoCopy=True, Labels={"a": "b"})),
    (EFFECT, under(MOUNT, Type="volume", Source="data", Target="/data", VolumeOptions_Subpath="in")),
    (EFFECT, under(MOUNT, Type="volume", Source="data", Target="/data")
     | under(f"{MOUNT}.VolumeOptions.DriverConfig", Name="local")),
    (EFFECT, under(MOUNT, Type="volume", Source="data", Target="/data")
     | under(f"{MOUNT}.VolumeOptions.DriverConfig", Name="local", Options={"type": "tmpfs"})),
    (EFFECT, under(MOUNT, Type="tmpfs", Target="/data")
     | under(f"{MOUNT}.TmpfsOptions", SizeBytes=2**20, Mode=0o700, Options=[["exec"]])),
    (WARNS, under("Networks[]", **ATTACHMENT) | {f"{TASK}.Networks[].Target": "host"}),
    (WARNS, under(f"{TASK}.Networks[]", Target="host", Aliases=["a"])),
    (WARNS, under(f"{TASK}.Networks[]", Target="NETWORK", DriverOpts={"a": "b"})),
    (WARNS, {f"{TASK}.Placement.Preferences[].Spread.SpreadDescriptor": "zone"}),
    (WARNS, {f"{TASK}.Placement.Preferences[]": {}}),
    (WARNS, under(f"{TASK}.Resources", SwapBytes=2**24)),
    (WARNS, under(PRIVILEGES, Seccomp_Profile="e30=")),
    (WARNS, BIND | under(MOUNT, Consistency="cached")),
    (WARNS, BIND | under(MOUNT, ImageOptions_Subpath="in")),
    (WARNS, BIND | under(MOUNT, VolumeOptions_NoCopy=True)),
    (WARNS, BIND | under(MOUNT, BindOptions_ReadOnlyForceRecursive=True)),
    (WARNS, CONFIG | {f"{CONTAINER}.Configs[].Runtime": {}}),
    (REFUSED, under(f"{TASK}.PluginSpec", Name="a", Remote="b", Disabled=True, PluginPrivilege=[])),
    (REFUSED, under(f"{TASK}.NetworkAttachmentSpec", ContainerID="a")),
    (REFUSED, under(f"{PRIVILEGES}.CredentialSpec", Config="a", File="b", Registry="c")),
    *((REFUSED, {f"{PRIVILEGES}.SELinuxContext.{key}": "a"}) for key in ("User", "Role", "Type", "Level")),
]  # fmt: skip
SWARM: list[Row] = [
    (EFFECT, {"Labels": {"a": "b"}, "Orchestration.TaskHistoryRetentionLimit": 1}),
    (EFFECT, {"Dispatcher.HeartbeatPeriod": SECOND, "EncryptionConfig.AutoLockManagers": True}),
    (EFFECT, under("CAConfig", NodeCertExpiry=7200 * SECOND, ForceRotate=1)),
    (EFFECT, under("TaskDefaults.LogDriver", Name="local", Options={"max-file": "2"})),
    *(
        (WARNS, {f"Raft.{key}": 5})
        for key in ("SnapshotInterval", "KeepOldSnapshots", "LogEntriesForSlowFollowers")
    ),
    (WARNS, under("TaskDefaults.LogDriver", Name="syslog")),
    (WARNS, {"Raft.ElectionTick": 5}),
    (WARNS, {"Raft.HeartbeatTick": 5}),
    (REFUSED, {"Name": "other"}),
    (REFUSED, under("CAConfig", SigningCACert="no certificate", SigningCAKey="no key")),
    (REFUSED, under("CAConfig.ExternalCAs[]", Protocol="cfssl", URL="a", Options={}, CACert="b")),
]
NODE: list[Row] = [
    (EFFECT, {"Name": "n", "Labels": {"a": "b"}, "Role": "manager", "Availability": "drain"}),
]
CONFIGS: list[Row] = [
    (EFFECT, {"Name": "other", "Labels": {"a": "b"}, "Templating.Name": "golang"}),
    (WARNS, under("Templating", Name="golang", Options={"a": "b"})),
    (REFUSED, {"Data": ""}),
]
SECRETS: list[Row] = [*CONFIGS, (REFUSED, under("Driver", Name="vault", Options={"a": "b"}))]
VNI = "com.docker.network.driver.overlay.vxlanid_list"
NETWORK: list[Row] = [
    (EFFECT, {"Name": "other", "Driver": "overlay", "Scope": "swarm", "Labels": {"a": "b"}}),
    (EFFECT, {"EnableIPv4": True, "EnableIPv6": True, "Internal": True, "Attachable": True}),
    (EFFECT, {"Ingress": True, "Options": {VNI: "5000"}, "IPAM.Driver": "default"}),
    (EFFECT, {"Driver": "macvlan", "Scope": "swarm", "ConfigFrom.Network": "settings"}),
    (EFFECT, under("IPAM.Config[]", Subnet="10.7.0.0/24", IPRange="10.7.0.128/25")
     | under("IPAM.Config[]", Gateway="10.7.0.9", AuxiliaryAddresses={"a": "10.7.0.129"})),
    (WARNS, {"Options": {"mine": "1"}}),
    (WARNS, {"Options": {VNI: "5000,5001"}}),
    (WARNS, {"IPAM.Options": {"a": "b"}}),
    (REFUSED, {"ConfigOnly": True}),
    (REFUSED, {"Options": {VNI: "16777216"}}),
]  # fmt: skip
NETWORK_REQUEST = (
    "(Name str, Driver str, Scope str, Internal bool, Attachable bool, Ingress bool, ConfigOnly bool, "
    "ConfigFrom ConfigReference, IPAM IPAM, EnableIPv4 bool, EnableIPv6 bool, Options {str}, Labels {str})"
)
TABLES: dict[str, tuple[str, Json, list[Row]]] = {
    "services": ("ServiceSpec", service_body(), SERVICE),
    "swarm": ("SwarmSpec", {}, SWARM),
    "nodes": ("NodeSpec", {}, NODE),
    "secrets": ("SecretSpec", {"Name": "new", "Data": DATA}, SECRETS),
    "configs": ("ConfigSpec", {"Name": "new", "Data": DATA}, CONFIGS),
    "networks": (NETWORK_REQUEST, {"Name": "new", "Driver": "overlay"}, NETWORK),
}


@pytest.mark.parametrize("kind", TABLES)
def test_the_table_has_every_field(kind: str) -> None:
    type_, _, rows = TABLES[kind]
    covered = {path for _, fields in rows for path in fields}
    assert {re.sub(r"(\[\])+$", "", path) for path, _ in Types().fields(type_)} <= covered


async def with_ids(swarm: ApiSwarm, fields: Json) -> Json:
    """Creates the objects that the fields name by a placeholder."""
    found = dict(fields)
    ids: dict[str, str] = {}
    for path, value in fields.items():
        if value in ("SECRET", "CONFIG", "NETWORK"):
            if value not in ids:
                body = {"Name": "one", "Data": DATA} | (
                    {"Driver": "overlay"} if value == "NETWORK" else {}
                )
                _, made = await swarm.call("POST", f"/{value.lower()}s/create", json=body)
                ids[value] = made.get("ID") or made["Id"]
            found[path] = ids[value]
    return found


async def _send(swarm: ApiSwarm, kind: str, body: Json) -> tuple[int, Any, str]:
    """The status, the response, and the path of the object."""
    if kind in ("swarm", "nodes"):
        path = "/swarm" if kind == "swarm" else f"/nodes/{swarm.node.node_id}"
        version = (await swarm.get(path))["Version"]["Index"]
        return *await swarm.call("POST", f"{path}/update?version={version}", json=body), path
    return *await swarm.call("POST", f"/{kind}/create", json=body), f"/{kind}/{body['Name']}"


@pytest.mark.parametrize(
    ("kind", "outcome", "fields"),
    [
        pytest.param(kind, *row, id=f"{kind}: {[*row[1]][-1]} {row[0]}-{number}")
        for kind, (_, _, rows) in TABLES.items()
        for number, row in enumerate(rows)
    ],
)
async def test_outcome(swarm: ApiSwarm, kind: str, outcome: str, fields: Json) -> None:
    await enable(swarm, ROLLOUTS, JOBS)
    if kind == "swarm":
        await with_root(swarm)
    body, fields = TABLES[kind][1], await with_ids(swarm, fields)
    for path, value in fields.items():
        body = with_field(body, path, value)

    status, answer, place = await _send(swarm, kind, body)

    assert (status in (400, 403, 501)) if outcome == REFUSED else (status in (200, 201)), answer
    if outcome != REFUSED:
        assert bool(re.search("no effect|ignored options", str(answer))) == (outcome == WARNS), (
            answer
        )
    if outcome == EFFECT:
        shown = await swarm.get(place)
        assert {path: field_of(shown.get("Spec", shown), path) for path in fields} == fields
