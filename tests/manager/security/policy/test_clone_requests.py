"""The endpoints of clones, called by credentials."""

from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.clone import ClonePhase
from common.model.stack import STACK_LABEL
from manager.store.changes import Update
from tests.manager.security.policy.test_clone_admission import having
from tests.support.fake_swarm import NODE_ID
from tests.support.two_stacks import VIEWER, spec

CLONE = "/swarmd/stacks/blog/clone"


@pytest.fixture
async def blog(swarm):
    await swarm.as_root("/services/create", spec("blog_web"))
    swarm.caller = having("blog")
    return swarm


async def make_ready(swarm, key):
    clone = swarm.root.store.state.clones[key]
    ready = replace(clone, phase=ClonePhase.READY, capture=None)
    await swarm.root.store.propose([Update(object=ready)])


async def test_a_credential_rehearses_its_stack_without_a_grant(blog):
    status, clone = await blog.call("POST", CLONE, {"Rehearsal": {}})
    assert status == 201, clone
    name, path = clone["Name"], f"/swarmd/clones/{clone['ID']}"
    await make_ready(blog, clone["ID"])
    assert (await blog.call("POST", f"{path}/renew"))[0] == 200
    assert (await blog.call("POST", f"/swarmd/stacks/{name}/deploy"))[0] == 201
    for blog.caller, sees, acts in (
        (having("billing"), 404, 404),
        (having(name), 404, 404),
        (VIEWER, 200, 403),
    ):
        assert (await blog.call("GET", path))[0] == sees
        assert (await blog.call("POST", f"{path}/end"))[0] == acts
        assert (await blog.call("POST", CLONE, {"Rehearsal": {}}))[0] == 403
        assert (await blog.call("DELETE", f"/swarmd/stacks/{name}"))[0] == 403
    blog.caller = having("blog")
    status, ended = await blog.call("POST", f"{path}/end")
    assert (status, ended["Phase"], ended["Rehearsal"]["Outcome"]) == (200, "removing", "failed")


async def test_a_clone_needs_both_stacks_and_its_own_credential_only_works_on_it(blog):
    for name in ("copy", "billing"):
        status, message = await blog.call("POST", CLONE, {"Name": name})
        assert (status, f"access update ci --stack-add {name}`" in message) == (403, True)
    blog.caller = having("blog", "copy")
    status, clone = await blog.call("POST", CLONE, {"Name": "copy"})
    assert status == 201, clone
    await make_ready(blog, clone["ID"])
    refresh = {"Name": "copy", "Replace": True, "AllowOutbound": True}
    blog.caller = having("copy")
    assert (await blog.call("POST", CLONE, refresh))[0] == 403
    assert (await blog.call("GET", "/swarmd/stacks/blog"))[0] == 403
    assert (await blog.call("GET", "/swarmd/stacks/copy"))[1]["Clone"]["ID"] == clone["ID"]
    network = {"Name": "copy_net", "Driver": "overlay", "Labels": {STACK_LABEL: "copy"}}
    assert (await blog.call("POST", "/networks/create", network))[0] == 201
    assert blog.root.store.state.find_network("copy_net").spec.internal
    assert (await blog.call("DELETE", "/swarmd/stacks/copy"))[0] == 204
    blog.caller = having("blog", "copy")
    assert (await blog.call("POST", CLONE, refresh))[0] == 201


async def test_the_volumes_of_its_stack_are_admitted(swarm):
    node = swarm.root.store.state.nodes[NODE_ID]
    upgraded = replace(node, description=replace(node.description, features=SUPPORTED))
    await swarm.root.store.propose([Update(object=upgraded)])
    await swarm.as_root(f"/swarmd/releases/{swarm.ids['shop_release']}/fail")
    status, clone = await swarm.call("POST", "/swarmd/stacks/shop/clone", {"Rehearsal": {}})
    assert status == 201, clone
    state = swarm.root.store.state
    rows = state.restore.volumes_of(state.clones[clone["ID"]].restore_id)
    assert [one.name for one in rows] == ["shop-rehearsal-1_data"]
