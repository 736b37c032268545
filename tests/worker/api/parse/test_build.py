"""The parameters of ``POST /build``, as clients send them."""

import base64
import json
from typing import Any

import pytest
from multidict import MultiDict

from common.errors import SwarmdError
from common.model.container_spec import Ulimit
from worker.api.parse.build import PARAMETERS, build_request

OPTIONS: dict[str, tuple[str, Any, Any]] = {
    "dockerfile": ("dev.Dockerfile", "dockerfile", "dev.Dockerfile"),
    "extrahosts": ("a:10.0.0.1,b:fd00::1", "extra_hosts", ("a:10.0.0.1", "b:fd00::1")),
    "nocache": ("1", "is_cached", False),
    "cachefrom": ('["a:1"]', "cache_from", ("a:1",)),
    "pull": ("true", "pulls", True),
    "buildargs": ('{"a":"1","b":null,"c":2}', "args", {"a": "1", "b": None, "c": "2"}),
    "shmsize": ("65536", "shm_size_bytes", 65536),
    "labels": ('{"a":"b"}', "labels", {"a": "b"}),
    "networkmode": ("none", "network", "none"),
    "platform": ("linux/arm64", "platform", "linux/arm64"),
    "target": ("made", "target", "made"),
    "cgroupparent": ("ci", "cgroup_parent", "ci"),
    "securityopt": ('["seccomp=unconfined"]', "security_options", ("seccomp=unconfined",)),
    "ulimits": (
        '[{"Name":"nofile","Soft":1,"Hard":2}]',
        "ulimits",
        (Ulimit(name="nofile", soft=1, hard=2),),
    ),
    "contexts": ('{"base":"a:1"}', "contexts", {"base": "a:1"}),
}
LIMITS = {
    "memory": ("8388608", "memory_bytes", 8388608),
    "cpushares": ("512", "cpu_shares", 512),
    "cpusetcpus": ("0", "cpuset_cpus", "0"),
    "cpuperiod": ("50000", "cpu_period_us", 50000),
    "cpuquota": ("25000", "cpu_quota_us", 25000),
}
REFUSED = {
    "version": ("3", "invalid build version"),
    "isolation": ("hyperv", "Unsupported isolation"),
    "outputs": ('[{"Type":"local"}]', "require a session"),
    "shmsize": ("-1", "less than 0"),
    "squash": ("1", "experimental mode"),
    "networkmode": ("container:x", "network of a container"),
    "buildargs": ("{", "invalid parameter buildargs"),
    "labels": ('{"a":1}', "not a string"),
    "cachefrom": ('{"a":1}', "not a JSON array"),
    "memory": ("1", "6MB"),
    "cpushares": ("x", "not a number"),
    "cpusetcpus": ("7", "Requested CPUs are not available"),
    "ulimits": ('[{"Name":"nofile","Soft":3,"Hard":2}]', "soft limit"),
    "extrahosts": ("a", "bad format for add-host"),
    "t": ("A:B:C", "invalid reference format"),
}


@pytest.mark.parametrize("name", OPTIONS)
def test_options(name: str) -> None:
    text, field, expected = OPTIONS[name]

    assert getattr(build_request(MultiDict({name: text}), "", cpus=2).options, field) == expected


@pytest.mark.parametrize("name", LIMITS)
def test_limits(name: str) -> None:
    text, field, expected = LIMITS[name]

    found = build_request(MultiDict({name: text}), "", cpus=2).options.limits
    assert getattr(found, field) == expected


@pytest.mark.parametrize("name", REFUSED)
def test_what_is_refused(name: str) -> None:
    text, reason = REFUSED[name]

    with pytest.raises(SwarmdError) as raised:
        build_request(MultiDict({name: text}), "", cpus=2)
    assert reason in str(raised.value)


def test_what_docker_sends_without_flags() -> None:
    given = {"version": "1", "rm": "1", "forcerm": "0", "memory": "0", "shmsize": "0", "q": "0"}
    found = build_request(MultiDict({**given, "buildargs": "{}", "ulimits": "null"}), "", cpus=2)

    assert (found.is_quiet, found.options.is_cached, found.options.dockerfile) == (
        False,
        True,
        "Dockerfile",
    )


def test_each_name_once_and_with_a_tag() -> None:
    found = build_request(
        MultiDict([("t", "a"), ("t", "a:latest"), ("t", "r:5000/b:2")]), "", cpus=2
    )

    assert [name.familiar for name in found.options.names] == ["a:latest", "r:5000/b:2"]


def test_credentials_by_the_registrys_name() -> None:
    given = {
        "https://index.docker.io/v1/": {"username": "me", "password": "1"},
        "https://r.example:5000/v2/": {"username": "you", "password": "2"},
    }
    header = base64.urlsafe_b64encode(json.dumps(given).encode()).decode()

    found = build_request(MultiDict(), header, cpus=2).options.credentials
    assert {name: one.username for name, one in found.items()} == {
        "docker.io": "me",
        "r.example:5000": "you",
    }
    with pytest.raises(SwarmdError, match="invalid X-Registry-Config"):
        build_request(MultiDict(), "secret", cpus=2)


@pytest.mark.parametrize("header", ["null", "{}", '{"r.example": null}'])
def test_no_credentials(header: str) -> None:
    found = build_request(MultiDict(), base64.b64encode(header.encode()).decode(), cpus=2)

    assert not any(one.username for one in found.options.credentials.values())


def test_empty_and_null_parameters_are_as_absent_ones() -> None:
    absent = build_request(MultiDict(), "", cpus=2)
    nullable = (
        "buildargs", "cachefrom", "contexts", "extrahosts", "labels", "memory", "outputs", "securityopt",
        "shmsize", "ulimits",
    )  # fmt: skip
    lists = ("cachefrom", "outputs", "securityopt", "ulimits")

    for given in (
        dict.fromkeys(PARAMETERS, ""),
        dict.fromkeys(nullable, "null"),
        dict.fromkeys(lists, "[null]"),
    ):
        assert build_request(MultiDict(given), "", cpus=2) == absent
    assert build_request(MultiDict(labels='{"a":null}'), "", cpus=2).options.labels == {"a": ""}


def test_security_options_as_dockers_clients_send_them() -> None:
    given = MultiDict([("securityopt", "seccomp=unconfined"), ("securityopt", "apparmor=a")])

    assert build_request(given, "", cpus=2).options.security_options == (
        "seccomp=unconfined",
        "apparmor=a",
    )


def test_parameters_without_effect_warn() -> None:
    assert build_request(MultiDict(ssh="default", rm="0", forcerm="1"), "", cpus=2).warnings == (
        "the parameter ssh is not supported and was ignored",
        "rm=false has no effect: intermediate containers are always removed",
    )


def test_a_push_that_would_not_happen_is_refused() -> None:
    given = MultiDict(outputs='[{"Type":"moby","Attrs":{"push":"true"}}]')

    with pytest.raises(SwarmdError, match="cannot push"):
        build_request(given, "", cpus=2)
