"""The status of a root CA rotation."""

from dataclasses import replace
from typing import Any

import pytest

from common.model.cluster import Cluster, RootCa, RootRotation
from common.model.node import NodeState
from common.operation import Status
from common.pki.authority import trust_in
from manager.status.progress.ca_rotations import rotation_status
from manager.status.progress.kind import Query
from tests.support.builders import NOW, node, state_of
from tests.support.pki import root_of

OLD_PEM, NEW_PEM = root_of("old").certificate, root_of("new").certificate
OLD, NEW = trust_in(OLD_PEM), trust_in(NEW_PEM)
BETWEEN = replace(NEW, trust_root=(OLD_PEM + NEW_PEM).decode())
ROTATING = RootCa(certificate=OLD_PEM, rotation=RootRotation(certificate=NEW_PEM))
ROTATED = RootCa(certificate=NEW_PEM)


def rotation(root: RootCa, *nodes: Any) -> Status:
    return rotation_status(state_of([Cluster(id="c", root_ca=root), *nodes]), Query("c", NOW), NOW)


@pytest.mark.parametrize(
    ("root", "reported", "expected"),
    [
        (ROTATING, [OLD, OLD], ("running", 0, 0)),
        (ROTATING, [BETWEEN, OLD], ("running", 1, 0)),
        (ROTATING, [BETWEEN, BETWEEN], ("running", 2, 0)),
        (ROTATED, [NEW, BETWEEN], ("running", 2, 1)),
        (ROTATED, [NEW, None], ("running", 1, 1)),
        (ROTATED, [NEW, NEW], ("succeeded", 2, 2)),
    ],
)
def test_it_ends_when_every_node_has_only_the_new_root(root, reported, expected) -> None:
    nodes = (node(f"n{number}", tls_info=one) for number, one in enumerate(reported))
    status = rotation(root, *nodes)
    assert (status.state, status.rows[1].done, status.rows[2].done) == expected
    assert status.waits_for == ()


def test_it_names_the_node_that_is_down() -> None:
    down = node("n2", state=NodeState.DOWN, tls_info=OLD)
    (waits_for,) = rotation(ROTATING, node(tls_info=BETWEEN), down).waits_for
    assert waits_for == "n2 (down) to reconnect, or to be removed with `swarmctl node rm`"
