"""A node's report for ``network verify``: digests of its records, and differences in its kernel."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from common.encoding import codec
from common.protocol.network_records import Record

REPORT_PATH: Final = "/swarmd/networks/report"
"""The path on the node's own API."""
DIGEST_HEX: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkReport:
    """One node's report."""

    digests: Mapping[str, str] = field(default_factory=dict)
    """Digests of the applied records by key."""
    differences: Sequence[tuple[str, str]] = ()
    """Differences between kernel and records: network id ("" for all), and description."""


def digest(record: Record) -> str:
    """A digest to compare records."""
    return hashlib.sha256(codec.encode(record)).hexdigest()[:DIGEST_HEX]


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
