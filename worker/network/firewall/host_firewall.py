"""Makes the firewalls of other programs accept containers' packets, and reports those that do not."""

import logging
import threading
from collections.abc import Collection, Sequence
from functools import partial
from typing import Protocol

from common.errors import SwarmdError
from worker.kernel.nft.nftables import TABLE, Netfilter
from worker.network.bridge import Bridge
from worker.network.firewall.firewalld import Firewalld
from worker.network.firewall.forward_chains import (
    CHAIN,
    USERS_CHAIN,
    AcceptRule,
    ForwardChain,
    Rule,
    accept_rules,
    close_commands,
    drops_by_default,
    forward_chains,
    has_accept_rules,
    is_plain,
    open_commands,
    remove_commands,
    rules,
)
from worker.network.firewall.legacy_iptables import LegacyTables

log = logging.getLogger("swarmd.network")


class ForeignTables(Protocol):
    """The tables of other programs, in nftables or iptables-legacy."""

    def chains(self) -> Sequence[ForwardChain]:
        """Other programs' base chains of the forward hook."""
        ...

    def rules_of(self, chain: ForwardChain, name: str) -> Sequence[Rule]:
        """The rules of a chain in the same table."""
        ...

    def open(
        self, chain: ForwardChain, present: Sequence[Rule], wanted: Sequence[AcceptRule]
    ) -> None:
        """Writes our chain, and inserts the jump to it."""
        ...

    def close(self, chain: ForwardChain, present: Sequence[Rule]) -> None:
        """Deletes the jump to our chain."""
        ...

    def remove(self, chain: ForwardChain) -> None:
        """Deletes our chain from the table, once no chain jumps to it."""
        ...


class NftTables:
    """Implements ``ForeignTables`` for nftables, including iptables-nft."""

    def __init__(self, netfilter: Netfilter) -> None:
        self._netfilter = netfilter

    def chains(self) -> Sequence[ForwardChain]:
        """All but our own table's."""
        return forward_chains(self._netfilter.listing("list chains"), TABLE)

    def rules_of(self, chain: ForwardChain, name: str) -> Sequence[Rule]:
        """Reads one chain, however many the table has."""
        return rules(self._netfilter.listing(f"list chain {chain.in_table} {name}"))

    def open(
        self, chain: ForwardChain, present: Sequence[Rule], wanted: Sequence[AcceptRule]
    ) -> None:
        """In one transaction."""
        self._netfilter.run(open_commands(chain, present, wanted))

    def close(self, chain: ForwardChain, present: Sequence[Rule]) -> None:
        """In one transaction."""
        if commands := close_commands(chain, present):
            self._netfilter.run(commands)

    def remove(self, chain: ForwardChain) -> None:
        """In one transaction."""
        self._netfilter.run(remove_commands(chain))


class HostFirewall:
    """Level-triggered. Calls block for milliseconds, and with firewalld for seconds: run them in a thread."""

    def __init__(self, netfilter: Netfilter, *, may_change: bool = True) -> None:
        """Changes nothing yet.

        Args:
            netfilter: of the host's network namespace.
            may_change: whether to change other firewalls; else those that drop containers' packets are only reported.
        """
        self._tables: Sequence[ForeignTables] = (NftTables(netfilter), LegacyTables())
        self._firewalld = Firewalld()
        self._may_change = may_change
        self._bridges: Sequence[Bridge] = ()
        self._lock = threading.Lock()
        self.faults: tuple[str, ...] = ()
        """The problems found by the last check."""
        self.watched: Collection[str] = ()
        """Chain names: if another program changes one of them, ``renew`` must be called."""

    def accept_bridges(self, bridges: Sequence[Bridge]) -> None:
        """Sets the bridges whose packets must be accepted, together with the routing mesh's; none: removes our rules.

        A failure is reported as a fault, and retried by the next ``renew``.
        """
        with self._lock:
            self._bridges = bridges
            self._renew()

    def renew(self, *, has_changed: bool = False) -> None:
        """Checks all firewalls, and corrects what is missing.

        Args:
            has_changed: whether another program is changing its firewall. If not, firewalld's cached state is valid.
                If so, none of our rules is removed, as a firewall that is reloading accepts everything for a moment.
        """
        with self._lock:
            if has_changed:
                self._firewalld.forget()
            self._renew(only_adds=has_changed)

    def _renew(self, *, only_adds: bool = False) -> None:
        faults: list[str] = []
        watched = {CHAIN, USERS_CHAIN}
        for tables in self._tables:
            try:
                chains = tables.chains()
            except SwarmdError as error:
                faults.append(str(error))
                continue
            watched.update(chain.name for chain in chains)
            faults += self._settle_all(tables, chains, only_adds=only_adds)
        if faults and tuple(faults) != self.faults:
            log.warning("another firewall is blocking container traffic: %s", "; ".join(faults))
        self.faults, self.watched = tuple(faults), frozenset(watched)

    def _settle_all(
        self, tables: ForeignTables, chains: Sequence[ForwardChain], *, only_adds: bool
    ) -> Sequence[str]:
        """Corrects these chains; returns the remaining faults."""
        faults: list[str] = []
        asked: set[str] = set()
        """Tables that our chain stays in."""
        for chain in chains:
            try:
                is_needed = self._is_needed(tables, chain)
                if is_needed and not self._may_change:
                    faults.append(f"{chain.described} drops container traffic")
                if chain.is_firewalld:
                    self._settle_firewalld()
                elif is_needed and self._may_change:
                    asked.add(chain.in_table)
                    self._open(tables, chain)
                elif not only_adds:
                    tables.close(chain, tables.rules_of(chain, chain.name))
            except SwarmdError as error:
                asked.add(chain.in_table)
                faults.append(f"{chain.described} may drop container traffic: {error}")
        for table, chain in {one.in_table: one for one in chains if one.has_ours}.items():
            try:
                if table not in asked and not only_adds:
                    tables.remove(chain)
            except SwarmdError as error:
                faults.append(f"cannot remove chain {CHAIN} from table {table}: {error}")
        return faults

    def _is_needed(self, tables: ForeignTables, chain: ForwardChain) -> bool:
        """Whether it would drop containers' packets if nothing were done."""
        return bool(self._wanted(chain)) and drops_by_default(
            chain, partial(tables.rules_of, chain)
        )

    def _wanted(self, chain: ForwardChain) -> Sequence[AcceptRule]:
        return accept_rules(self._bridges, chain.family) if self._bridges else ()

    def _open(self, tables: ForeignTables, chain: ForwardChain) -> None:
        rules_of, wanted = partial(tables.rules_of, chain), self._wanted(chain)
        if (
            not chain.has_ours
            or not has_accept_rules(rules_of(CHAIN), wanted, has_users_chain=chain.has_users_chain)
            or drops_by_default(chain, rules_of, ours=True)
        ):
            tables.open(chain, rules_of(chain.name), wanted)

    def _settle_firewalld(self) -> None:
        bridges = self._bridges if self._may_change else ()
        self._firewalld.accept_bridges(
            [one.name for one in bridges if is_plain(one.name) and not one.is_internal]
        )
