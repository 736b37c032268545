"""Lists of names in messages."""

from collections.abc import Sequence

NAMED_MAX = 4
"""The most names that a message lists."""


def and_more(names: Sequence[str]) -> str:
    """``a``, ``a and b``, ``a, b and c``, ``a, b, c, d and 2 more``."""
    if len(names) > NAMED_MAX:
        return abridged(names[:NAMED_MAX], len(names))
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def named(noun: str, names: Sequence[str]) -> str:
    """``volume a``, ``volumes a and b``."""
    return f"{noun}{'s' * (len(names) > 1)} {and_more(names)}"


def abridged(shown: Sequence[str], count: int, separator: str = " and ") -> str:
    """Some of ``count`` names: ``a, b`` if these are all, else ``a, b and 2 more``."""
    more = f"{separator}{count - len(shown)} more" if count > len(shown) else ""
    return ", ".join(shown) + more


def autoscaler_overrides(service: str, replicas: int) -> str:
    """The warning for a user who scales an autoscaled service."""
    return (
        f"the autoscaler overrides the replicas of service {service}, which stay at {replicas}: "
        f"use `swarmctl service update --autoscale MIN:MAX {service}`, or `--autoscale off`"
    )


def kept_standby(volume: str, host: str) -> str:
    """The warning for a user who has removed a volume with a standby."""
    return (
        f"the standby on {host} is the last copy of volume {volume}, and is kept as volume "
        f"{volume}-standby-DATE-TIME until you remove that"
    )


def drill_advice(*, may_drill: bool) -> str:
    """What ``stack protect`` ends with."""
    if may_drill:
        return "`swarmctl node drill` shows what a lost host would do"
    return "An administrator can run `swarmctl node drill` to see what a lost host would do"
