"""The release that starts a clone is written like a rollback, but is not shown as one."""

import pytest

from manager.services.stacks import summary
from manager.services.stacks.history import history_of
from manager.status.webhook.releases import cursor_of, ended_since
from tests.support.cloning import RefusedError, service, site
from tests.support.protected import SHOP


async def test_a_clone_is_announced_once_and_only_a_rollback_as_rolled_back():
    async with site() as made:
        network = {"Name": "shop_default", "Driver": "overlay", "Labels": SHOP}
        await made.call("POST", "/networks/create", network)
        await made.deploy("shop", service("shop", "web", "web:1"))
        await made.wait(40)
        cursor = cursor_of(made.state)
        await made.clone(Name="stg")
        await made.wait(60)
        [one] = ended_since(made.state, cursor)
        assert (one.name, one.outcome) == ("stg", "succeeded")
        assert one.message == "start of the copy of release 1 of stack shop"
        assert list(map(summary.is_deployed, history_of(made.state, "stg"))) == [False, True]
        with pytest.raises(RefusedError, match="has no earlier release"):
            await made.call("POST", "/swarmd/stacks/stg/rollback")
        await made.deploy("stg", service("stg", "web", "web:2"))
        await made.wait(40)
        await made.call("POST", "/swarmd/stacks/stg/rollback")
        await made.wait(40)
        outcomes = [one.outcome for one in ended_since(made.state, cursor)]
        assert outcomes == ["succeeded", "succeeded", "rolled-back"]
