"""Upgrade tests cannot silently disappear from CI."""

import pytest

from integration.support import former_release
from tests.support.skips import is_allowed


def test_a_release_that_is_not_in_the_clone_fails_ci_and_says_what_to_do() -> None:
    with pytest.raises(pytest.skip.Exception, match=r"fetch the history|install git") as skipped:
        former_release.checkout("0" * 40)
    assert not is_allowed(str(skipped.value))
