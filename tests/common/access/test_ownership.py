"""Which stack a name belongs to."""

import pytest

from common.access.caller import Caller, NodeScope
from common.access.ownership import own_stack_of
from common.model.access import AccessRole, Rights

LONGEST = "s" * 63
CALLER = Caller(
    rights=Rights(role=AccessRole.DEPLOY, stacks=("shop", "shop_us", LONGEST)),
    scope=NodeScope(other_stacks=("shop_eu", "shop-asia")),
)
CASES = {
    "its stack": ("shop_web", "_", "shop"),
    "the longer of its stacks": ("shop_us_web", "_", "shop_us"),
    "a longer stack of others": ("shop_eu_web", "_", ""),
    "no separator": ("shop", "_", ""),
    "a dash where only an underscore counts": ("shop-web", "_", ""),
    "a dash where it counts": ("shop-web", "-", "shop"),
    "an underscore where a dash counts, too": ("shop_web", "-", "shop"),
    "a longer stack with a dash": ("shop-asia_web", "-", ""),
    "a stack with the longest name": (f"{LONGEST}_web", "_", LONGEST),
}


@pytest.mark.parametrize(("name", "separator", "expected"), CASES.values(), ids=CASES)
def test_a_name_belongs_to_the_longest_stack(name, separator, expected):
    assert own_stack_of(CALLER, name, separator=separator) == expected
