"""The label ``swarmd.route``, its options, and the users of basic authentication."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.access.grants import Grant, checked_rights, is_granted
from common.errors import InvalidInputError
from common.model.access import AccessRole, Rights
from common.routes.labels import MAINTENANCE_MESSAGE, Route, known_routes, routes_of
from common.routes.passwords import users_in

TWO = "shop.test:80, www.shop.test/Admin/:9000"


def labels(routes=TWO, **options):
    own = {f"swarmd.route.{key.replace('_', '-')}": text for key, text in options.items()}
    return {"swarmd.route": routes, **own}


def test_names_are_canonical_and_any_separator_works():
    assert routes_of(labels("Shop.Test.:80\r\n a.test/API/v1/:8000,")) == (
        Route(host="shop.test", port=80),
        Route(host="a.test", path="/api/v1", port=8000),
    )


def test_an_option_for_one_route_overrides_the_one_for_all():
    found = routes_of(
        labels(
            allow="10.1.2.3/8 ::1",
            redirect="SHOP.test",
            maintenance="true",
            **{"allow.shop.test": "all", "basic_auth.WWW.shop.test/admin/": "users"},
        )
    )
    assert found == (
        Route(host="shop.test", port=80, maintenance=MAINTENANCE_MESSAGE),
        Route(
            host="www.shop.test", path="/admin", port=9000, redirect="shop.test", secret="users",
            allowed=("10.0.0.0/8", "::1/128"), maintenance=MAINTENANCE_MESSAGE,
        ),
    )  # fmt: skip


REFUSED = {
    "use HOST[/PATH]:PORT": [labels(one) for one in ("a.test", ":80", "a.test:0", "a.test:65536", "a.test:80/x")],
    "leave out the scheme": [labels("https://a.test:80"), labels(redirect="https://a.test")],
    "a.test redirects back to itself": [
        labels("a.test:80 b.test:80", **{"redirect.a.test": "b.test", "redirect.b.test": "a.test"})
    ],
    "only one port": [labels("a.test:80:8000")],
    "use true, false, or the text": [labels(maintenance="no"), labels(maintenance="Off")],
    "xn--": [labels("bücher.test:80"), labels("\u212a.test:80")],
    "at least two labels after the": [labels("*.com:80"), labels("*.com.:80")],
    "must be the whole first label": [
        labels(f"{host}:80") for host in ("*", "*.", "a.*.b", "*a.b", "a*.b.c", "*.*.b.c")
    ],
    "longer than 253 characters": [labels(f"*.{'a.' * 125}bc:80")],
    "name one host, not a wildcard": [labels("a.test:80", redirect="*.b.test")],
    "not an address": [labels("10.0.0.1:80"), labels("[::1]:80")],
    "letters, digits and hyphens": [labels(f"{one}:80") for one in ("a_b.test", "-a.test", "a..test", "a;b", "a" * 64)],
    "invalid path": [labels(f"a.test{one}:80") for one in ("/a/../b", "//", "/a%20b", "/a;b", "/*", "/\u212a")],
    "is reserved": [labels("a.test/.well-known/swarmd/health:80")],
    "listed twice": [labels("a.test:80 A.test/:81")],
    "at most 100 routes": [labels(" ".join(f"h{n}.test:80" for n in range(101)))],
    "at most 8 ports": [labels(" ".join(f"h{n}.test:{n + 1}" for n in range(9)))],
    "has no route shop.test/admin": [labels(**{"basic_auth.shop.test/admin": "users"})],
    "has no route: add one": [{"swarmd.route.sticky": "true"}],
    "or use none": [labels(basic_auth="")],
    "or use all": [labels(allow=" ")],
    "invalid address": [labels(allow="office"), labels(allow="fe80::1%eth0")],
    "at most 500 subnets": [labels(allow=" ".join(f"10.0.0.{n}" for n in range(251)))],
    "longer than 1000 bytes": [labels(maintenance="ä" * 501)],
}  # fmt: skip


@pytest.mark.parametrize("message", REFUSED)
def test_refused(message):
    for one in REFUSED[message]:
        with pytest.raises(ValueError, match=f"^swarmd.route.*{re.escape(message)}"):
            routes_of(one)
        assert known_routes(one) == ()


@given(st.text(st.sampled_from("aZ1.-/:;|%, \n\0\\#'\u212a"), max_size=12))
def test_an_accepted_route_has_only_harmless_characters(text):
    for route in known_routes(labels(f"a{text}:80")):
        assert re.fullmatch(r"[a-z0-9./-]+", route.name)


def test_a_wildcard_grant_covers_one_label():
    asked = Rights(
        role=AccessRole.DEPLOY, stacks=("shop",), grants={"host": ("*.Preview.test", "shop.test")}
    )
    rights = checked_rights(asked)
    hosts = ("pr1.preview.test", "shop.test", "preview.test", "a.b.preview.test", "www.shop.test")
    assert [is_granted(rights, Grant.HOST, one) for one in hosts] == [
        True,
        True,
        False,
        False,
        False,
    ]
    for pattern in ("*", "pr*.test", "*.*.test"):
        with pytest.raises(InvalidInputError, match="invalid host name"):
            checked_rights(
                Rights(role=AccessRole.DEPLOY, stacks=("shop",), grants={"host": (pattern,)})
            )


def test_users_as_people_save_them():
    assert users_in(b"\xef\xbb\xbfann:a:b c\r\n\r\n# bob\r\nbob:x") == (
        (b"ann:a:b c", b"bob:x"),
        (),
        (),
    )


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "from 1 to 100 lines"),
        (b"ann:x\nhunter2", "line 2 is not USER:PASSWORD$"),
        (b"ann:$apr1$salt$hash", "line 1 has a hash"),
        (b"ann:$2y$05$hash", "line 1 has a hash"),
        ("ann:x".encode("utf-16"), "UTF-16"),
    ],
)
def test_unusable_users(data, message):
    with pytest.raises(ValueError, match=message):
        users_in(data)
