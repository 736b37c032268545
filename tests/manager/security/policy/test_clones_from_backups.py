"""What a credential gets of the release in a backup."""

import pytest

from common.model.stack import STACK_LABEL
from manager.store.changes import Delete
from tests.manager.data.backups.test_retention import backup
from tests.manager.data.clones.test_earlier import save
from tests.manager.security.policy.test_clone_admission import having
from tests.support.two_stacks import spec

CASES = {
    "its own secret": ("Secret", "blog", False, ""),
    "its removed config": ("Config", "blog", True, ""),
    "its removed secret": ("Secret", "blog", True, "no longer has"),
    "another stack's secret": ("Secret", "billing", False, "--allow-secret"),
    "another stack's removed secret": ("Secret", "billing", True, "no longer has"),
    "another stack's removed config": ("Config", "billing", True, "no longer has"),
}


@pytest.mark.parametrize(("kind", "owner", "is_removed", "refusal"), CASES.values(), ids=CASES)
async def test_the_grants_of_today_apply(swarm, kind, owner, is_removed, refusal):
    store, name, table = swarm.root.store, f"{owner}_old", kind.lower()
    await swarm.as_root(
        f"/{table}s/create", {"Name": name, "Data": "eA==", "Labels": {STACK_LABEL: owner}}
    )
    key = getattr(store.state, f"find_{table}")(name).id
    used = {f"{kind}ID": key, f"{kind}Name": name, "File": {"Name": "f", "UID": "0", "GID": "0"}}
    await swarm.as_root("/services/create", spec("blog_old", container={f"{kind}s": [used]}))
    await save(store, swarm.root.clock, swarm.root.node.manager.storage, backup("c1"))
    await store.propose([Delete(table="service", id=store.state.service_named("blog_old").id)])
    await store.propose([Delete(table=table, id=key)] * is_removed)
    await swarm.as_root("/services/create", spec("blog_new"))
    swarm.caller = having("blog", "copy")

    status, clone = await swarm.call(
        "POST", "/swarmd/stacks/blog/clone", {"Name": "copy", "Backup": "c1"}
    )

    assert status == 201, clone
    [member] = store.state.clones[clone["ID"]].capture.members
    assert member.name == ("copy_new" if refusal else "copy_old")
    assert refusal in "".join(clone["Warnings"])
