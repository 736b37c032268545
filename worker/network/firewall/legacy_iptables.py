"""The tables of iptables-legacy, which are separate from nftables; read and written by the iptables programs."""

import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from common.errors import SystemFailureError
from worker.network.firewall.forward_chains import (
    CHAIN,
    USERS_CHAIN,
    AcceptRule,
    ForwardChain,
    Rule,
)

TABLE, FORWARD = "filter", "FORWARD"
PROGRAM_SECONDS_MAX = 10
"""For one run; up to half of it may be spent waiting for the xtables lock."""
ERROR_CHARACTERS_MAX = 500
_PROC = Path("/proc/thread-self/net")
_PROGRAMS = {"ip": "iptables-legacy", "ip6": "ip6tables-legacy"}
_ACTIONS = {"ACCEPT": "accept", "DROP": "drop", "REJECT": "reject", "RETURN": "return"}
_CONDITION: Mapping[str, object] = {"match": {"left": {}, "right": None}}


class LegacyTables:
    """Implements ``host_firewall.ForeignTables``; ignores tables that no program has created yet."""

    def __init__(self, proc: Path = _PROC) -> None:
        self._proc = proc
        self._listings: dict[str, Sequence[str]] = {}

    def chains(self) -> Sequence[ForwardChain]:
        """The chain FORWARD of each family's table.

        Raises:
            SystemFailureError: there is such a table, and no program for it, or it fails.
        """
        self._listings = {
            family: _run(program, "-S").splitlines()
            for family, program in _PROGRAMS.items()
            if self._is_in_use(family)
        }
        return [forward_chain(family, listing) for family, listing in self._listings.items()]

    def rules_of(self, chain: ForwardChain, name: str) -> Sequence[Rule]:
        """The rules of a chain, as of the last call of ``chains``."""
        return rules_of(self._listings[chain.family], name)

    def open(
        self, chain: ForwardChain, present: Sequence[Rule], wanted: Sequence[AcceptRule]
    ) -> None:
        """Writes our chain, and inserts the jump to it.

        Raises:
            SystemFailureError: the program refused; nothing of it is done.
        """
        users = [f"-A {CHAIN} -j {USERS_CHAIN}"] if chain.has_users_chain else []
        _restore(
            chain,
            f":{CHAIN} - [0:0]",
            *users,
            *(f"-A {CHAIN}{_match(accepted)} -j ACCEPT" for accepted in wanted),
            *_without_jumps(present),
            f"-I {FORWARD} 1 -j {CHAIN}",
        )

    def close(self, chain: ForwardChain, present: Sequence[Rule]) -> None:
        """Deletes the jump to our chain.

        Raises:
            SystemFailureError: the program refused; nothing of it is done.
        """
        if jumps := _without_jumps(present):
            _restore(chain, *jumps)

    def remove(self, chain: ForwardChain) -> None:
        """Deletes our chain, once no chain jumps to it.

        Raises:
            SystemFailureError: the program refused; nothing of it is done.
        """
        _restore(chain, f"-F {CHAIN}", f"-X {CHAIN}")

    def _is_in_use(self, family: str) -> bool:
        """By the kernel's own list: asking the program would make the table."""
        try:
            return TABLE in (self._proc / f"{family}_tables_names").read_text().split()
        except FileNotFoundError:  # The kernel has no such tables at all.
            return False


def forward_chain(family: str, listing: Sequence[str]) -> ForwardChain:
    """The chain FORWARD out of ``iptables -S``."""
    return ForwardChain(
        family,
        TABLE,
        FORWARD,
        drops=f"-P {FORWARD} DROP" in listing,
        has_users_chain=f"-N {USERS_CHAIN}" in listing,
        has_ours=f"-N {CHAIN}" in listing,
        is_legacy=True,
    )


def rules_of(listing: Sequence[str], name: str) -> Sequence[Rule]:
    """A chain's rules out of ``iptables -S``, as ``nft -j`` would print them; of conditions only the interfaces."""
    return [_rule(line, listing) for line in listing if line.startswith(f"-A {name} ")]


def _rule(line: str, listing: Sequence[str]) -> Rule:
    parts: list[Mapping[str, object]] = []
    words = iter(shlex.split(line)[2:])
    for word in words:
        match word:
            case "-i" | "-o":
                key = {"-i": "iifname", "-o": "oifname"}[word]
                parts.append({"match": {"left": {"meta": {"key": key}}, "right": next(words)}})
            case "-j" | "-g":
                parts += _action(next(words), {"-j": "jump", "-g": "goto"}[word], listing)
                break  # What follows are the target's own options.
            case _:
                parts.append(_CONDITION)
    return {"expr": parts}


def _action(target: str, kind: str, listing: Sequence[str]) -> Sequence[Mapping[str, object]]:
    if target in _ACTIONS:
        return [{_ACTIONS[target]: None}]
    return [{kind: {"target": target}}] if f"-N {target}" in listing else []


def _without_jumps(present: Sequence[Rule]) -> Sequence[str]:
    jump = {"jump": {"target": CHAIN}}
    return [f"-D {FORWARD} -j {CHAIN}" for rule in present if rule["expr"] == [jump]]


def _match(accepted: AcceptRule) -> str:
    sides = {"-i": accepted.incoming, "-o": accepted.outgoing}
    return "".join(f" {side} {name}" for side, name in sides.items() if name)


def _restore(chain: ForwardChain, *lines: str) -> None:
    text = "\n".join([f"*{TABLE}", *lines, "COMMIT", ""])
    _run(f"{_PROGRAMS[chain.family]}-restore", "--noflush", text=text)


def _run(program: str, *arguments: str, text: str = "") -> str:
    if shutil.which(program) is None:
        raise SystemFailureError(
            f"the kernel has iptables-legacy tables, but {program} is not installed on this host"
        )
    try:
        done = subprocess.run(
            [program, "--wait", str(PROGRAM_SECONDS_MAX // 2), *arguments],
            input=text,
            capture_output=True,
            text=True,
            timeout=PROGRAM_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SystemFailureError(f"{program}: {error}") from error
    if done.returncode:
        raise SystemFailureError(f"{program}: {done.stderr.strip()[:ERROR_CHARACTERS_MAX]}")
    return done.stdout
