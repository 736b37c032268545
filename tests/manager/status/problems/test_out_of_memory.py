from dataclasses import replace

import pytest

from common.model.task import TaskState
from common.model.task_errors import OTHER_SERVICE
from manager.status.problems.services import ServiceCheck
from manager.store.filtered import FilteredState
from tests.support.builders import NOW, node, service, state_of, task


@pytest.mark.parametrize(("hidden", "end"), [("", "user: service hog"), ("s9", "with the ID s9")])
def test_the_largest_user_is_named_for_clients_that_may_see_it(hidden, end):
    web, failed = service(), task(1, TaskState.FAILED, desired=TaskState.SHUTDOWN)
    failed = replace(failed, status=replace(failed.status, err=f"largest user: {OTHER_SERVICE}s9"))
    hog = replace(web, id="s9", spec=replace(web.spec, name="hog"))
    state = FilteredState(state_of([node(), web, hog, failed]), lambda item: item.id != hidden)
    check = ServiceCheck(web, state, NOW)
    list(check.steps())
    assert any(reason.endswith(end) for problem in check.problems() for reason in problem.reasons)
