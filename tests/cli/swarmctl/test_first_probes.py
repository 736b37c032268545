"""The warning after a join."""

from typing import Any, cast

import pytest
from typing_extensions import override

from cli.swarmctl.client import Client
from cli.swarmctl.first_probes import WAIT_SECONDS_MAX, probe_warnings
from common.system.stopwatch import Stopwatch


class Daemon(Stopwatch):
    """Gives these reports in turn, and then repeats the last."""

    def __init__(self, reports: list[Any]) -> None:
        self.reports, self.now = list(reports), 0.0

    def get(self, _: str) -> Any:
        return self.reports.pop(0) if len(self.reports) > 1 else self.reports[0]

    @override
    def read(self) -> float:
        return self.now

    @override
    def sleep(self, seconds: float) -> None:
        self.now += seconds


def report(**answered: bool) -> Any:
    return {"Paths": [{"Transport": name, "Answered": value} for name, value in answered.items()]}


CASES = {
    "an earlier release": ([{}], ""),
    "no overlay network": ([report()], ""),
    "healthy": ([{"Paths": None}, report(vxlan=False), report(vxlan=True)], ""),
    "another node is down": ([report(vxlan=False, ingress=True)], ""),
    "VXLAN is blocked": ([report(vxlan=False, wireguard=True)], "UDP 4789"),
    "WireGuard is blocked": ([report(vxlan=True, wireguard=False)], "51840 and 51841"),
    "no records arrive": ([{"Paths": None}], "not set up yet"),
}


@pytest.mark.parametrize(("reports", "expected"), CASES.values(), ids=CASES)
def test_only_a_join_without_answers_waits_and_warns(reports: list[Any], expected: str) -> None:
    daemon = Daemon(reports)
    warnings = probe_warnings(cast("Client", daemon), daemon)
    assert [expected in warning for warning in warnings] == ([True] if expected else [])
    assert daemon.now == pytest.approx(WAIT_SECONDS_MAX if expected else 0, rel=0.1, abs=0.05)
