"""Mutation testing finds the rows that a table lacks, and leaves the code as it was."""

import importlib.util

import pytest

from tests.support.mutation import Tables, mutants_of


@pytest.fixture
def module_returning(tmp_path):
    def load(expression):
        path = tmp_path / "decision.py"
        path.write_text(f"def decide(a: int | None, b):\n    return {expression}\n")
        spec = importlib.util.spec_from_file_location("decision", path)
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
        return module

    return load


MUTANTS = {
    "a > b": ["a >= b", "a <= b"],
    "a and b": ["a or b", "without a", "without b"],
    "a + b": ["a - b", "without a", "without b"],
    "min(a, b)": ["max(a, b)"],
    "(a, b)": ["without a", "without b"],
    "1 if a else b": ["always a", "never a"],
    "[item for item in a if b]": ["always b", "never b"],
}


@pytest.mark.parametrize("expression", MUTANTS)
def test_the_mutants_of(module_returning, expression):
    names = [mutant.name for mutant in mutants_of(module_returning(expression))]
    assert names == [f"decide: {name}" for name in MUTANTS[expression]]


def test_a_mutant_survives_until_a_row_has_the_boundary_value(module_returning):
    module, tables = module_returning("a > b"), Tables()
    original = module.decide.__code__
    assert tables.survivors(module) == ["decide: a <= b", "decide: a >= b"]
    tables.add({"above": (2, 1, True), "below": (0, 1, False)})(module.decide)
    assert tables.survivors(module) == ["decide: a >= b"]
    tables.add({"equal": (1, 1, False)})(module.decide)
    assert (tables.survivors(module), module.decide.__code__) == ([], original)


def test_a_wrong_row_is_not_taken_for_a_kill(module_returning):
    module, tables = module_returning("a > b"), Tables()
    tables.add({"wrong": (1, 1, None)})(module.decide)
    with pytest.raises(AssertionError, match="fails without a mutant: decide: wrong"):
        tables.survivors(module)
