"""Which names a ``--build-context`` replaces."""

import pytest

from worker.build.named_contexts import NamedContexts

SAME = ["busybox", "busybox:latest", "docker.io/library/busybox:latest", "BusyBox"]


@pytest.mark.parametrize("given", SAME)
@pytest.mark.parametrize("used", SAME)
def test_spellings_of_one_name(given, used):
    assert NamedContexts({given: "other:1"}).get(used) == "other:1"


@pytest.mark.parametrize("used", ["busybox:1", "example.org/busybox", "", "0"])
def test_other_names(used):
    assert used not in NamedContexts({"busybox": "other:1"})
