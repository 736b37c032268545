"""Every reason can be worded, hides other stacks, and suggests a command that exists."""

import shlex
from dataclasses import replace

import pytest

from cli.swarmctl.parser import bind, split
from common.model.volume import VolumeCopy
from manager.cluster.reasons import HIDDEN, HIDDEN_QUOTE, Code, Reason
from manager.store.filtered import FilteredState
from tests.support.builders import service, state_of

COPY = VolumeCopy(id="bank_data@w1", name="bank_data", node_id="w1")
WHOLE = state_of([service(name="web"), service(name="bank_db"), COPY])
VIEW = FilteredState(WHOLE, lambda item: not item.id.startswith("bank"))


@pytest.mark.parametrize("code", Code)
def test_a_reason_shows_nothing_of_a_hidden_subject(code):
    own = Reason(code, services=("web",), quote="{error}", cause=Reason(Code.NO_STANDBY))
    assert own.text(VIEW) == own.text(WHOLE) != ""
    for subjects in ({"services": ("web", "bank_db")}, {"volumes": ("bank_data",)}):
        other = Reason(code, detail="bank", arguments=("bank",), **subjects)
        assert (other.text(VIEW), other.command(VIEW)) == (HIDDEN, "")
        assert "bank" not in replace(other, quote="bank").text(VIEW)
        outer = Reason(code, cause=other)
        assert "bank" not in outer.text(VIEW) + outer.command(VIEW)


@pytest.mark.parametrize("code", [code for code in Code if code.value.command])
def test_a_command_parses(code):
    reason = Reason(code, arguments=("a b",) * code.value.command.count("…"))
    levels = split(shlex.split(reason.command(WHOLE))[1:])
    assert levels[-1].arguments == list(reason.arguments)
    assert all(callable(bind(level)) for level in levels)


def test_a_command_comes_from_the_cause_and_needs_its_arguments():
    cause = Reason(Code.ONE_MANAGER_LEFT, arguments=("w1",))
    assert Reason(Code.STOPPED_BY_LEASE, cause=cause).command(VIEW) == "swarmctl node promote w1"
    assert Reason(Code.ONE_MANAGER_LEFT).command(VIEW) == ""


def test_only_the_quote_is_hidden():
    reason = Reason(Code.RETRYING, quote="bank_db runs", services=("bank_db",))
    assert reason.text(WHOLE) == "it has failed and will be retried: bank_db runs"
    assert reason.text(VIEW) == f"it has failed and will be retried: {HIDDEN_QUOTE}"


def test_a_hidden_service_that_is_named_like_a_word_hides_nothing():
    view = FilteredState(state_of([service(name="standby")]), lambda _item: False)
    assert Reason(Code.NO_STANDBY).text(view) == "it has no complete standby"
