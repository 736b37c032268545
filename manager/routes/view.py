"""The routes of a swarm as one client may see them, for ``route ls`` and ``status``. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from common.model.node import Node
from common.model.routes import RouteHost
from common.model.service import Service
from common.releases.latest import latest_release
from common.routes.hosts import wildcard_of
from common.routes.labels import Route, plain_routes
from manager.routes.claims import conflict_of, served_routes, stack_of
from manager.routes.closed_paths import ClosedPath, closed_paths
from manager.routes.handovers import is_shared
from manager.routes.routers import fault_of
from manager.routes.wildcards import is_closed
from manager.store.filtered import unfiltered
from manager.store.state import State


class RouteView:
    """Decides from the whole state, but names only services that the client sees. It serves one request."""

    def __init__(self, visible: State) -> None:
        self._visible = visible
        self.state = unfiltered(visible)
        self._served: dict[str, Mapping[str, tuple[Service, Route]]] = {}
        self._closed: dict[str, list[ClosedPath]] = {}

    @property
    def is_confined(self) -> bool:
        """Whether the client sees only its own stacks."""
        return self.state is not self._visible

    def host_of(self, service: Service, route: Route) -> RouteHost | None:
        """The route's host name, if that belongs to the service's stack."""
        host = self.state.route_hosts.get(route.host)
        is_own = host is not None and not host.released_at and host.stack == stack_of(service.spec)
        return host if is_own else None

    def is_first(self, service: Service, route: Route) -> bool:
        """Whether it is the served route of its host with the shortest path."""
        served = self._served_at(route.host)
        return self._is_served(service, route) and route.path == min(served)

    def conflict_of(self, service: Service, route: Route) -> str:
        """Why another service has the route or its name; "" if none has."""
        if self._is_served(service, route):
            return ""
        sees = self._sees if self.is_confined else None
        return conflict_of(self.state, service.spec, route, sees)

    def is_moving(self, service: Service, route: Route) -> bool:
        """Whether a release that has not succeeded shares the route. If it has stopped, the stack has that problem."""
        release = latest_release(self.state, stack_of(service.spec))
        is_unfinished = release is not None and (
            release.is_applying
            or bool(release.pending or (release.rewind and not release.has_rewound))
        )
        return is_unfinished and is_shared(self.state, route)

    def closed_below(self, service: Service) -> list[ClosedPath]:
        """The closed paths and names whose requests would otherwise go to the service."""
        names = sorted({route.host for route in plain_routes(service.spec.labels)})
        hosts = filter(None, map(self.state.route_hosts.get, names))
        return [
            one for host in hosts for one in self._closed_at(host) if one.service.id == service.id
        ]

    def closed_name(self, name: str) -> ClosedPath | None:
        """A name that has lost its routes, if it answers with 503 instead of the wildcard over it."""
        is_lost = not self.state.services_with_host(name) and is_closed(self.state, name)
        if not (is_lost and (served := self._served_at(wildcard_of(name)))):
            return None
        service, route = served[min(served)]
        return ClosedPath("", service, replace(route, host=name))

    def _closed_at(self, host: RouteHost) -> list[ClosedPath]:
        if host.id not in self._closed:
            self._closed[host.id] = list(self._find_closed(host))
        return self._closed[host.id]

    def _find_closed(self, host: RouteHost) -> Iterator[ClosedPath]:
        if host.protected_paths:
            yield from closed_paths(self.state, host, self._served_at(host.id))
        yield from filter(None, map(self.closed_name, sorted({*self.state.names_below(host.id)})))

    def fault_of(self, node: Node) -> str:
        """As ``routers.fault_of``."""
        return fault_of(self.state, node, self._sees)

    def _sees(self, service: Service) -> bool:
        return service.id in self._visible.services

    def _is_served(self, service: Service, route: Route) -> bool:
        found = self._served_at(route.host).get(route.path)
        return found is not None and found[0].id == service.id

    def _served_at(self, name: str) -> Mapping[str, tuple[Service, Route]]:
        if name not in self._served:
            self._served[name] = served_routes(self.state, name)
        return self._served[name]
