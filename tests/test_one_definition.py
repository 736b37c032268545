"""House rule: only ``common/model`` decides whether a node is down."""

from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MENTIONS = {
    "common/model/node.py": 1,  # the definition
    "manager/dispatcher/liveness.py": 1,  # marks a node as down
    "manager/dispatcher/status_reports.py": 1,  # the state that is being written
    "manager/status/problems/drill/drill.py": 1,  # marks a node as down, in its copy
}


def test_other_source_uses_the_predicates_of_the_model():
    packages = ("manager", "worker", "common", "cli")
    paths = (path for package in packages for path in (ROOT / package).rglob("*.py"))
    found = {
        str(path.relative_to(ROOT)): count
        for path in paths
        if (count := path.read_text().count("NodeState.DOWN"))
    }
    assert found == MENTIONS, "use is_down, is_down_or_removed or is_down_or_disconnected"
