"""The oracle of the careless operator notices each violation, and shares no code with swarmd."""

import ast
import sys
from pathlib import Path

import pytest

from tests.support import careless_operator, operator_oracle
from tests.support.operator_oracle import ALLOW, FAILOVER, STANDBY, Oracle, Rule
from tests.support.stack_oracle import DATA, StackOracle

LEASE_SECONDS, LOSS_SECONDS, ROWS = 10, 20, 30
PROTECTED = {STANDBY: "5s", FAILOVER: "20s"}


@pytest.mark.parametrize("module", [operator_oracle, careless_operator])
def test_it_imports_no_product_code(module):
    nodes = list(ast.walk(ast.parse(Path(module.__file__).read_text())))
    names = {one.name for node in nodes if isinstance(node, ast.Import) for one in node.names}
    names |= {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    others = {name for name in names if name.partition(".")[0] not in sys.stdlib_module_names}
    assert others <= {operator_oracle.__name__}


class Story:
    """A protected database on w1 has written a row each second. Its standby on w2 has the first 25."""

    def __init__(self):
        self.now = 0
        self.oracle = oracle = Oracle(lambda: self.now, LEASE_SECONDS, LOSS_SECONDS)
        oracle.settings.deployed(PROTECTED, is_accepted=True)
        oracle.started("w1", ())
        for self.now in range(1, ROWS + 1):
            oracle.acknowledged("w1", self.now, self.now)
        assert oracle.is_replicated({"w2": range(1, 26)}, since=24)

    def tell(self, step):
        oracle, (verb, *words) = self.oracle, step.split()
        self.now += 1
        actions = {
            "dies": lambda: oracle.host_lost("w1"),
            "waits": lambda: setattr(self, "now", self.now + LEASE_SECONDS),
            "stops": oracle.stopped,
            "scales-down": lambda: oracle.scaled(is_wanted=False),
            "relocates": oracle.relocating,
            "accepts": lambda after: oracle.accepted_loss(int(after)),
            "is-warned": oracle.warned_of_empty_start,
            "strips": lambda: oracle.settings.deployed({}, is_accepted=True),
            "starts": lambda first, last: oracle.started("w2", range(int(first), int(last) + 1)),
            "writes": lambda node: oracle.acknowledged(node, 99, self.now),
            "survives": lambda row: oracle.check_survivors({"w1": [ROWS], "w2": [int(row)]}),
            "allows": lambda: oracle.settings.commanded({ALLOW: "a"}),
            "releases": lambda: oracle.settings.released([ALLOW]),
            "rolls-back": lambda output: oracle.settings.rolled_back([ALLOW], output),
            "is-open": lambda: oracle.check_settings({}, [ALLOW]),
            "lacks-failover": lambda: oracle.check_settings({}, [FAILOVER]),
        }
        actions[verb](*words)


STORIES = {
    "dies, waits, starts 1 25": None,
    "dies, waits, starts 1 5": Rule.NO_LOSS,
    "dies, waits, starts 2 30": Rule.NO_LOSS,
    "dies, starts 1 25": Rule.NO_LOSS,
    "starts 1 29": Rule.NO_LOSS,
    "dies, strips, waits, starts 1 25": Rule.NO_LOSS,
    "dies, accepts 5, starts 1 5": None,
    "dies, accepts 25, starts 1 20": Rule.NO_LOSS,
    "stops, dies, waits, starts 1 30": None,
    "stops, dies, accepts 25, starts 1 25": Rule.PLANNED_STOP,
    "relocates, stops, dies, waits, starts 1 25": Rule.PLANNED_STOP,
    "relocates, stops, dies, accepts 25, starts 1 25": None,
    "dies, scales-down, waits, starts 1 25": Rule.PLANNED_STOP,
    "dies, waits, starts 0 0": Rule.NOT_EMPTY,
    "dies, is-warned, starts 0 0": Rule.NOT_EMPTY,
    "strips, dies, is-warned, starts 0 0": None,
    "dies, waits, starts 1 30, writes w1": Rule.ONE_WRITER,
    "dies, strips, survives 25": None,
    "dies, strips, survives 24": Rule.LAST_COPY,
    "strips, dies, survives 0": None,
    "allows, strips, is-open": Rule.ROUTE,
    "allows, rolls-back undid-allow, is-open": None,
    "allows, rolls-back silently, is-open": Rule.ROUTE,
    "allows, releases, rolls-back undid-allow, is-open": Rule.ROUTE,
    "lacks-failover": Rule.PROTECTION,
    "strips, lacks-failover": None,
}


@pytest.mark.parametrize(("steps", "rule"), STORIES.items())
def test_it_judges_a_story(steps, rule):
    story = Story()
    for step in steps.split(", "):
        story.tell(step)
    assert [one.rule for one in story.oracle.violations] == ([rule] if rule else [])


@pytest.mark.parametrize(
    ("event", "rules"),
    [
        (lambda one: one.started(DATA, "w1", {1, 2}), []),
        (lambda one: one.started(DATA, "w1", {1, 2, -3}), [Rule.SEPARATE]),
        (lambda one: one.copy_writes("copy_db", "copy_data"), []),
        (lambda one: one.copy_writes("copy_db", DATA), [Rule.SEPARATE]),
        (lambda one: one.check_copy(DATA, {1, 2, -6}, began=1, last_row=5), []),
        (lambda one: one.check_copy(DATA, {1, -6}, began=1, last_row=5), [Rule.COPY]),
        (lambda one: one.check_copy(DATA, {-6}, began=0, last_row=5), [Rule.COPY]),
        (lambda one: one.check_copy(DATA, {1, 2, -4}, began=1, last_row=5), [Rule.COPY]),
    ],
)
def test_it_tells_production_from_its_copies(event, rules):
    oracle = StackOracle(lambda: 0)
    oracle.started(DATA, "w1", ())
    for row in (1, 2):
        oracle.acknowledged(DATA, "w1", row)
    event(oracle)
    assert [one.rule for one in oracle.violations] == rules
