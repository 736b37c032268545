"""When a task whose lease a standby renews is paused, and when it resumes. Pure."""

from dataclasses import dataclass

from common.model.pair import PAUSE_SECONDS


@dataclass(frozen=True, slots=True, kw_only=True)
class Contacts:
    """The seconds since each event."""

    leader: float
    grantor: float
    pairing: float
    """This agent has learned of the grantor. After a restart of swarmd, both need time to connect."""
    has_assignments: bool = True
    """Those of the session with that leader. It may have given the task up."""


def must_pause(contacts: Contacts, *, is_paused: bool) -> bool:
    """Whether the task is to be paused. The pause limits the loss; the fence rests on the lease, and on the resume."""
    if is_paused:
        has_leader = contacts.has_assignments and contacts.leader < PAUSE_SECONDS
        return not (has_leader or contacts.grantor < PAUSE_SECONDS)
    return min(contacts.leader, contacts.grantor, contacts.pairing) >= PAUSE_SECONDS
