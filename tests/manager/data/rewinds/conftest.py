"""A protected stack on simulated hosts. Every test is also judged by ``tests.support.rewind_oracle``."""

from contextlib import ExitStack

import pytest

from tests.simulation.test_rewind_operator import judged


@pytest.fixture
def released(tmp_path, caplog):
    """Deploys files one after another, and gives the site and its operator."""
    with ExitStack() as stack:

        def deploy(first=None, *later, layout="one group"):
            site, operator = stack.enter_context(judged(0, tmp_path, layout))
            stack.callback(lambda: print(*site.oracle.log, sep="\n"))  # noqa: T201 - shown with a failure
            operator.begin(first)
            for file in later:
                operator.release(file)
            return site, operator

        yield deploy
    assert not [record for record in caplog.get_records("call") if record.exc_info]
