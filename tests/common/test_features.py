"""The features of a node whose report a 0.1.0 manager has dropped follow from its version."""

import pytest

from common.features import SUPPORTED, reported_features
from common.model.node import Engine, Node, NodeDescription
from common.version import VERSION

FEATURES = {
    "": (),
    "0.1.0": (),
    "0.2.0": ("volumes", "rollouts", "jobs", "access", "backups", "metrics"),
    "0.3.0": SUPPORTED[: SUPPORTED.index("protection")],
    "0.4.0": SUPPORTED[: SUPPORTED.index("guards")],
    VERSION: SUPPORTED,
    "0.100.0": SUPPORTED,
    "9" * 5000: SUPPORTED,
}


def node(version: str, features: tuple[str, ...] = ()) -> Node:
    description = NodeDescription(engine=Engine(engine_version=version), features=features)
    return Node(id="n", description=description)


@pytest.mark.parametrize("version", FEATURES, ids=lambda version: version[:10])
def test_a_release_has_the_features_that_were_added_up_to_it(version: str) -> None:
    assert reported_features(node(version)) == FEATURES[version]


def test_a_report_takes_precedence_over_the_version() -> None:
    assert reported_features(node(VERSION, ("volumes", "later"))) == ("volumes", "later")
