'''Runs the same scenario on several releases, and compares the result of each with the expected one.

    @results(v0_3_0=200, today=403)
    def test_a_rollback_keeps_allow(swarm):
        """Why the earlier result was wrong."""
        ...
        return swarm.status_of("shop.test")

The scenarios of a file run at the same time, in one lab for each release, so each needs names of its own. The file's
``timeline(release)`` creates that lab, and yields it after each event that concerns all of them, such as the loss
of a host. A scenario waits for the next event with ``yield``.
'''

import inspect
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

from integration.support import former_release
from integration.support.host import TODAY, Release
from integration.upgrades.notes.swarm import Swarm

Scenario = Callable[[Swarm], Any]
Timeline = Callable[[Release], Iterator[Swarm]]
Outcomes = Mapping[Scenario, Future[Any]]
_WAITING = object()


def results(**expected: object) -> Callable[[Scenario], Callable[..., None]]:
    """Turns a scenario into a test. The keys are ``today``, and constants of ``former_release`` in lower case."""

    def as_test(scenario: Scenario) -> Callable[..., None]:
        def test(outcomes: Mapping[str, Outcomes]) -> None:
            found = {name: outcomes[name][scenario].result() for name in expected}
            assert found == expected, f"got {found}, expected {expected}"

        test.scenario, test.releases = scenario, tuple(expected)
        return test

    return as_test


def run(timeline: Timeline, name: str, scenarios: Sequence[Scenario]) -> Outcomes:
    """The result or the exception of each scenario on one release."""
    release = (
        TODAY if name == "today" else former_release.checkout(getattr(former_release, name.upper()))
    )
    started, outcomes, waiting = {}, {}, scenarios
    with ThreadPoolExecutor(len(scenarios)) as pool:
        for swarm in timeline(release):
            started = started or {scenario: _steps(scenario, swarm) for scenario in scenarios}
            outcomes |= {key: pool.submit(_advance, started[key], name) for key in waiting}
            wait(outcomes.values())
            waiting = [key for key in waiting if _is_waiting(outcomes[key])]
    assert not waiting, f"the timeline has too few events for {waiting}"
    return outcomes


def _steps(scenario: Scenario, swarm: Swarm) -> Generator[None, None, object]:
    result = scenario(swarm)
    return (yield from result) if inspect.isgenerator(result) else result


def _advance(steps: Generator[None, None, object], release: str) -> object:
    try:
        next(steps)
    except StopIteration as end:
        return end.value
    except Exception as error:
        error.add_note(f"release: {release}")
        raise
    return _WAITING


def _is_waiting(outcome: Future[Any]) -> bool:
    return outcome.exception() is None and outcome.result() is _WAITING
