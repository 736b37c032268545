"""What the API accepts of a service with a standby, and who sees standbys."""

from dataclasses import replace

import pytest

from common.model.node import NodeState
from common.model.standby import Standby, StandbyProgress, StandbyVolume
from manager.store.changes import Update
from manager.volumes.histories import history_of
from tests.support.standby_site import FAILOVER, LEASE, STANDBY
from tests.support.two_stacks import spec, two_stacks, volume
from tests.support.volume_builders import new_node

DATA = volume("shop_data")
LOSS = "swarmd.volume.failover-max-loss"
NO_VOLUME = "needs a named volume that the service's tasks follow"
REFUSED = [
    ("must be from 1s to 24h", {"swarmd.volume.standby": "0s"}, {}),
    ("must be from 1s to 12h", FAILOVER | {LOSS: "24h"}, {}),
    ("add --standby 1m", LEASE | {LOSS: "5m"}, {}),
    ("or --failover-max-loss off", FAILOVER | {"swarmd.volume.standby": "off"}, {}),
    ("add --disconnect-stop-after 30s", STANDBY | {LOSS: "5m"}, {}),
    ("must be at least 2m11s", FAILOVER | {LOSS: "2m10s"}, {}),
    ("cannot be combined", STANDBY | {"swarmd.disconnect.replace": "true"}, {}),
    (NO_VOLUME, STANDBY | {"swarmd.volume.pin": "false"}, {}),
    (NO_VOLUME, STANDBY, {"container": {}}),
    (NO_VOLUME, STANDBY, {"container": volume("")}),
    (NO_VOLUME, STANDBY, {"Mode": {"Global": {}}}),
]


async def test_labels_that_could_not_work_are_refused():
    async with two_stacks() as swarm:
        for text, labels, fields in REFUSED:
            status, message = await swarm.create(
                spec(**{"container": DATA} | fields, Labels=labels)
            )
            assert (status, text in message) == (400, True), message
        status, answer = await swarm.create(spec(container=DATA, Labels=FAILOVER | {LOSS: "2m11s"}))
        assert status == 201, answer


async def test_off_needs_only_the_feature_and_conflicts_with_nothing(swarm):
    labels = {"swarmd.volume.standby": "off", LOSS: "off", "swarmd.disconnect.replace": "true"}
    status, answer = await swarm.call("POST", "/services/create", json=spec(Labels=labels))
    assert (status, "needs the feature standby" in answer) == (400, True), answer
    async with two_stacks() as upgraded:
        status, answer = await upgraded.create(spec(Labels=labels))
        assert status == 201, answer


async def test_every_manager_must_support_it(swarm):
    body = spec(container=DATA, Labels=STANDBY)
    status, message = await swarm.call("POST", "/services/create", json=body)
    assert (status, "needs the feature standby" in message) == (400, True), message


@pytest.mark.parametrize(
    ("seen", "kind"), [(NodeState.READY, "standby-late"), (NodeState.DOWN, "failover-waiting")]
)
async def test_a_credential_sees_only_the_standbys_of_its_stacks(seen, kind):
    async with two_stacks() as swarm:
        store = swarm.root.store
        await swarm.root.add(new_node("n2"))
        for copy in list(store.state.copies.values()):
            service, node = (
                swarm.root.service(copy.users[0].service),
                store.state.nodes[copy.node_id],
            )
            labelled = replace(service.spec, labels=service.spec.labels | FAILOVER)
            changed = (
                replace(service, spec=labelled),
                replace(node, status=replace(node.status, state=seen)),
            )
            await store.propose([Update(object=one) for one in changed])
            await swarm.root.add(
                Standby(
                    id=copy.name,
                    volumes=(
                        StandbyVolume(name=copy.name, history=history_of(copy), created_at=0),
                    ),
                    source_id=node.id,
                    target_id="n2",
                    data_at=60.0,
                    target=StandbyProgress(has_data=True, size_bytes=7),
                )
            )
        _, listed = await swarm.call("GET", "/swarmd/volumes?node=n2")
        shown = [(one["Name"], one["DataAt"], one["Size"]) for one in listed["Standbys"]]
        assert (listed["Volumes"], shown) == (
            [],
            [("shop_data", "1970-01-01T00:01:00.000000000Z", 7)],
        )
        _, found = await swarm.call("GET", "/swarmd/problems")
        assert [one["Name"] for one in found["Problems"] if one["Kind"] == kind] == ["shop_data"]
        assert "billing" not in str(found)
