"""Runs the scenarios of a file before its first test."""

from collections import defaultdict

import pytest

from integration.upgrades.notes.scenarios import Outcomes, run


@pytest.fixture(scope="module")
def outcomes(request: pytest.FixtureRequest) -> dict[str, Outcomes]:
    """By release. Only the selected tests run, and a release that none of them names gets no lab."""
    selected = defaultdict(list)
    for item in request.session.items:
        if item.path == request.path:
            for release in item.function.releases:
                selected[release].append(item.function.scenario)
    return {name: run(request.module.timeline, name, selected[name]) for name in selected}
