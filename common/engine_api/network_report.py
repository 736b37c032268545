"""A node's report for ``network verify``: digests of its records, and differences in its kernel."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from common.encoding import codec
from common.encoding.dataclass_codegen import field_names
from common.model.network import Network
from common.protocol.network_records import (
    HostRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    RouterRecord,
    ServedRoute,
)
from common.routes.labels import Route

REPORT_PATH: Final = "/swarmd/networks/report"
"""The path on the node's own API."""
DIGEST_HEX: Final = 16
_RELEASED_FIELDS: Final[Mapping[type, int]] = {
    NodeRecord: 5,
    RouterRecord: 4,
    HostRecord: 3,
    ServedRoute: 7,
    Route: 9,
    NetworkRecord: 2,
    Network: 8,
}
"""How many fields each of these had in release 0.3.0."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkReport:
    """One node's report."""

    digests: Mapping[str, str] = field(default_factory=dict)
    """Digests of the applied records by key."""
    differences: Sequence[tuple[str, str]] = ()
    """Differences between kernel and records: network id ("" for all), and description."""


def digest(record: Record) -> str:
    """A digest to compare records. It covers the fields of release 0.3.0: a node or leader of it has no others."""
    is_extended = type(record) in _RELEASED_FIELDS
    value = [type(record).__name__, *_released(record)] if is_extended else record
    return hashlib.sha256(codec.encode(value)).hexdigest()[:DIGEST_HEX]


def _released(value: Any) -> Any:  # noqa: ANN401 - any field
    if isinstance(value, tuple):
        return [*map(_released, value)]
    if (count := _RELEASED_FIELDS.get(type(value))) is None:
        return value
    fields = [_released(getattr(value, name)) for name in field_names(type(value))[:count]]
    # A stored kind is packed with its name.
    return [Network.__name__, *fields] if isinstance(value, Network) else fields


def to_json(report: NetworkReport) -> dict[str, Any]:
    """The report as JSON."""
    return {
        "Digests": dict(report.digests),
        "Differences": [
            {"Network": network, "Problem": problem} for network, problem in report.differences
        ],
    }


def from_json(value: Any) -> NetworkReport:  # noqa: ANN401 - as it came
    """Parses the output of ``to_json``.

    Raises:
        ValueError: it is invalid.
    """
    try:
        return NetworkReport(
            digests={str(key): str(told) for key, told in value["Digests"].items()},
            differences=[
                (str(item["Network"]), str(item["Problem"])) for item in value["Differences"]
            ],
        )
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError("not a valid network report") from error
