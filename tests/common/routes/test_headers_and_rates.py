"""The values of ``swarmd.route.headers`` and ``swarmd.route.rate-limit``, in labels and in a router's records."""

import re

import pytest

from common.protocol.network_records import HostRecord, ServedRoute
from common.routes.labels import Route, is_closing, routes_of
from common.routes.mistakes import mistake_warnings
from worker.router import maps


def route_with(option, text, routes="a.test:80"):
    return routes_of({"swarmd.route": routes, f"swarmd.route.{option}": text})[0]


@pytest.mark.parametrize(
    "text",
    [
        "A: b: c\nServer:",
        "A:b: c\n\n  Server: \t\n",
        "\ufeffA: b: c\r\nServer:\r\n",
    ],
)
def test_headers_are_lines(text):
    assert route_with("headers", text).headers == ("A:b: c", "Server:")


@pytest.mark.parametrize(
    "line",
    [
        "  img-src data:",
        "\thttps://cdn.test",
        "https://cdn.test",
        " data: blob:;",
        " cdn.test:8443",
    ],
)
def test_a_wrapped_policy_is_one_header(line):
    route = route_with("headers", f"Content-Security-Policy:\n default-src\r\n{line}\n Data: b")
    assert route.headers == (f"Content-Security-Policy:default-src {line.strip()}", "Data:b")


@pytest.mark.parametrize(
    ("text", "merged"),
    [
        ("X-Frame-Options: DENY Referrer-Policy: same-origin", ["Referrer-Policy"]),
        ("Server: X-Powered-By:", ["X-Powered-By"]),
        ("A: b,Cache-Control:no-store", ["Cache-Control"]),
        ("Access-Control-Allow-Headers: X-Token, Cache-Control", []),
        ("Content-Security-Policy: img-src data: https://x-y:1 server:8080", []),
    ],
)
def test_two_headers_on_one_line_get_a_warning(text, merged):
    warnings = mistake_warnings({"swarmd.route": "a.test:80", "swarmd.route.headers": text}, {})
    assert [warning.split()[3] for warning in warnings] == merged


@pytest.mark.parametrize(
    ("text", "rate"),
    [("20/10s", (20, 10)), ("100 / m", (100, 60)), ("1/1h30m", (1, 5400)), ("5/24h", (5, 86_400))],
)
def test_a_rate_has_a_period(text, rate):
    route = route_with("rate-limit", text)
    assert (route.requests_max, route.period_seconds) == rate


@pytest.mark.parametrize("option", ["headers", "identity-headers", "rate-limit"])
def test_none_has_no_effect(option):
    assert route_with(option, "none\n") == Route(host="a.test", port=80)
    assert not is_closing(f"swarmd.route.{option}", "none")


REFUSED = {
    ("headers", "or use none"): ["", " \n"],
    ("headers", "as Name: value"): ["A", "A=b", "A : b", ":status: 200", "#A: b", "A: b\nc", "Ä: b",
                                    "A: b\n X-Frame-Options DENY"],
    ("identity-headers", "or use none"): ["", ","],
    ("identity-headers", "whole names"): ["X-User-*", "X-User: ann", "Ä", "x" * 65],
    ("identity-headers", "leave out"): ["Host", "Content_Length", "X-Forwarded-For", "Authorization", "X-Swarmd-Held"],
    ("identity-headers", "at most 30"): [",".join(f"h{number}" for number in range(31))],
    ("identity-headers", "with commas"): ["[A, B]"],
    ("allow", "with commas"): ['["::1", "::2"]', "- ::1\n- ::2"],
    ("headers", "cannot be set"): ["Content-Length: 1", "transfer-encoding:", "Upgrade: h2c", "Content-Encoding: br"],
    ("headers", "control character"): ["A: b\rC: d", "A: \0", "A: \ud800"],
    ("headers", "literal \\n"): ["A: b\\nX-C: d"],
    ("headers", "at most 30 headers"): ["A: b\n" * 31],
    ("headers", "at most 6000 bytes"): ["A: " + "ä" * 3000],
    ("rate-limit", "use REQUESTS/PERIOD"): ["", "20", "20/10", "-1/s", "1/500ms", "1/1d", "off", "٢/s"],
    ("rate-limit", "from 1s to 24h"): ["0/s", "1/0s", "1/25h", "1000001/s"],
}  # fmt: skip


@pytest.mark.parametrize(("option", "message"), REFUSED)
def test_refused(option, message):
    for text in REFUSED[option, message]:
        with pytest.raises(ValueError, match=f"^swarmd.route.{option}: .*{re.escape(message)}"):
            route_with(option, text)


def test_each_route_counts_the_headers_for_all():
    routes = " ".join(f"h{number}.test:80" for number in range(100))
    assert route_with("headers", "A:" + "b" * 998, routes).headers
    with pytest.raises(ValueError, match="100000 characters of headers in total"):
        route_with("headers", "A:" + "b" * 999, routes)


@pytest.mark.parametrize(
    "fields",
    [
        {"headers": ("A:b\nContent-Length:0",)},
        {"headers": ("Connection:close",)},
        {"headers": ("A:" + "b" * 5999,)},
        {"requests_max": 1},
        {"requests_max": -1, "period_seconds": 1},
    ],
)
def test_a_router_checks_them_again(fields):
    served = ServedRoute(route=Route(host="a.test", port=80, **fields), service_id="s")
    with pytest.raises(ValueError, match=r"header|cannot be set|period"):
        maps.entries_of(
            HostRecord(host="a.test", routes=(served,)), lambda _: maps.Destination("b1")
        )
