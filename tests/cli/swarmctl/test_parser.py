"""Command lines are read with Docker's syntax."""

from typing import Any

import pytest

from cli.swarmctl.errors import UsageError
from cli.swarmctl.flags.declaration import (
    always_on,
    argument,
    command,
    integer,
    option,
    repeatable,
    switch,
    unsupported,
)
from cli.swarmctl.parser import bind, scan

PARAMETERS = (
    argument("image"),
    argument("args", "[ARG...]"),
    switch("-d --detach", ""),
    switch("-i --init", "", default=None),
    repeatable("-e --env NAME", ""),
    option("-n --count N", "", read=integer(1, 20), default="3", overridden_by="detach"),
    option("--mode", "", choices=("vip", "dnsrr"), envvar="TEST_MODE"),
    option("--lock [yes|no]", "", implied="yes"),
    always_on("--resolve", ""),
    unsupported("--secret", "secrets"),
)
DEFAULTS = {
    "image": "i", "args": (), "detach": False, "init": None, "env": (), "count": 3, "mode": None, "lock": None,
}  # fmt: skip


def parse(line: str, **fields: Any) -> dict[str, Any]:
    """The values that the function of the command receives."""
    received: dict[str, Any] = {}
    declared = command(*PARAMETERS, **fields)(lambda **values: received.update(values))
    bind(scan(("create",), declared, line.split()))()
    return received


LINES = {
    "i": {},
    "-d i": {"detach": True},
    "i -d": {"detach": True},
    "--detach=true i": {"detach": True},
    "--detach=false i": {},
    "-d -d=false i": {},
    "--init=false i": {"init": False},
    "--init=T i": {"init": True},
    "-di i": {"detach": True, "init": True},
    "-e=A=b -eC=d --env=E=f --env G i": {"env": ("A=b", "C=d", "E=f", "G")},
    "-die A i": {"detach": True, "init": True, "env": ("A",)},
    "--env= i": {"env": ("",)},
    "-e --detach=false i": {"env": ("--detach=false",)},
    "-n 1 -n 0x10 i": {"count": 16},
    "--mode VIP i": {"mode": "vip"},
    "i --lock": {"lock": "yes"},
    "--lock no i": {"lock": "no"},
    "--lock -d i": {"lock": "yes", "detach": True},
    "-- i --init=true": {"args": ("--init=true",)},
    "i - a": {"args": ("-", "a")},
    "--resolve i": {},
}


@pytest.mark.parametrize(("line", "changed"), LINES.items(), ids=LINES)
def test_reads(line: str, changed: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    assert parse(line) == DEFAULTS | changed
    assert capsys.readouterr().err == ""


def test_flags_after_the_first_argument_can_belong_to_the_container() -> None:
    found = parse("-d i -- --nope -e=1", stops_at_argument=True)
    assert found == DEFAULTS | {"detach": True, "args": ("--", "--nope", "-e=1")}


def test_a_flag_overrides_its_environment_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TEST_MODE", "dnsrr")
    assert (parse("i")["mode"], parse("--mode vip i")["mode"]) == ("dnsrr", "vip")


INVALID = {
    "": "Missing argument 'IMAGE'.",
    "i -e": "Option '--env' requires an argument.",
    "--resolv i": "No such option: --resolv. Did you mean --resolve?",
    "-dx i": "No such option: -x.",
    "--detach=maybe i": "Invalid value for --detach: invalid value 'maybe': use true or false",
    "-n 0 i": "Invalid value for --count: invalid number '0': the minimum is 1",
    "-n 21 i": "Invalid value for --count: invalid number '21': the maximum is 20",
    "--mode x i": "Invalid value for --mode: 'x' is not one of vip, dnsrr",
    "--secret": "--secret: secrets are not available yet",
}


@pytest.mark.parametrize(("line", "message"), INVALID.items(), ids=INVALID)
def test_refuses(line: str, message: str) -> None:
    with pytest.raises(UsageError) as caught:
        parse(line, usage_exit_code=125)
    assert (caught.value.message, caught.value.exit_code) == (message, 125)


WARNINGS = {
    "--resolve=false i": "WARNING: --resolve=false has no effect\n",
    "-n 2 -d i": "WARNING: --count has no effect with --detach\n",
    "-n 2 -d=false i": "",
}


@pytest.mark.parametrize(("line", "warning"), WARNINGS.items(), ids=WARNINGS)
def test_warns(line: str, warning: str, capsys: pytest.CaptureFixture[str]) -> None:
    parse(line)
    assert capsys.readouterr().err == warning
