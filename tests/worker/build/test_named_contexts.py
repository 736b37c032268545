"""Which names a ``--build-context`` replaces."""

import pytest

from worker.build.dockerfile.parser import parse_dockerfile
from worker.build.named_contexts import NamedContexts, with_replaced_stages

SAME = ["busybox", "busybox:latest", "docker.io/library/busybox:latest", "BusyBox"]


@pytest.mark.parametrize("given", SAME)
@pytest.mark.parametrize("used", SAME)
def test_spellings_of_one_name(given, used):
    assert NamedContexts({given: "other:1"}).get(used) == "other:1"


@pytest.mark.parametrize("used", ["busybox:1", "example.org/busybox", "", "0"])
def test_other_names(used):
    assert used not in NamedContexts({"busybox": "other:1"})


def test_a_context_replaces_the_stage_of_its_name():
    dockerfile = parse_dockerfile(b"FROM a AS Made\nRUN make\nFROM b\nRUN true\n")

    stages = with_replaced_stages(dockerfile, NamedContexts({"made": "other:1"})).stages

    assert [(one.image, len(one.instructions)) for one in stages] == [("made", 0), ("b", 1)]
