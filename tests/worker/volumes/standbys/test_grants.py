"""When the target of a pair confirms a revocation."""

import errno
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.model.pair import PairTerms
from common.protocol.volume_messages import AssignedStandby
from worker.volumes.peers.messages import Renewal
from worker.volumes.standbys import pair_file
from worker.volumes.standbys.grants import Grants

TERMS = PairTerms(id="p", interval_seconds=10)
REVOKED = replace(TERMS, is_revoked=True)
STANDBY = AssignedStandby(id="s", volumes={"db": 1.0}, source_id="a", target_id="b", pair=TERMS)


def confirmed_at(
    renewal=None, *, terms=REVOKED, source="a", stored_at=0, synced_at=None, granted_at=0
):
    """The second of the confirmation, if the source repeats this request from the revocation on."""
    grants = Grants("a", 0)
    if granted_at:
        assert grants.answer(TERMS, "a", Renewal(), granted_at).pair_id == "p"
    for now in range(granted_at, 500):
        if renewal:
            assert not grants.answer(terms, source, renewal, now).pair_id
        if now == synced_at:
            grants.fulfilled_wish = renewal.wish
        grants.advance(terms, now, is_stored=now >= stored_at)
        if grants.fenced_id == "p":
            return now
    return None


RELEASED = Renewal(is_released=True, wish=7)
CONFIRMATIONS = {
    "after a restart, as if it had granted": ({}, 28),
    "after its last grant": ({"granted_at": 100}, 128),
    "once it is on the disk": ({"stored_at": 50}, 50),
    "after the last sync of a handover": ({"renewal": RELEASED, "synced_at": 3}, 3),
    "also if that is slow": ({"renewal": RELEASED, "synced_at": 90}, 90),
    "or never ends": ({"renewal": RELEASED}, 120),
    "if the source never stops": ({"renewal": Renewal()}, 120),
    "without a sync from a failed disk": ({"renewal": replace(RELEASED, has_failed=True)}, 0),
    "without a sync for an activation": (
        {"renewal": RELEASED, "terms": replace(REVOKED, interval_seconds=0)},
        0,
    ),
    "not on the word of a later source": ({"renewal": RELEASED, "synced_at": 3, "source": "c"}, 28),
    "not without a revocation": ({"renewal": Renewal(has_failed=True), "terms": TERMS}, None),
}


@pytest.mark.parametrize(("fields", "second"), CONFIRMATIONS.values(), ids=CONFIRMATIONS)
def test_it_confirms(fields, second):
    assert confirmed_at(**fields) == second


def file_in(directory, boot_id="first"):
    return pair_file.PairFile(directory / "pairs", SimpleNamespace(boot_id=lambda: boot_id))


async def test_a_full_disk_leaves_no_right_to_grant(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    file = file_in(tmp_path)
    file.assign([replace(STANDBY, sync_id="once")])
    await file.store()
    assert file_in(tmp_path).load() == (STANDBY,)
    monkeypatch.setattr(pair_file, "replace_durably", refuse)
    file.assign([replace(STANDBY, pair=REVOKED)])
    assert not file.is_stored
    await file.store()
    assert (file.is_stored, file_in(tmp_path).load()) == (True, ())


async def test_a_reboot_is_remembered_until_the_source_answers(tmp_path):
    for boot_id, has_rebooted in ("first", False), ("first", False), ("next", True), ("next", True):
        file = file_in(tmp_path, boot_id)
        file.load()
        file.assign([STANDBY])
        await file.store()
        assert file.has_rebooted("s") is has_rebooted
    file.note_contact("s")
    assert not file.has_rebooted("s")
