"""The next instant of a cron schedule."""

from datetime import datetime

import pytest

from common.labels.table import SCHEDULE, SCHEDULE_TIMEZONE
from common.services.schedule import EXPRESSION_LENGTH_MAX, next_instant

BERLIN = "Europe/Berlin"


def labels(expression, zone=""):
    return {SCHEDULE.name: expression} | ({SCHEDULE_TIMEZONE.name: zone} if zone else {})


def at(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("* * * * *", "2025-01-15 10:21"),
        ("*/15 * * * *", "2025-01-15 10:30"),
        ("  0   3 * * *\n", "2025-01-16 03:00"),
        ("5,10 8-11 * * *", "2025-01-15 11:05"),
        ("0 9 * * sat", "2025-01-18 09:00"),
        ("0 0 * * 0", "2025-01-19 00:00"),
        ("0 0 * * 7", "2025-01-19 00:00"),
        ("0 0 1 MAR *", "2025-03-01 00:00"),
        ("0 0 L * *", "2025-01-31 00:00"),
        ("0 0 29 2 *", "2028-02-29 00:00"),
        ("0 0 20 * fri", "2025-01-17 00:00"),  # the day or the weekday, as with cron
        ("@hourly", "2025-01-15 11:00"),
        ("@daily", "2025-01-16 00:00"),
        ("@MIDNIGHT", "2025-01-16 00:00"),
        ("@weekly", "2025-01-19 00:00"),
        ("@monthly", "2025-02-01 00:00"),
        ("@yearly", "2026-01-01 00:00"),
        ("@annually", "2026-01-01 00:00"),
    ],
)
def test_expressions_are_in_utc_by_default(expression, expected):
    found = next_instant(labels(expression), at("2025-01-15 10:20:30+00:00"))
    assert found == at(f"{expected}+00:00")


@pytest.mark.parametrize(("offset", "expected"), [(-0.001, 0), (0, 60), (0.5, 60)])
def test_the_instant_is_strictly_later(offset, expected):
    minute = at("2025-01-15 10:20+00:00")
    assert next_instant(labels("* * * * *"), minute + offset) == minute + expected


@pytest.mark.parametrize(
    ("expression", "zone", "after", "expected"),
    [
        ("0 3 * * *", "UTC", "2025-01-15 00:00+00:00", "2025-01-15 03:00+00:00"),
        ("0 3 * * *", BERLIN, "2025-01-15 00:00+01:00", "2025-01-15 03:00+01:00"),
        ("0 3 * * *", BERLIN, "2025-07-15 00:00+02:00", "2025-07-15 03:00+02:00"),
        ("@daily", "Asia/Kathmandu", "2025-01-15 12:00+05:45", "2025-01-16 00:00+05:45"),
        # A time that the clocks skip runs right after the change.
        ("30 2 * * *", BERLIN, "2025-03-30 00:00+01:00", "2025-03-30 03:00+02:00"),
        ("@daily", "America/Santiago", "2025-09-06 12:00-04:00", "2025-09-07 01:00-03:00"),
        # A time that the clocks repeat runs once.
        ("30 2 * * *", BERLIN, "2025-10-26 00:00+02:00", "2025-10-26 02:30+02:00"),
        ("30 2 * * *", BERLIN, "2025-10-26 02:30+02:00", "2025-10-27 02:30+01:00"),
        ("30 2 * * *", BERLIN, "2025-10-26 02:10+01:00", "2025-10-27 02:30+01:00"),
        # An interval keeps its length.
        ("30 * * * *", BERLIN, "2025-03-30 01:30+01:00", "2025-03-30 03:30+02:00"),
        ("30 * * * *", BERLIN, "2025-10-26 02:30+02:00", "2025-10-26 02:30+01:00"),
    ],
)
def test_time_zones_and_clock_changes(expression, zone, after, expected):
    assert next_instant(labels(expression, zone), at(after)) == at(expected)


@pytest.mark.parametrize(
    ("expression", "cause"),
    [
        ("", "wrong number of fields"),
        ("0 3 * *", "wrong number of fields"),
        ("@reboot", "a name such as @daily"),
        ("@every 5m", "a name such as @daily"),
        ("60 * * * *", "bad minute"),
        ("*/0 * * * *", "bad minute"),
        ("0 24 * * *", "bad hour"),
        ("0 0 30 2 *", "bad day-of-month"),
        ("0 0 * 13 *", "bad month"),
        ("0 0 * * 8", "bad day-of-week"),
        ("0 0 */31 * 1#2", "it matches no date"),
        ("CRON_TZ=UTC 0 3 * * *", "set the time zone with swarmd.schedule.timezone"),
        pytest.param("1," * EXPRESSION_LENGTH_MAX + "1 * * * *", "longer than", id="long"),
    ],
)
def test_an_invalid_expression_is_refused_with_the_cause(expression, cause):
    with pytest.raises(ValueError, match=f"^swarmd.schedule: invalid cron expression .*{cause}"):
        next_instant(labels(expression), 0.0)


@pytest.mark.parametrize(
    "zone",
    [
        "Mars/Olympus",
        "Europe",
        "+02:00",
        "localtime",
        "../UTC",
        "/etc/localtime",
        "tzdata.zi",
        "a\0b",
        pytest.param("x" * 5000, id="long"),
    ],
)
def test_an_unknown_time_zone_is_refused(zone):
    with pytest.raises(ValueError, match=r"unknown time zone .*such as Europe/Berlin$"):
        next_instant(labels("@daily", zone), 0.0)


@pytest.mark.parametrize(
    "zone", ["__init__/x", "posix/Europe/Berlin", "right/UTC", "../etc/passwd"]
)
def test_only_zones_that_every_manager_has_are_accepted(zone):
    labels = {"swarmd.schedule": "@daily", "swarmd.schedule.timezone": zone}
    with pytest.raises(ValueError, match="unknown time zone"):
        next_instant(labels, 0.0)
