"""The problems of the address records of routes. Loaded only while records are on or paused."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.labels.table import PUBLIC_ADDRESS
from common.model.dns import DnsName
from common.model.node import is_down
from common.model.routes import ROUTING_ID
from common.text.wording import and_more
from manager.cluster.reasons import swarmctl
from manager.data.restores.dns_pause import PAUSED
from manager.routes.dns.interfaces import publication_seconds
from manager.routes.dns.record_plan import NameState, Plan, foreign_addresses
from manager.routes.dns.record_routers import public_addresses, routers_of
from manager.routes.dns.record_view import RecordView
from manager.status.problems.dns import LISTED_MAX, failing_zones
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.state import State

NAMES_MAX: Final = 10
"""In the reasons of one problem."""
MISMATCH_SECONDS_MIN: Final = 30.0
Plans = Sequence[tuple[DnsName, Plan]]
_LIST: Final = swarmctl("route dns")


def record_problems(visible: State, now: float) -> Iterator[Problem]:
    """One of each kind for the whole swarm: a dead host affects every name."""
    view = RecordView(visible, now)
    plans = [(one, view.planner.plan(one)) for one in view.names()]
    if view.is_paused:
        resume = swarmctl("swarm update --dns-records")
        advice = f"`{resume}` shows the plan and resumes; do not run it on a copy"
        yield _problem("dns-records-paused", "paused", [PAUSED, advice], _command(view, resume))
    elif inside := [one for one in plans if one[1].state is not NameState.OUTSIDE]:
        yield from _without_address(view)
        yield from _failing(view, inside, now)
        yield from _unconfirmed(view, inside, now)
        yield from _foreign(view, inside)


def _without_address(view: RecordView) -> Iterator[Problem]:
    routers = routers_of(view.state)
    if routers and not any(map(public_addresses, routers)):
        advice = f"`swarmctl node update --label-add {PUBLIC_ADDRESS.name}=ADDRESS NODE`"
        reasons = ["no router has a public address, so no record changes", f"set one with {advice}"]
        yield _problem("dns-no-address", "no public address", reasons)


def _failing(view: RecordView, plans: Plans, now: float) -> Iterator[Problem]:
    failing = [(name, plan, why) for name, plan in plans if (why := view.error_of(name, plan))]
    if not failing:
        return
    reasons = [f"cannot update {and_more([name.id for name, _, _ in failing])}"]
    dead = sorted({one for _, plan, _ in failing if plan.is_urgent for one in plan.remove})
    if dead:
        advice = "remove the records at the provider manually if this persists"
        reasons = [f"DNS still sends clients to {and_more(dead)}: {advice}", *reasons]
    # A critical problem repeats the provider's error, because it may be the only one that alerts.
    shown = () if dead else failing_zones(view.state, view.settings, now)[:LISTED_MAX]
    known = {zone.error for zone in shown}
    reasons += [*dict.fromkeys(why for _, _, why in failing if why not in known)][:NAMES_MAX]
    severity = Severity.CRITICAL if dead else Severity.WARNING
    yield _problem("dns-records-failing", "not updated", reasons, severity=severity)


def _unconfirmed(view: RecordView, plans: Plans, now: float) -> Iterator[Problem]:
    lost = (node for node in view.state.nodes.values() if is_down(node))
    dead = {address for node in lost for address in public_addresses(node)}
    names = [name for name, plan in plans if plan.state is NameState.CURRENT and name.mismatch]
    names = [name for name in names if now - name.mismatch_since >= MISMATCH_SECONDS_MIN]
    urgent = [name for name in names if dead & {*(name.served or ())} - {*name.addresses}]
    since = now - publication_seconds(view.settings.provider)
    late = [name for name in names if name.mismatch_since <= since]
    wrong = urgent or [name for name in late if name.served is not None]
    hosts: dict[str, list[str]] = {}
    for name in wrong or late:
        hosts.setdefault(name.mismatch, []).append(name.id)
    if reasons := [f"{and_more(group)}: {why}" for why, group in hosts.items()][:NAMES_MAX]:
        reasons += ["check the provider's records, NS records and zone transfers"] if wrong else []
        severity = Severity.CRITICAL if urgent else Severity.WARNING
        problem = _problem("dns-records-unconfirmed", "not confirmed", reasons, severity=severity)
        yield replace(problem, is_note=not wrong)


def _foreign(view: RecordView, plans: Plans) -> Iterator[Problem]:
    reasons, adoptable = [], []
    for name, plan in (one for one in plans if view.planner.is_routed(one[0].id)):
        if name.alias and plan.state is NameState.FOREIGN:
            reasons.append(
                f"{name.id}: {plan.reason}; delete that record to let swarmd keep the name"
            )
        elif foreign := foreign_addresses(name):
            reasons.append(f"{name.id}: swarmd has not created {and_more(foreign)}")
            adoptable.append(name.id)
        elif plan.state is NameState.FOREIGN and not view.planner.wildcard_reaches_routers(name):
            reasons.append(f"{name.id}: {plan.reason}")
            adoptable.append(name.id)
    if (more := len(reasons) - NAMES_MAX) > 0:
        reasons[NAMES_MAX:] = [f"and {more} more"]
    if adoptable:
        command = _command(view, swarmctl("route dns adopt", adoptable[0]))
        advice = "`swarmctl route dns adopt` shows what it would replace, and asks"
        yield _problem("dns-records-foreign", "left alone", [*reasons, advice], command)
    elif reasons:
        yield _problem("dns-records-foreign", "left alone", reasons)


def _command(view: RecordView, for_admins: str) -> str:
    return _LIST if view.is_confined else for_admins


def _problem(
    kind: str,
    state: str,
    reasons: Sequence[str],
    command: str = _LIST,
    severity: Severity = Severity.WARNING,
) -> Problem:
    return Problem(
        type=ObjectType.SWARM,
        id=ROUTING_ID,
        name="DNS records",
        kind=kind,
        state=state,
        severity=severity,
        command=command,
        reasons=tuple(reasons),
    )
