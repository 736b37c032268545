"""Pure: finds other programs' forward chains that drop containers' packets, and makes the rules that accept them.

The kernel forwards a packet only if every base chain of the forward hook accepts it. ufw, dockerd and many custom
firewalls have one with the policy drop, so accepting packets in our own table is not enough. As in Docker, a jump to a
chain of ours is inserted at the top of theirs. The input is JSON as ``nft -j`` prints it, the output are commands.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from typing_extensions import override

from worker.kernel.net.interface_name import in_nft, is_interface_name
from worker.network.bridge import Bridge
from worker.network.overlay.firewall import MESH_LINK

CHAIN = "SWARMD-FORWARD"
"""Our chain in each table of other programs that needs it. At most 28 characters, the limit of iptables."""
USERS_CHAIN = "DOCKER-USER"
"""Where users of Docker put rules that go before Docker's. They go before ours, too."""
FIREWALLD_TABLE = "firewalld"
FAMILIES = ("ip", "ip6", "inet")
JUMPS_MAX = 8
"""How deep unconditional jumps are followed; netfilter itself allows 16."""
_HARMLESS = frozenset(("counter", "log", "comment"))
"""Parts of a rule that make it no narrower."""
_FINAL_TARGETS = frozenset(("REJECT", "DROP"))
_SIDES = 2

Rule = Mapping[str, Any]
RulesOf = Callable[[str], Sequence[Rule]]
"""The rules of a chain of the same table, by its name."""


@dataclass(frozen=True, slots=True, order=True)
class ForwardChain:
    """A base chain of the forward hook."""

    family: str
    table: str
    name: str
    drops: bool = False
    """Whether its policy is drop."""
    has_users_chain: bool = False
    """Whether its table has a chain DOCKER-USER."""
    has_ours: bool = False
    """Whether its table has our chain."""
    is_legacy: bool = False
    """Whether it belongs to iptables-legacy, which has separate tables in the kernel."""

    @property
    def in_table(self) -> str:
        """The table in nft's syntax."""
        return f"{self.family} {self.table}"

    @property
    def is_firewalld(self) -> bool:
        """Whether the chain is firewalld's, which is configured by ``firewall-cmd`` and not by rules."""
        return self.table == FIREWALLD_TABLE and not self.is_legacy

    @property
    def described(self) -> str:
        """For people."""
        kind = "iptables-legacy" if self.is_legacy else "nftables"
        return f"{kind} chain {self}"

    @override
    def __str__(self) -> str:
        return f"{self.family} {self.table} {self.name}"


@dataclass(frozen=True, slots=True)
class AcceptRule:
    """Accepts forwarded packets by their incoming and outgoing interface; "" is any."""

    incoming: str = ""
    outgoing: str = ""


def is_plain(name: str) -> bool:
    """Whether the name means itself in all firewalls: iptables takes one with ``+`` at its end for a prefix."""
    return is_interface_name(name) and not name.endswith("+")


def accept_rules(bridges: Sequence[Bridge], family: str) -> Sequence[AcceptRule]:
    """What containers need to pass; none if no network has addresses of the family.

    It is whole interfaces: what is neither published nor an answer, our own table drops at the same hook.
    """
    version = 6 if family == "ip6" else 4
    found: list[AcceptRule] = []
    for bridge in bridges:
        if not is_plain(bridge.name) or (family != "inet" and not bridge.has(version)):
            continue
        if bridge.is_internal:  # What br_netfilter shows of the bridge itself.
            found.append(AcceptRule(bridge.name, bridge.name))
        else:
            found += [AcceptRule(incoming=bridge.name), AcceptRule(outgoing=bridge.name)]
    if family != "ip6":
        found += [AcceptRule(incoming=MESH_LINK), AcceptRule(outgoing=MESH_LINK)]
    return found


def forward_chains(listing: Sequence[Rule], own_table: str) -> Sequence[ForwardChain]:
    """Other programs' base chains of the forward hook, from ``nft -j list chains``."""
    chains = [item["chain"] for item in listing if "chain" in item]
    known = {(chain["family"], chain["table"], chain["name"]) for chain in chains}
    return [
        ForwardChain(
            chain["family"],
            chain["table"],
            chain["name"],
            drops=chain.get("policy") == "drop",
            has_users_chain=(chain["family"], chain["table"], USERS_CHAIN) in known,
            has_ours=(chain["family"], chain["table"], CHAIN) in known,
        )
        for chain in chains
        if chain.get("hook") == "forward"
        and chain["family"] in FAMILIES
        and f"{chain['family']} {chain['table']}" != own_table
    ]


def rules(listing: Sequence[Rule]) -> Sequence[Rule]:
    """The rules of a chain, out of ``nft -j list chain``."""
    return [item["rule"] for item in listing if "rule" in item]


def drops_by_default(chain: ForwardChain, rules_of: RulesOf, *, ours: bool = False) -> bool:
    """Whether the chain drops packets that match none of its conditions; conditions are respected as intended.

    Args:
        chain: of another program.
        rules_of: asked for this chain, and for those that it jumps to without a condition.
        ours: whether our own chain counts, which accepts containers' packets.
    """
    action = _action(chain.name, rules_of, ours=ours, jumps=0)
    return chain.drops if action is None else action == "drop"


def _action(name: str, rules_of: RulesOf, *, ours: bool, jumps: int) -> str | None:
    for rule in rules_of(name):
        kind, target = _unconditional(rule)
        if kind in ("accept", "drop"):
            return kind
        if kind == "return":
            return None
        if target == CHAIN and ours:
            return "accept"
        if target and target != CHAIN and jumps < JUMPS_MAX:
            action = _action(target, rules_of, ours=ours, jumps=jumps + 1)
            if action is not None or kind == "goto":
                return action
    return None


def _unconditional(rule: Rule) -> tuple[str, str]:
    """The action of a rule without conditions, and the chain that it jumps to; "" if it has conditions."""
    kind, target = "", ""
    for part in rule.get("expr", ()):
        key = next(iter(part), "")
        if key in ("jump", "goto"):
            kind, target = key, part[key]["target"]
        elif key in ("accept", "return"):
            kind = key
        elif key in ("drop", "reject") or (
            key == "xt" and (part[key] or {}).get("name") in _FINAL_TARGETS
        ):
            kind = "drop"
        elif key not in _HARMLESS:
            return "", ""
    return kind, target


def open_commands(
    chain: ForwardChain, present: Sequence[Rule], wanted: Sequence[AcceptRule]
) -> str:
    """Commands that write our chain and insert the jump to it, in a form that iptables can display.

    Args:
        chain: that of others.
        present: its rules.
        wanted: what is to pass.
    """
    ours = f"{chain.in_table} {CHAIN}"
    lines = [f"add chain {ours}", f"flush chain {ours}"]
    if chain.has_users_chain:
        lines.append(f"add rule {ours} counter jump {USERS_CHAIN}")
    lines += [f"add rule {ours} {_match(accepted)}counter accept" for accepted in wanted]
    lines += _without_jumps(chain, present)
    lines.append(f"insert rule {chain} counter jump {CHAIN}")
    return "\n".join(lines)


def close_commands(chain: ForwardChain, present: Sequence[Rule]) -> str:
    """Commands that delete the jumps to our chain; "" if there are none."""
    return "\n".join(_without_jumps(chain, present))


def remove_commands(chain: ForwardChain) -> str:
    """Commands that delete our chain from a table, once no chain jumps to it."""
    ours = f"{chain.in_table} {CHAIN}"
    return f"flush chain {ours}\ndelete chain {ours}"


def has_accept_rules(
    present: Sequence[Rule], wanted: Sequence[AcceptRule], *, has_users_chain: bool
) -> bool:
    """Whether our chain has the rules that it is to have."""
    found = [_accept_rule(rule) for rule in present]
    return found == [*([None] if has_users_chain else []), *wanted]


def _accept_rule(rule: Rule) -> AcceptRule | None:
    """What a rule of our chain lets pass; None for another one."""
    names = {"iifname": "", "oifname": ""}
    accepts = False
    for part in rule.get("expr", ()):
        if "match" in part:
            left = part["match"]["left"]
            names[left["meta"]["key"] if "meta" in left else ""] = part["match"]["right"]
        accepts = accepts or "accept" in part
    return (
        AcceptRule(names["iifname"], names["oifname"]) if accepts and len(names) == _SIDES else None
    )


def _without_jumps(chain: ForwardChain, present: Sequence[Rule]) -> list[str]:
    return [
        f"delete rule {chain} handle {rule['handle']}"
        for rule in present
        if _unconditional(rule)[1] == CHAIN
    ]


def _match(accepted: AcceptRule) -> str:
    sides = {"iifname": accepted.incoming, "oifname": accepted.outgoing}
    return "".join(f"{side} {in_nft(name)} " for side, name in sides.items() if name)
