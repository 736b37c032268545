"""House rule: swarmd deletes a copy of a volume by itself only through ``judge`` and ``delete_copy``."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

ORDERS = re.compile(r"\b(AssignedVolume|AssignedStandby|ReplacedData)\(|Leftovers\.DELETE")
"""What can tell a node to delete data."""
UNJUDGED = {
    "manager/data/standbys/assignments.py:_assigned": "has volumes, so it is no order to delete",
}
DELETIONS = re.compile(
    r"(records|volumes|standbys|disk)\.(remove|install|unstage)\b|\bremove_tree\b|\brmtree\b"
)
UNCONFIRMED = {
    "worker/volumes/disk.py": "the primitives",
    "worker/volumes/records.py": "the primitives",
    "worker/volumes/standby_store.py:remove": "a primitive",
    "worker/volumes/local.py:_remove": "the user's request",
    "worker/volumes/local.py:release": "anonymous volumes go with their container",
    "worker/volumes/local.py:_remove_unheld": "anonymous volumes go with their container",
    "worker/volumes/staging.py:directory": "an unfinished transfer",
    "worker/volumes/staging.py:_install": "`install` and `_replace` decide",
    "worker/volumes/restores/fetch.py": "restic's scratch directory",
    "worker/volumes/standbys/copy.py:tidy": "an uncommitted journal, and what `_replace` has deleted",
    "worker/volumes/standbys/helper/journal.py": "journals",
    "worker/volumes/standbys/helper/trees.py:open_indexes": "a cache",
    "worker/volumes/standbys/source.py": "a cache",
    "worker/volumes/standby_directory.py:discard_staged": "the journal of a withdrawn rewind",
    "worker/volumes/standbys/rewind_source.py": "journals",
    "worker/volumes/standbys/helper/point_jobs.py:restore_copy": "a journal",
    "worker/volumes/clones/copier.py:_scratch": "a journal",
    "worker/volumes/standbys/restore_points.py:note": "the user has turned restore points off",
    "worker/volumes/standbys/archiving.py:scratch_directory": "an unfinished archive",
}


def bypasses(directories, pattern, gate):
    """The functions and methods that match without calling the gate."""
    for path in (path for one in directories for path in (ROOT / one).rglob("*.py")):
        if not pattern.search(text := path.read_text()):
            continue
        for top in ast.parse(text).body:
            for node in top.body if isinstance(top, ast.ClassDef) else (top,):
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                    code = ast.unparse(node)
                    if pattern.search(code) and f"{gate}(" not in code:
                        yield f"{path.relative_to(ROOT)}:{node.name}"


def test_managers_order_no_deletion_without_judge():
    assert set(bypasses(["manager"], ORDERS, "judge")) == UNJUDGED.keys()


def test_workers_delete_no_copy_without_delete_copy():
    found = bypasses(["worker/volumes", "worker/agent", "worker/parts"], DELETIONS, "delete_copy")
    listed = {one if one in UNCONFIRMED else one.partition(":")[0] for one in found}
    assert listed == UNCONFIRMED.keys()
