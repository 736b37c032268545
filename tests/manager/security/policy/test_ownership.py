"""The cost of deciding what a credential owns."""

from dataclasses import replace

from common.model.stack import STACK_LABEL
from manager.security.policy.ownership import Ownership
from tests.support.builders import service, state_of
from tests.support.steps import steps
from tests.support.two_stacks import deployer


def test_checking_a_name_does_not_read_every_service():
    def cost(count):
        services = (service(name=f"s{number}") for number in range(count))
        labels = {STACK_LABEL: "Shop_EU"}
        state = state_of(replace(one, spec=replace(one.spec, labels=labels)) for one in services)
        assert Ownership(state, deployer()).may_take_name("shop_us_web")
        assert not Ownership(state, deployer()).may_take_name("shop_eu_web")
        return steps(lambda: Ownership(state, deployer()).may_take_name("shop_us_web"))

    assert cost(200) == cost(2)
