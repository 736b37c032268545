"""Gathers the entries of all maps: those of each host name, of this node, and of the proxies in front of it."""

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from common.protocol.network_records import ServedRoute
from common.text.wording import and_more
from worker.router import maps
from worker.router.peers import Peers
from worker.router.pool import Pool, Upstream
from worker.router.table import RouteTable

if TYPE_CHECKING:
    from worker.router.known_logins import KnownLogins

NODE: Final = ""
"""In place of a host name, for the entries about this node."""
PEERS: Final = "*"
"""Likewise, for those about the proxies in front of it."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class MapSources:
    """What the entries are derived from, besides the pool of a worker."""

    table: RouteTable
    peers: Peers
    logins: "KnownLogins | None"
    is_drained: bool

    def entries_of(self, host: str, pool: Pool) -> maps.Entries:
        """Of a host name, ``NODE`` or ``PEERS``. An invalid record has no routes."""
        if host == PEERS:
            if left_out := self.peers.left_out():
                _log.warning(
                    "not trusting %s as a proxy, because tasks connect from there: for a proxy on a node, list the "
                    "node's exact address, or run it on a bridge network of its own",
                    and_more(left_out),
                )
            return self.peers.entries()
        if host == NODE:
            return {(maps.NODE, "drained"): maps.PRESENT} if self.is_drained else {}
        if (record := self.table.hosts.get(host)) is None:
            return {}
        try:
            found = maps.entries_of(record, lambda one: self._destination_of(one, pool))
        except ValueError as error:
            _log.warning("ignoring the routes of %r: %s", host, error)
            return maps.unrouted_entries(host)
        return {**found, **self.logins.entries_of(host)} if self.logins else found

    def _destination_of(self, served: ServedRoute, pool: Pool) -> maps.Destination:
        upstream = Upstream(served.service_id, served.route.port)
        canary = upstream._replace(is_canary=True)
        return maps.Destination(
            pool.name_of(upstream),
            pool.name_of(canary) if served.canaries and self.table.targets(canary) else "",
            self.table.is_queued(served.service_id),
            self.table.former_owners.get(served.route.host, {}).get(served.route.path, ()),
        )
