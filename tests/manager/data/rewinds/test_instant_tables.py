"""Which instants a stack can return to, and what prevents that. Its releases ran from 100 to 200, and since 300."""

from dataclasses import replace

import pytest

from common.model.backup import PartPhase, PartVolume
from common.model.protection import Protection
from common.model.rewind import RestorePoint, RewindOrder
from common.model.stack import Release, ReleasePoint, Stack, StackPeriod
from common.model.standby import Activation, StandbyProgress
from manager.data.rewinds.checks import why_no_rewind
from manager.data.rewinds.points import Selector, chosen, instants
from tests.support.builders import state_of
from tests.support.data_builders import data, standby
from tests.support.every_kind import PART, VOLUME_RESTORE
from tests.support.volume_builders import TRACKING, new_node

RELEASE = Release(id="r", stack="shop", number=2, created_at=199)


def point(at, until=0):
    until = None if until is None else max(at - 1, until)
    return RestorePoint(id=str(at), began_at=at - 1, read_at=at, unchanged_until=until)


def group(name, *points, **fields):
    target = StandbyProgress(has_data=True, points=points)
    return standby(name, **{"id": name, "stack": "shop", "target": target, **fields})


def shop(*others, release=RELEASE):
    return state_of(
        [
            TRACKING,
            *map(new_node, ("n1", "n2")),
            *(data("n1", name=name) for name in "ab"),
            Stack(id="shop", release_ids=("r",), protection=Protection(points_seconds=3600)),
            release,
            StackPeriod(id="old", stack="shop", digest="", began_at=100, ended_at=200),
            StackPeriod(id="new", stack="shop", digest="", began_at=300),
            *others,
        ]
    )


def shown(instant):
    ids = (found.id for found in instant.points.values())
    return " ".join((instant.period.id if instant.period else "unknown", *ids))


INSTANTS = {
    "a point has the services of its time": (
        [group("a", point(150), point(350))],
        ["old 150", "new 350"],
    ),
    "a point from the middle of a release has none": ([group("a", point(250))], []),
    "a point that may have the first change has none": ([group("a", point(199.5))], []),
    "idle data fits every period": ([group("a", point(50, None))], ["old 50", "new 50"]),
    "idle data fits until it changes": ([group("a", point(50, 299))], ["old 50"]),
    "each group gives its latest point": (
        [group("a", point(110), point(170)), group("b", point(140))],
        ["old 110 140", "old 170 140"],
    ),
    "groups never mix periods": ([group("a", point(150)), group("b", point(350))], []),
    "of two standbys the older one counts": (
        [group("a", point(350)), group("a", point(150), id="z")],
        ["old 150"],
    ),
}


@pytest.mark.parametrize(("groups", "expected"), INSTANTS.values(), ids=INSTANTS)
def test_instants(groups, expected):
    assert list(map(shown, instants(shop(*groups), "shop"))) == expected


CHOICES = {
    "never a later point": (Selector(at=349), "", "old 150"),
    "the point of exactly that time": (Selector(at=350), "", "new 350"),
    "only data from before the first period": (Selector(at=60), "", "unknown 50"),
    "the release's own point": (Selector(before_release=2), "200", "old 200"),
    "an earlier point if that is gone": (Selector(before_release=2), "gone", "old 150"),
}


@pytest.mark.parametrize(("selector", "taken", "expected"), CHOICES.values(), ids=CHOICES)
def test_choices(selector, taken, expected):
    own = ReleasePoint(requested_at=199, at=200, ids=(taken,), period_id="old")
    state = shop(
        group("a", *map(point, (50, 150, 200, 250, 350))), release=replace(RELEASE, point=own)
    )
    assert shown(chosen(state, "shop", selector)) == expected


ORDER = RewindOrder(id="o", point_id="", present_id="", is_committed=True)
REFUSALS = {
    "adapting to other volumes": [group("a", joining=group("b").volumes)],
    "has not finished the previous rewind": [group("a", rewind=ORDER)],
    "being recovered": [group("a", activation=Activation(id="x", started_at=1, replaced={}))],
    "being restored": [group("a"), replace(VOLUME_RESTORE, name="a")],
    "being backed up": [
        group("a"),
        replace(PART, volumes=(PartVolume(name="a", series=""),), phase=PartPhase.STOPPING),
    ],
    "getting a new standby": [group("a"), group("a", id="z")],
}


@pytest.mark.parametrize("reason", REFUSALS)
def test_refusals(reason):
    assert not why_no_rewind(shop(group("a")), "shop")
    assert reason in why_no_rewind(shop(*REFUSALS[reason]), "shop")
