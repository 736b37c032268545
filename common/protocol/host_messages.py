"""The messages of host checks. A swarm without a protected stack sends none."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from common.encoding.codec import tagged
from common.model.host_checks import CheckResult, HostCheck

PROTOCOL_OF_HOST_CHECKS: Final = 10
CHECKS_MAX: Final = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckHost:
    """The node answers each of these messages, and reports again when a result changes."""

    checks: tuple[HostCheck, ...] = ()
    mounted: tuple[str, ...] = ()
    """The keys of the data that its tasks use now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostResults:
    """By the key of each check."""

    results: Mapping[str, CheckResult]


tagged(CheckHost, HostResults)
