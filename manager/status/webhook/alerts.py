"""Decides which problems the webhook announces. Pure."""

from collections import Counter
from collections.abc import Collection, Container, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from common.model.webhook import Alert, Notification, Webhook
from manager.status.problems.problem import Incident, ObjectType, Problem, Severity

ANNOUNCED_PER_TYPE_MAX: Final = 200
"""Further problems are announced when others have cleared. Per type, so that many volumes do not hide a node."""
CHANGES_MAX: Final = 50
"""Appeared problems, and cleared ones, in one notification."""
SHRINK_FACTOR: Final = 4
REASONS_MAX: Final = 3
TEXT_CHARACTERS_MAX: Final = 200
INCIDENT_KINDS: Final = ("down", "lost")
K = TypeVar("K", bound=Hashable)
Key = tuple[str, str, str]


def key_of(alert: Alert) -> Key:
    """What identifies a problem; the first two parts identify its object."""
    return alert.type, alert.id, alert.kind


def alert_of(problem: Problem) -> Alert:
    """The problem with bounded texts: nodes write some of them."""
    return Alert(
        type=problem.type.value,
        id=problem.id[: 2 * TEXT_CHARACTERS_MAX],
        kind=problem.kind,
        name=problem.name[:TEXT_CHARACTERS_MAX],
        state=problem.state[:TEXT_CHARACTERS_MAX],
        reasons=tuple(reason[:TEXT_CHARACTERS_MAX] for reason in problem.reasons[:REASONS_MAX]),
        severity=problem.severity.value,
        command=problem.command,
    )


def folded_alerts(
    problems: Iterable[Problem], incidents: Sequence[Incident], announced: Iterable[Alert]
) -> list[Alert]:
    """One alert for each incident, in place of its problems.

    An object that was announced by itself keeps its alerts, or the receiver would be told that they are resolved.
    """
    known = {key_of(one)[:2] for one in announced if not is_incident(one)}
    folded = {problem.key for one in incidents for problem in one.problems}
    return [
        *(_alert_of_incident(one) for one in incidents if not one.is_note),
        *(
            alert_of(one)
            for one in problems
            if one.key not in folded or (one.key[:2] in known and one.kind not in INCIDENT_KINDS)
        ),
    ]


def is_incident(alert: Alert) -> bool:
    """Whether it stands for the loss of a node."""
    return alert.type == ObjectType.NODE and alert.kind in INCIDENT_KINDS


def _alert_of_incident(incident: Incident) -> Alert:
    reasons = (*incident.reasons[:REASONS_MAX], *incident.advice)
    return Alert(
        type=ObjectType.NODE.value,
        id=incident.node_id,
        kind=incident.kind,
        name=incident.name[:TEXT_CHARACTERS_MAX],
        state=incident.state,
        reasons=tuple(reason[:TEXT_CHARACTERS_MAX] for reason in reasons),
        severity=incident.severity.value,
        command=incident.command,
    )


def _outcome(alert: Alert) -> str:
    """What has become of the volumes of an incident, such as "failed over"; "" if nothing has."""
    return alert.state.partition(", ")[2] if is_incident(alert) else ""


class Debouncer:
    """Times how long each problem has been present or absent. A new leader starts with a new one.

    A failing service changes between kinds of problems. So an object that has had any problem for the delay is
    announced, and its last announced problem clears only when it has had none for the delay. A warning that has been
    critical for the delay is announced again, and so is an incident that has had another outcome for as long.
    """

    def __init__(self) -> None:
        self._present: dict[Key, float] = {}
        self._absent: dict[Key, float] = {}
        self._critical: dict[Key, float] = {}
        self._outcomes: dict[tuple[Key, str], float] = {}
        self._failing: dict[tuple[str, str], float] = {}
        self._healthy: dict[tuple[str, str], float] = {}

    def observe(
        self, alerts: Iterable[Alert], webhook: Webhook, now: float, *, unsure: Container[str] = ()
    ) -> tuple[list[Alert], list[Alert]]:
        """The problems to announce, and those to clear. The list may be incomplete for the types in ``unsure``."""
        current = {key_of(alert): alert for alert in alerts}
        announced = {key_of(alert): alert for alert in webhook.announced}
        gone = [key for key in announced if key not in current and key[0] not in unsure]
        self._present, self._absent = (
            _since(self._present, current, now),
            _since(self._absent, gone, now),
        )
        self._failing = _since(self._failing, {key[:2] for key in current}, now)
        self._healthy = _since(self._healthy, {key[:2] for key in gone} - self._failing.keys(), now)
        critical = [key for key, one in current.items() if one.severity == Severity.CRITICAL]
        self._critical = _since(self._critical, critical, now)
        due = now - webhook.delay_seconds
        known = {key[:2] for key in announced}
        counts, appeared = Counter(key[0] for key in announced), list[Key]()
        for key in current:
            since = self._present[key] if key[:2] in known else self._failing[key[:2]]
            has_room = len(appeared) < CHANGES_MAX and counts[key[0]] < ANNOUNCED_PER_TYPE_MAX
            if key not in announced and since <= due and has_room:
                appeared.append(key)
                counts[key[0]] += 1
        warnings = {key for key, one in announced.items() if one.severity == Severity.WARNING}
        escalated = [key for key in critical if key in warnings and self._critical[key] <= due]
        outcomes = [(key, text) for key, one in current.items() if (text := _outcome(one))]
        self._outcomes = _since(self._outcomes, outcomes, now)
        updated = [
            key
            for (key, text), since in self._outcomes.items()
            if key in announced and text != _outcome(announced[key]) and since <= due
        ]
        appeared = [*dict.fromkeys((*appeared, *escalated, *updated))][:CHANGES_MAX]
        still_open = {key[:2] for key in (*appeared, *(announced.keys() & current.keys()))}
        cleared = [
            key
            for key in gone
            if self._absent[key] <= due
            and (key[:2] in still_open or self._healthy.get(key[:2], now) <= due)
        ][:CHANGES_MAX]
        return [current[key] for key in appeared], [
            replace(announced[key], state="") for key in cleared
        ]


def with_pending(webhook: Webhook, notification: Notification) -> Webhook:
    """The webhook with a notification to deliver."""
    changed = set(map(key_of, (*notification.cleared, *notification.appeared)))
    kept = (alert for alert in webhook.announced if key_of(alert) not in changed)
    added = (
        replace(alert, state=alert.state if _outcome(alert) else "", reasons=(), command="")
        for alert in notification.appeared
    )
    return replace(webhook, announced=(*kept, *added), pending=notification)


def smaller(notification: Notification) -> Iterator[tuple[Notification, Notification]]:
    """What to try, in order, after the receiver has refused it; each with the changes that it leaves out.

    These are ever fewer changes, the most urgent first, and last one change without the texts of users.
    """
    urgent_first = replace(notification, appeared=tuple(by_urgency(notification.appeared)))
    count = notification.size
    while count > 1:
        count = max(count // SHRINK_FACTOR, 1)
        yield _split(urgent_first, count)
    first, rest = _split(urgent_first, 1)
    appeared = tuple(replace(one, reasons=()) for one in first.appeared)
    releases = tuple(replace(one, message="", reason="", images=()) for one in first.releases)
    if (bare := replace(first, appeared=appeared, releases=releases)) != first:
        yield bare, rest


def by_urgency(alerts: Iterable[Alert]) -> list[Alert]:
    """The critical ones first."""
    return sorted(alerts, key=lambda alert: alert.severity != Severity.CRITICAL)


def _split(whole: Notification, count: int) -> tuple[Notification, Notification]:
    appeared, cleared, releases = whole.appeared, whole.cleared, whole.releases
    of_cleared = max(count - len(appeared), 0)
    of_releases = max(of_cleared - len(cleared), 0)
    return (
        replace(
            whole,
            appeared=appeared[:count],
            cleared=cleared[:of_cleared],
            releases=releases[:of_releases],
        ),
        replace(
            whole,
            appeared=appeared[count:],
            cleared=cleared[of_cleared:],
            releases=releases[of_releases:],
        ),
    )


def _since(before: Mapping[K, float], keys: Collection[K], now: float) -> dict[K, float]:
    return {key: before.get(key, now) for key in keys}
