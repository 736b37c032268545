"""The backends and map entries that one worker has: it starts with them as files, and gets changes as commands."""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

from common.protocol.network_records import RouterRecord
from common.routes.hosts import is_wildcard
from worker.router import config, maps
from worker.router.map_sources import NODE, PEERS, MapSources
from worker.router.pool import Commands, Pool, Upstream
from worker.router.rules import nearby
from worker.router.rules.terms import Machine
from worker.router.runtime_api import AWAIT_THREADS
from worker.router.table import RouteTable, Touched


class WorkerState:
    """It is ahead of the worker until its commands have run. If they fail, a new worker gets a new state."""

    def __init__(self, sources: MapSources, settings: RouterRecord) -> None:
        table = sources.table
        self.pool = Pool({upstream: table.targets(upstream) for upstream in table.upstreams()})
        self._entries = {
            host: sources.entries_of(host, self.pool) for host in (NODE, PEERS, *table.hosts)
        }
        self._settings = _fixed(settings)
        self._extras = config.extras_for(table.hosts.values(), has_nearby=bool(table.nearby))
        self._nearby: dict[str, maps.Entries] = {}
        """By backend. A spare one keeps its entries until it gets another service."""
        for upstream in table.upstreams():
            self._prefer_nearby(table, upstream)

    def write(self, directory: Path, machine: Machine, number: int) -> None:
        """Writes the configuration, the maps and the scripts for the worker with this number."""
        lines: dict[str, list[str]] = {name: [] for name in maps.ALL}
        for entries in (*self._entries.values(), *self._nearby.values()):
            for (name, key), value in entries.items():
                lines[name].append(f"{key} {value}\n")
        files = {name: "".join(found) for name, found in lines.items()} | config.SCRIPTS
        files[config.CONFIG_FILE] = config.config_text(
            machine, f"{number}.sock", self.pool.backends, self._settings, self._extras
        )
        for name, text in files.items():
            (directory / name).write_text(text)

    def has_settings(self, settings: RouterRecord) -> bool:
        """Whether its configuration was written for these."""
        return self._settings == _fixed(settings)

    def has_extras_for(self, table: RouteTable, touched: Touched) -> bool:
        """Whether its configuration has what the changed routes need."""
        changed = [table.hosts[host] for host in touched.hosts if host in table.hosts]
        pairs = zip(
            self._extras, config.extras_for(changed, has_nearby=bool(table.nearby)), strict=True
        )
        return all(has or not needs for has, needs in pairs)

    def assign(self, table: RouteTable, touched: Touched, now: float) -> tuple[Commands, set[str]]:
        """Updates the pool. Returns the commands for its slots, and the host names that got another backend.

        Raises:
            PoolExhaustedError: it takes a new worker.
        """
        pool, servers, hosts = self.pool, Commands([], []), set[str]()
        for upstream in sorted(touched.upstreams):
            before, routes = pool.name_of(upstream), table.routes_to(upstream)
            if routes:
                has_canaries = upstream != upstream.canary and table.routes_to(upstream.canary)
                canaries = table.targets(upstream.canary) if has_canaries else ()
                pool.assign(upstream, table.targets(upstream), now, servers, canaries)
                servers.before.extend(self._prefer_nearby(table, upstream))
            else:
                pool.release(upstream, now, servers)
            if pool.name_of(upstream) != before:
                hosts.update(host for host, _ in routes)
        return servers, hosts

    def _prefer_nearby(self, table: RouteTable, upstream: Upstream) -> list[str]:
        (backend,) = self.pool.backends_of((upstream,))
        former = self._nearby.pop(backend.name, {})
        if tasks := table.nearby.get(upstream.service_id):
            self._nearby[backend.name] = nearby.entries_of(backend, tasks)
        return maps.commands(former, self._nearby.get(backend.name, {}))

    def commands(self, sources: MapSources, servers: Commands, hosts: Iterable[str]) -> list[str]:
        """Updates the entries. Returns their commands, between those for the slots."""
        changed = {NODE, *hosts}
        if sources.peers.is_in_use and sources.peers.entries() is not self._entries.get(PEERS):
            changed.add(PEERS)
        # A name that has or had a route must not reach a wildcard in between, even if a command is refused.
        staying, wildcards, leaving = list[str](), list[str](), list[str]()
        for host in sorted(changed):
            former = self._entries.pop(host, {})
            if wanted := sources.entries_of(host, self.pool):
                self._entries[host] = wanted
            step = wildcards if is_wildcard(host) else staying if wanted else leaving
            step += maps.commands(former, wanted)
        if wildcards:
            wildcards = [AWAIT_THREADS, *wildcards, AWAIT_THREADS]
        entries = [*staying, *wildcards, *leaving]
        if entries and servers.after:
            # A request that has just read an old entry has yet to choose a task of that backend.
            entries.append(AWAIT_THREADS)
        return [*servers.before, *entries, *servers.after]


def _fixed(settings: RouterRecord) -> RouterRecord:
    """The settings that are part of the configuration."""
    return replace(settings, drained_nodes=(), is_saved=False)
