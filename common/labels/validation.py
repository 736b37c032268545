"""Validates the names and values of ``swarmd.*`` labels against the table. Pure."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from common.error_codes import ErrorCode
from common.errors import InvalidInputError
from common.labels.rollback import Rollback
from common.labels.table import LABELS, PORT, PREFIX, ROUTE, Label, Target

_BY_TARGET: Final = {
    target: {row.name: row for row in LABELS if target in row.targets} for target in Target
}
_COMPARED_MAX: Final = 100
"""Characters of an unknown label that are compared with the known ones."""
_WHERE: Final = {
    Target.SERVICE: " (--label, or deploy.labels in a compose file)",
    Target.CONTAINER: " (--container-label, or labels in a compose file)",
}
_PORT_NUMBER: Final = r"(?<=\.)\d{1,5}(?=\.)"
_SEPARATORS: Final = r"[\s._/:-]*"
_LIKE_PREFIX: Final = r"\s*(?:(?:com|io|org|x)[.-])?(?:swarmctl|swarm[._-]d|[swarmd]{5,7})"


def find_label(name: str, target: Target) -> Label | None:
    """The row for a label on this kind of object."""
    return _BY_TARGET[target].get(row_name(name)) if name.startswith(PREFIX) else None


def service_rows(labels: Mapping[str, str]) -> dict[str, Label]:
    """The row of each known label of a service."""
    return {name: row for name in labels if (row := find_label(name, Target.SERVICE))}


def is_setting(name: str) -> bool:
    """Whether a label of a service outlives its releases."""
    row = find_label(name, Target.SERVICE)
    return row is not None and row.rollback is Rollback.SETTING


def follows_volumes(name: str) -> bool:
    """Whether a setting follows the volumes of its service, instead of its routes."""
    row = find_label(name, Target.SERVICE)
    return row is not None and row.follows_volumes


def settings_in(labels: Mapping[str, str]) -> dict[str, str]:
    """The labels of a service that are settings."""
    return {name: text for name, text in labels.items() if is_setting(name)}


def row_name(name: str) -> str:
    """The name of a label without the port number or the route that it applies to."""
    if name.startswith(f"{ROUTE.name}."):
        return ".".join(name.split(".", 3)[:3])
    return "" if PORT in name else re.sub(_PORT_NUMBER, PORT, name)


def check_names(labels: Mapping[str, str], target: Target, prefix: str = PREFIX) -> None:
    """Refuses unknown labels with the prefix, so that a typo is not ignored.

    Raises:
        InvalidInputError: names the label, and the closest known one.
    """
    for name in labels:
        if name.startswith(prefix) and find_label(name, target) is None:
            hint = _hint(name, target, prefix)
            raise InvalidInputError(
                f"unknown label {name}", hint=hint, code=ErrorCode.UNKNOWN_LABEL
            )


def misplaced_labels(labels: Mapping[str, str], target: Target) -> Iterator[str]:
    """Warnings for the labels that a service's container or mount ignores. Releases have accepted any there."""
    for name in labels:
        if not name.startswith(PREFIX) or find_label(name, target) is not None:
            continue
        home = next((one for one in Target if find_label(name, one) is not None), None)
        if home is not None:
            advice = f"set it on the {home}{_WHERE.get(home, '')}"
        elif close := _closest(name, [row.name for row in LABELS], PREFIX):
            row = next(one for one in LABELS if one.name == close)
            home = target if target in row.targets else row.targets[0]
            advice = f"did you mean {close} on the {home}{_WHERE.get(home, '')}?"
        else:
            advice = "swarmd has no such label"
        yield f"label {name[:_COMPARED_MAX]!r} has no effect on a {target}: {advice}"


def _pattern(name: str) -> str:
    """The name with any separators, and its words also in the plural."""
    words = re.split(r"[.-]", name.removeprefix(PREFIX))
    return _SEPARATORS.join(f"{word.removesuffix('s')}s?" for word in words)


def near_miss_warnings(names: Iterable[str]) -> Iterator[str]:
    """Warnings for labels that miss the prefix by a slip. They may be another tool's, so none is refused."""
    for name in names:
        if not name.startswith(PREFIX) and (meant := _meant(name)):
            yield f"label {name[:_COMPARED_MAX]!r} has no effect: did you mean {meant}?"


def _meant(name: str) -> str:
    if not re.match(_LIKE_PREFIX, name, re.IGNORECASE):
        return ""
    for row in sorted(LABELS, key=lambda one: -len(one.name)):
        # An option may name its route. After swarmd.route, anything else is an unknown option.
        rest = r"(?:[\s._/:-].*)?" if row.name.startswith(ROUTE.name) else r"\s*"
        whole = f"{_LIKE_PREFIX}{_SEPARATORS}{_pattern(row.name)}{rest}"
        if re.fullmatch(whole, name[: 4 * _COMPARED_MAX], re.IGNORECASE):
            return row.name
    return ""


def _closest(name: str, known: Iterable[str], prefix: str) -> str:
    import difflib  # noqa: PLC0415 - slow to load, and only needed for mistakes

    words = [key.removeprefix(prefix) for key in known]
    close = difflib.get_close_matches(name.removeprefix(prefix)[:_COMPARED_MAX], words, n=1)
    return prefix + close[0] if close else ""


def _hint(name: str, target: Target, prefix: str) -> str:
    if PORT in name:
        return f"replace {PORT} with a port number"
    for other in Target:
        if find_label(name, other) is not None:
            return f"set it on a {other}, not on a {target}"
    known = sorted(key for key in _BY_TARGET[target] if key.startswith(prefix))
    if close := _closest(name, known, prefix):
        return f"did you mean {close}?"
    return f"known labels: {', '.join(known)}"


def parse_values(labels: Mapping[str, str], target: Target, prefix: str = PREFIX) -> dict[str, Any]:
    """The parsed values of the known labels with the prefix; other labels are ignored.

    Raises:
        InvalidInputError: names the label whose value is invalid.
    """
    rows = {
        name: row
        for name in labels
        if name.startswith(prefix) and (row := find_label(name, target)) is not None
    }
    parsed = {}
    for name, row in rows.items():
        try:
            parsed[name] = row.type.parse(labels[name])
        except ValueError as error:
            raise InvalidInputError(f"{name}: {error}") from None
    return parsed


def check_service_labels(labels: Mapping[str, str]) -> None:
    """Refuses unknown ``swarmd.*`` labels of a service, and invalid values."""
    check_names(labels, Target.SERVICE)
    parse_values(labels, Target.SERVICE)


def check_node_labels(labels: Mapping[str, str]) -> None:
    """Refuses invalid values of a node's labels. Unknown names pass: existing nodes may have any."""
    parse_values(labels, Target.NODE)


def check_mount_labels(labels: Mapping[str, str]) -> None:
    """Refuses invalid values of a volume mount's labels. Unknown names pass: existing services may have any."""
    parse_values(labels, Target.MOUNT)


def has_own_labels(labels: Mapping[str, str]) -> bool:
    """Whether any is swarmd's. Most services have none, and skip the checks and warnings of those."""
    return bool(labels) and any(name.startswith(PREFIX) for name in labels)
