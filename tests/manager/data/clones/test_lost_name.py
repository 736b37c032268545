"""How the record of a clone says that a snapshot rollback has taken its name."""

import pytest

from common.features import GUARDS, PROTECTION
from common.model.clone import Clone
from common.model.cluster import Cluster
from common.model.stack import Stack
from manager.data.restores.rolled_back_state import rolled_back_objects
from tests.support.builders import state_of


@pytest.mark.parametrize(
    ("features", "stored"), [((PROTECTION, GUARDS), ("", 9.0)), ((PROTECTION,), ("c1", 0.0))]
)
def test_both_formats_mean_the_same(features, stored):
    cluster = Cluster(id="swarm", features=features)
    saved = state_of([cluster, Stack(id="staging")])
    present = state_of([cluster, Clone(id="c1", name="staging", source="shop")])
    [clone] = rolled_back_objects(saved, present, 9.0)["clone"]
    assert (clone.replaces_id, clone.name_lost_at) == stored
    assert (clone.has_lost_name, clone.owns_name, clone.stack_names) == (True, False, ())
