"""A rollback to a snapshot does not change the encryption of traffic."""

from dataclasses import replace

import pytest

from cli.swarmd.node.snapshot_rollback import _sends_encrypted
from common.model.cluster import Cluster
from common.model.traffic import Traffic, TrafficStage
from common.protocol.network_records import NodeRecord
from manager.data.restores.rolled_back_state import with_present_encryption
from worker.agent.state_file import StateFile

OFF, ON = Traffic(), Traffic(encrypts=True, stage=TrafficStage.ENCRYPTED)
HALFWAY = replace(ON, stage=TrafficStage.ACCEPTING)
CASES = {
    "turned on since": (OFF, ON, True, ON),
    "turned off since": (ON, OFF, False, OFF),
    "a switch continues": (OFF, HALFWAY, False, HALFWAY),
    "the log is lost, and the node encrypts": (OFF, None, True, ON),
    "the log is lost, and the node does not": (OFF, None, False, OFF),
    "only the snapshot is left": (ON, None, False, ON),
}


@pytest.mark.parametrize(("saved", "present", "sends", "expected"), CASES.values(), ids=CASES)
def test_the_encryption_is_not_rolled_back(saved, present, sends, expected):
    before = Cluster(id="c", traffic=saved, features=("hosts", "mesh") * saved.encrypts)
    after = with_present_encryption(
        before, present and Cluster(id="c", traffic=present), 0.0, sends_encrypted=sends
    )
    assert after.traffic == expected
    assert ({"hosts", "mesh"} <= {*after.features}) == (saved.encrypts or expected.encrypts)


@pytest.mark.parametrize("stage", TrafficStage)
def test_the_state_of_the_agent_shows_whether_the_node_encrypts(tmp_path, stage):
    file = StateFile(path := tmp_path / "assignments")
    assert not _sends_encrypted(path)
    list(file.load())
    file.note_records(["node/a"])
    list(file.save_records({"node/a": NodeRecord(node_id="a", number=1, address="", stage=stage)}))
    file.close()
    assert _sends_encrypted(path) == (stage >= TrafficStage.SENDING)
