"""Problems as JSON, for ``/swarmd/problems`` and the overview."""

from typing import Any

from manager.status.problems.problem import Problem


def render_problem(problem: Problem) -> dict[str, Any]:
    """A problem as the API shows it."""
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
