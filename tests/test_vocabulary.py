"""House rule: retired words do not return to the identifiers of the source (docs/reference/glossary.md)."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
EVERYWHERE = ("manager", "worker", "common", "cli")
APIS = (
    "cli/swarmctl/client.py",
    "cli/swarmd/applications.py",
    "cli/swarmd/node",
    "common/access/audit.py",
    "common/cluster_listener.py",
    "common/engine_api/application.py",
    "common/engine_api/endpoints.py",
    "manager/api/cluster_api.py",
    "manager/cluster",
    "manager/security/access",
    "manager/security/audit",
    "worker/api",
)
STANDBYS = (
    "common/model/standby.py",
    "manager/data/recovery",
    "manager/data/standbys",
    "worker/agent/standby_sync.py",
    "worker/volumes/standbys",
)
RETIRED = [
    ("verdicts?", EVERYWHERE, "decision, result"),
    ("findings?|evidence|trials?", EVERYWHERE, "a name that says what it is"),
    ("rulings?", EVERYWHERE, "permission"),
    ("obstacles?", EVERYWHERE, "reason, why_not_…"),
    ("dormant|void|lineages?|^(is_)?single$", EVERYWHERE, "a descriptive name"),
    ("sleepers?", EVERYWHERE, "sleeping service"),
    ("holds?|held", EVERYWHERE, "freeze, volume lock, deploy gate, request queue"),
    ("routes?", APIS, "endpoint"),
    ("pass|passes", STANDBYS, "sync"),
    ("promote[ds]?|promotions?", STANDBYS, "activation"),
    ("discarded", STANDBYS, "deleting"),
]
"""The words, where they are retired, and what to use."""

STORED_OR_ON_THE_WIRE = {"HeldImage", "HeldImages", "RequestsHeld", "held_seconds"}
OF_OTHER_PROJECTS = {
    "pass",
    "c_void_p",
    "_VERDICT_REGISTER",
    "add_route",
    "AbstractRoute",
    "AbstractRouteDef",
}
OF_THE_TRANSFER = {"run_pass", "needs_another_pass"}
HAVING_A_RESOURCE = {
    "hold", "_hold", "HOLD", "held", "_held", "HELD", "_HELD", "Held", "HeldContent", "held_count", "held_image",
    "is_held", "_is_held", "was_held", "note_held", "_take_held", "holds_network",
}  # fmt: skip
"""The one meaning of "hold": a holder has an image, a volume, an address, a port or a descriptor."""
ALLOWED = STORED_OR_ON_THE_WIRE | OF_OTHER_PROJECTS | OF_THE_TRANSFER | HAVING_A_RESOURCE

_RULES = [
    (re.compile(f"(^|_)({words})(_|$)"), places, instead) for words, places, instead in RETIRED
]
_TOKEN = re.compile(
    r'''"""(?s:.*?)"""|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|#.*|match_info\.route|(\w+)'''
)
"""Only identifiers are captured."""


def identifiers(source: str) -> set[str]:
    return set(_TOKEN.findall(source))


@cache
def rules_for(name: str) -> list[tuple[tuple[str, ...], str]]:
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower().strip("_")
    return [(places, instead) for pattern, places, instead in _RULES if pattern.search(words)]


def retired_in(path: str, names: set[str]) -> Iterator[tuple[str, str]]:
    for name in names - ALLOWED:
        for places, instead in rules_for(name):
            if path.startswith(places):
                yield name, instead


@pytest.fixture(scope="module")
def source() -> dict[str, set[str]]:
    paths = (path for package in EVERYWHERE for path in (ROOT / package).rglob("*.py"))
    return {str(one.relative_to(ROOT)): {one.stem, *identifiers(one.read_text())} for one in paths}


def test_no_identifier_has_a_retired_word(source):
    found = {path: dict(retired_in(path, names)) for path, names in source.items()}
    assert {path: names for path, names in found.items() if names} == {}


def test_every_exception_and_every_place_exists(source):
    assert ALLOWED - set().union(*source.values()) == set()
    assert [place for place in (*APIS, *STANDBYS) if not (ROOT / place).exists()] == []


def test_a_retired_word_is_noticed_in_code_only():
    names = identifiers('class RouteVerdict: avoid = is_single = pass_id = "ruling"  # obstacle')
    assert dict(retired_in("manager/node.py", names)).keys() == {"RouteVerdict", "is_single"}
    assert dict(retired_in("manager/data/standbys/syncs.py", names))["pass_id"] == "sync"
