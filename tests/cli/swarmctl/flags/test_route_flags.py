from typing import Any

import pytest

from cli.swarmctl.flags.service_flags import created, updated
from cli.swarmctl.flags.update_warnings import update_warnings
from common.model.policies import UpdateOrder
from common.specs.service_spec import parse_service_spec

ROUTE = "swarmd.route"
OF_ALL = {f"{ROUTE}.allow": "10.0.0.0/8"}
OF_API = {f"{ROUTE}.strip-prefix.A.test/api/": "true"}
BOTH = {ROUTE: "a.test:80 a.test/api:81", **OF_ALL, **OF_API}


def test_create_lists_routes_after_those_of_the_label() -> None:
    given = {"route": ("Shop.test:80", "shop.test/API/:81"), "label": (f"{ROUTE}=a.test:1",)}
    assert created("web", "web:1", (), given)["Labels"] == {
        ROUTE: "a.test:1,shop.test:80,shop.test/api:81"
    }


@pytest.mark.parametrize(
    ("flags", "order"),
    [
        ({}, UpdateOrder.START_FIRST),
        ({"update-delay": "1s"}, UpdateOrder.START_FIRST),
        ({"update-order": "stop-first"}, UpdateOrder.STOP_FIRST),
    ],
)
def test_the_manager_chooses_the_order(flags: dict[str, Any], order: UpdateOrder) -> None:
    spec = parse_service_spec(created("web", "web:1", (), {"route": ("a.test:80",), **flags}))
    assert spec.update_config is not None
    assert (spec.update_config.order, spec.update_config.parallelism) == (order, 1)


UPDATES: dict[str, tuple[dict[str, Any], dict[str, str]]] = {
    "add": ({"route-add": ("b.test:82",)}, BOTH | {ROUTE: "a.test:80,a.test/api:81,b.test:82"}),
    "change a port": ({"route-add": ("a.test:9",)}, BOTH | {ROUTE: "a.test:9,a.test/api:81"}),
    "remove by name": ({"route-rm": ("a.test/api",)}, {ROUTE: "a.test:80", **OF_ALL}),
    "remove with the port": ({"route-rm": ("A.test:80",)}, BOTH | {ROUTE: "a.test/api:81"}),
    "another port": ({"route-rm": ("a.test:81",)}, BOTH | {ROUTE: "a.test:80,a.test/api:81"}),
    "remove the last": ({"route-rm": ("a.test", "a.test/api")}, {}),
    "a rename keeps the protection": (
        {"route-rm": ("a.test", "a.test/api"), "route-add": ("b.test:80",)},
        {ROUTE: "b.test:80", **OF_ALL},
    ),
    "remove and add again": (
        {"route-rm": ("a.test/api",), "route-add": ("a.test/api:9",)},
        BOTH | {ROUTE: "a.test:80,a.test/api:9"},
    ),
}


@pytest.mark.parametrize(("given", "expected"), UPDATES.values(), ids=UPDATES)
def test_update(given: dict[str, Any], expected: dict[str, str]) -> None:
    assert updated({"Labels": {"a": "b", **BOTH}}, given)["Labels"] == {"a": "b", **expected}


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"route-add": ("a.test",)}, "--route-add: invalid route 'a.test'"),
        ({"route-add": ("b.test:1,c.test:2",)}, "--route-add: .* repeat the flag"),
        ({"route-add": ("b.test:1", "b.test:2")}, "b.test is listed twice"),
        ({"route-rm": ("https://a.test",)}, "--route-rm: .* leave out the scheme"),
        (
            {"route-add": ("b.test:1",), "label-add": (f"{ROUTE}.sticky.c.test=true",)},
            "no route c.test",
        ),
    ],
)
def test_refuses_invalid_routes(given: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        updated({"Labels": BOTH}, given)


def test_warns_of_a_route_that_was_not_removed() -> None:
    present, given = {"Labels": BOTH}, {"route-rm": ("a.test:443", "a.test/api")}
    assert update_warnings(present, updated(present, given), given) == [
        "the service has no route a.test:443: its routes are a.test:80, a.test/api:81"
    ]


def test_each_label_flag_can_bring_a_route_but_only_one_value_of_an_option() -> None:
    texts = (f"{ROUTE}=a.test:80", f"{ROUTE}=b.test:80", f"{ROUTE}.allow=::1", f"{ROUTE}.allow=::2")
    spec = created("web", "web:1", (), {"label": texts})
    assert spec["Labels"] == {ROUTE: "a.test:80,b.test:80", f"{ROUTE}.allow": "::2"}
    assert updated(spec, {"label-add": texts}) == spec
    assert update_warnings(spec, spec, {"label-add": texts}) == [
        "label swarmd.route.allow is repeated, and only its last value applies: '::2'",
        (
            "label swarmd.route is repeated, so a.test:80 is served too; before 0.4.0 only the last value applied. "
            "List the routes that you want in one label, separated by commas"
        ),
    ]
