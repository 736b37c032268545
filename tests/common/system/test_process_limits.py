import gc
import resource
from collections.abc import Mapping

import pytest

from common.system.process_limits import DESCRIPTORS_MAX, postponed_full_collections, raised

ENDLESS = resource.RLIM_INFINITY
CASES: Mapping[str, tuple[tuple[int, int], int]] = {
    "a login's": ((1024, 524_288), 524_288),
    "no more is allowed": ((20_000, 20_000), 20_000),
    "more than anybody needs is allowed": ((1024, 1 << 30), DESCRIPTORS_MAX),
    "any number is allowed": ((1024, ENDLESS), DESCRIPTORS_MAX),
    "more than anybody needs is there": ((1 << 30, 1 << 30), 1 << 30),
    "there is no limit": ((ENDLESS, ENDLESS), ENDLESS),
}


@pytest.mark.parametrize(("found", "expected"), CASES.values(), ids=CASES)
def test_the_limit_to_take(found: tuple[int, int], expected: int) -> None:
    assert raised(*found) == expected


def test_full_collections_resume_after_the_last_postponement() -> None:
    before = gc.get_threshold()
    with postponed_full_collections():
        with postponed_full_collections():
            assert gc.get_threshold()[:2] == before[:2]
        assert gc.get_threshold()[2] > 1_000_000
    assert gc.get_threshold() == before
