"""The lease of a one-off job."""

from dataclasses import replace

from common.model.service import JobStatus, OneOff
from manager.services.one_off.loop import LEASE_SECONDS, OneOffLoop
from manager.store.changes import Delete
from manager.store.decision import Decision
from manager.store.watch import Changed
from tests.support.builders import NOW, numbered_ids, service, state_of

JOB = service(name="job", job_status=JobStatus(one_off=OneOff(service_id="web")))
STATE = state_of([service(), JOB])
END = NOW + LEASE_SECONDS


def test_only_one_off_jobs_are_reconciled() -> None:
    loop = OneOffLoop()
    assert list(loop.keys(STATE)) == list(loop.touched(STATE, Changed(JOB, None))) == ["job"]
    assert not list(loop.touched(STATE, Changed(None, service(job_status=JobStatus()))))


def test_a_job_is_removed_when_its_lease_expires() -> None:
    loop, ids = OneOffLoop(), numbered_ids()
    assert loop.reconcile(STATE, "job", NOW, ids) == Decision(look_again_at=END)
    removal = Delete(table="service", id="job", basis=JOB.version)
    assert loop.reconcile(STATE, "job", END, ids) == Decision(changes=(removal,))
    assert loop.reconcile(state_of([]), "job", END, ids) == Decision()


def test_a_renewal_and_a_new_leader_grant_a_full_lease() -> None:
    loop, ids, full = OneOffLoop(), numbered_ids(), Decision(look_again_at=END + LEASE_SECONDS)
    loop.reconcile(STATE, "job", NOW, ids)
    renewed = state_of([replace(JOB, version=JOB.version + 1)])
    assert loop.reconcile(renewed, "job", END, ids) == full
    assert OneOffLoop().reconcile(STATE, "job", END, ids) == full
