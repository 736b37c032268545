"""Misspelled, repeated and meaningless labels of routes."""

import pytest

from common.labels.validation import near_miss_warnings
from common.routes.labels import routes_of
from common.routes.mistakes import mistake_warnings
from common.routes.repeated import joined_routes, repetition_warnings

ROUTE = "swarmd.route"
NEAR_MISSES = {
    "swarm.route.allow": "swarmd.route.allow",
    "Swarmd.route.allow.a.test/admin": "swarmd.route.allow",
    " swarmd.route.basic-auth": "swarmd.route.basic-auth",
    "SWARMD_ROUTE_BASIC_AUTH": "swarmd.route.basic-auth",
    "swarm.routes.basicauth": "swarmd.route.basic-auth",
    "sawrmd.route.auth": "swarmd.route.auth",
    "com.swarmd.route.maintenance": "swarmd.route.maintenance",
    "swarmd_route": "swarmd.route",
    "swarmd-route.whitelist": "swarmd.route",
    "swarmctl.route": "swarmd.route",
    "swarm.volume.standby": "swarmd.volume.standby",
}


@pytest.mark.parametrize("name", NEAR_MISSES)
def test_a_near_miss_names_the_label_that_was_meant(name):
    assert list(near_miss_warnings([name])) == [
        f"label {name!r} has no effect: did you mean {NEAR_MISSES[name]}?"
    ]


def test_the_labels_of_other_tools_pass():
    names = "swarm.cronjob.enable swarm.autoscaler swarm.router swarmpit.service.deployment.autoredeploy "
    names += (
        "com.docker.swarm.service.name swarmctl.no-entrypoint caddy.route route.allow swarmd.route"
    )
    assert list(near_miss_warnings(names.split())) == []


def labels(routes, options):
    return {ROUTE: routes} | {
        name if "traefik" in name else f"{ROUTE}.{name}": text for name, text in options.items()
    }


@pytest.mark.parametrize("word", ["false", "False", "none", "off", "no", "true", "on", "https"])
def test_a_switch_is_no_host_name(word):
    assert routes_of(labels("a.test:80", {"redirect": word}))[0].redirect == ""


ONE, TWO, PATH = "a.test:80", "a.test:80 www.a.test:80", "a.test:80 a.test/x:80"
USE = "traefik.http.routers.web.middlewares"
WARNED = {
    "HTTP is always redirected": (ONE, {"redirect": "true"}),
    "applies to no route of another name": (ONE, {"redirect": "a.test"}),
    "https://www/, which is no public name": (ONE, {"redirect": "www"}),
    "www.a.test redirects to a.test first": (TWO, {"redirect": "a.test", "basic-auth.www.a.test": "users"}),
    "a.test redirects to b.test first": (ONE, {"redirect": "b.test", "maintenance": "true"}),
    "the route a.test has no path": (PATH, {"strip-prefix.a.test": "true"}),
    "admits every IPv4 client": (ONE, {"allow": "10.0.0.1, 0.0.0.0/0"}),
    "admits every IPv6 client": (ONE, {"allow": "::/0"}),
    "admits all of 10.0.0.0/8: for one address, write 10.1.2.3": (ONE, {"allow": "10.1.2.3/8"}),
    "allow.a.test/x has no effect: swarmd.route.allow.A.test/x/ is another spelling":
        (PATH, {"allow.A.test/x/": "all", "allow.a.test/x": "10.0.0.1"}),
    "middlewares' does not protect": (ONE, {USE: "gzip,authelia@docker"}),
    "users' does not protect": (ONE, {"traefik.http.middlewares.m.basicauth.users": "a:b"}),
}  # fmt: skip


@pytest.mark.parametrize("text", WARNED)
def test_warned(text):
    (warning,) = mistake_warnings(labels(*WARNED[text]), {})
    assert text in warning


@pytest.mark.parametrize(
    ("routes", "options"),
    [
        (
            TWO,
            {
                "redirect": "a.test",
                "basic-auth": "users",
                "sticky": "true",
                "allow": "10.0.0.0/8 ::1",
            },
        ),
        (TWO, {"redirect": "b.test", "redirect.a.test": "none", "sticky.www.a.test": "false"}),
        (
            PATH,
            {
                "strip-prefix": "true",
                "allow": "all",
                "allow.a.test/x": "::1",
                "allow.A.test/x": "::1",
            },
        ),
        (ONE, {"strip-prefix": "false", "redirect": "", USE: "gzip"}),
        (ONE, {"basic-auth": "users", USE: "auth"}),
        ("", {USE: "auth"}),
    ],
)
def test_not_warned(routes, options):
    assert list(mistake_warnings(labels(routes, options), {})) == []


def test_repeated_lines():
    allow = f"{ROUTE}.allow"
    pairs = [(ROUTE, "a.test:80 b.test:80"), (allow, "::1"), (ROUTE, "A.test:81"), (allow, "::2")]
    pairs += [
        ("other", "1"),
        ("other", "2"),
        (f"{ROUTE}.sticky", "true"),
        (f"{ROUTE}.sticky", "true"),
    ]
    assert joined_routes(pairs) == {ROUTE: "a.test:81,b.test:80"}
    assert list(repetition_warnings(pairs)) == [
        "label swarmd.route.allow is repeated, and only its last value applies: '::2'",
        "label swarmd.route repeats the route a.test, and only its last port applies: 81",
    ]
    assert joined_routes([(ROUTE, "A.test:80")] * 2) == {}
    assert joined_routes([(ROUTE, "a.test"), (ROUTE, "b.test:80")]) == {ROUTE: "a.test,b.test:80"}


def test_a_wildcard_that_redirects_to_one_of_its_names_needs_a_route_for_that_name():
    options = {"redirect.*.a.test": "www.a.test"}
    (warning,) = mistake_warnings(labels("*.a.test:80", options), {})
    assert "redirects www.a.test to itself" in warning
    assert list(mistake_warnings(labels("*.a.test:80 www.a.test:80", options), {})) == []
