"""Problems and incidents as JSON, for ``/swarmd/problems`` and the overview."""

from collections.abc import Iterable, Sequence
from typing import Any

from manager.status.problems.problem import Incident, ObjectType, Problem


def render_problems(
    problems: Iterable[Problem], incidents: Sequence[Incident]
) -> list[dict[str, Any]]:
    """Each names the incident that it belongs to, if any."""
    belongs = {problem.key: one.node_id for one in incidents for problem in one.problems}
    return [
        _render_problem(one) | ({"Incident": belongs[one.key]} if one.key in belongs else {})
        for one in problems
    ]


def render_incident(incident: Incident) -> dict[str, Any]:
    """It has the fields of a problem, so that a client can show it in the place of those that it folds."""
    return {
        "Type": ObjectType.NODE.value,
        "ID": incident.node_id,
        "Name": incident.name,
        "Kind": incident.kind,
        "State": incident.state,
        "Reasons": (*incident.reasons, *incident.advice),
        "Severity": incident.severity.value,
        "Command": incident.command,
        "IsNote": incident.is_note,
    }


def _render_problem(problem: Problem) -> dict[str, Any]:
    return {
        "Type": problem.type.value,
        "ID": problem.id,
        "Name": problem.name,
        "Kind": problem.kind,
        "State": problem.state,
        "Reasons": problem.reasons,
        "Severity": problem.severity.value,
        "Command": problem.command,
    }
