"""The spellings of grants, and what each covers."""

import pytest

from common.access.grants import (
    Grant,
    checked_rights,
    is_bind_granted,
    is_granted,
    is_port_granted,
)
from common.errors import InvalidInputError
from common.model.access import AccessRole, Rights


def deploy(kind, *values):
    return checked_rights(Rights(role=AccessRole.DEPLOY, stacks=("shop",), grants={kind: values}))


@pytest.mark.parametrize(
    ("kind", "given", "asked", "expected"),
    [
        (Grant.CAPABILITY, "net_admin", "CAP_NET_ADMIN", True),
        (Grant.CAPABILITY, "CAP_NET_ADMIN", "ALL", False),
        (Grant.CAPABILITY, "all", "CAP_SYS_ADMIN", True),
        (Grant.IMAGE, "docker.io/library/postgres", "postgres", True),
        (Grant.IMAGE, "postgres", "postgres-tools", False),
        (Grant.IMAGE, "registry.example/team/*", "registry.example/team/a/b", True),
        (Grant.IMAGE, "registry.example/team/*", "registry.example/teams/a", False),
        (Grant.IMAGE, "*", "registry.example/a", True),
        (Grant.SECRET, "db_*", "db_password", True),
        (Grant.SECRET, "db", "db_password", False),
        (Grant.PRIVILEGE, "exec", "exec", True),
        (Grant.PRIVILEGE, "exec", "privileged", False),
    ],
)
def test_what_a_grant_covers(kind, given, asked, expected):
    assert is_granted(deploy(kind, given), kind, asked) is expected


def test_ports():
    rights = deploy(Grant.PORT, "8080", "9000-9010/udp")
    asked = [(8080, "tcp"), (8080, "udp"), (9010, "udp"), (9010, "tcp"), (9011, "udp"), (0, "tcp")]
    assert [is_port_granted(rights, *one) for one in asked] == [True] * 3 + [False] * 3


@pytest.mark.parametrize(
    ("path", "is_read_only", "expected"),
    [
        ("/srv/shop", False, True),
        ("/srv/shop/", True, True),
        ("/srv/shop/link", True, False),
        ("/srv/shop/../..", True, False),
        ("/etc/ssl", True, True),
        ("/etc/ssl", False, False),
        ("/etc/ssl:ro", False, False),
    ],
)
def test_a_host_path_is_granted_exactly(path, is_read_only, expected):
    rights = deploy(Grant.BIND, "/srv/shop/", "/etc/ssl:ro")
    assert is_bind_granted(rights, path, is_read_only=is_read_only) is expected


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("ports", "80"),
        (Grant.PRIVILEGE, "*"),
        *((Grant.PORT, text) for text in ("0", "65536", "90-80", "80:80", "٨٠", "")),
        *((Grant.BIND, text) for text in ("srv", "/a/../b", "/a:rw", "")),
        *((Grant.IMAGE, text) for text in ("web:1", "Web", "a*b", "")),
        *((Grant.VOLUME, text) for text in ("a?", "[ab]", "*a", "a" * 300)),
        (Grant.CAPABILITY, "*"),
    ],
)
def test_invalid_grants(kind, value):
    with pytest.raises(InvalidInputError):
        deploy(kind, value)


@pytest.mark.parametrize(
    "rights",
    [
        Rights(role=AccessRole.VIEW, stacks=("shop",)),
        Rights(role=AccessRole.ADMIN, grants={"port": ("80",)}),
        Rights(role=AccessRole.DEPLOY),
        Rights(role=AccessRole.DEPLOY, stacks=("*",)),
    ],
)
def test_a_restriction_that_would_have_no_effect_is_refused(rights):
    with pytest.raises(InvalidInputError):
        checked_rights(rights)
