"""Judges releases by what requests get. It knows the operator's files, and imports nothing from swarmd."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from enum import Enum

from tests.support.operator_oracle import Journal
from tests.support.release_files import Files

QUEUED_SECONDS_MAX = 30
"""A task stops and another one starts well within this time. A slow migration takes longer."""


class Rule(Enum):
    ANSWERED = "a route of both the old and the new files fails no request"
    QUEUED = "a request is queued only while a task is replaced"
    OWNER = "a route is served only by a service and a version that files have given it"
    RESTRICTED = "a route with an allow-list never opens"
    PUBLIC = "a route gets no allow-list of another route"
    ONE_WRITER = "a writer never overlaps its successor"
    DATA = "a successor starts on the node that has the data"
    EXIT_CODE = "exit code 0 means that the files are served"
    SUCCEEDS = "a good deploy or a rollback succeeds, whatever came before"
    WHOLE = "a dead client or an atomic deploy leaves the old or the new release"
    REPORTED = "status reports a release that stopped halfway, and none that succeeded"
    ENDS = "every release ends"


@dataclass(frozen=True, kw_only=True)
class Response:
    """What a router does with the requests for a route."""

    error: str = ""
    service: str = ""
    versions: frozenset[int] = frozenset()
    """The versions of the tasks that get them."""
    is_restricted: bool = False

    @property
    def is_queued(self) -> bool:
        return not (self.error or self.versions)

    def __str__(self) -> str:
        result = self.error or " ".join(f"v{number}" for number in sorted(self.versions))
        return f"{self.service} {result or 'queued'}{' (allow-list)' * self.is_restricted}".strip()


class ReleaseOracle(Journal):
    def __init__(self, now: Callable[[], float]) -> None:
        super().__init__(now)
        self.responses: dict[str, Response] = {}
        self.restricted: set[str] = set()
        """The routes for which the operator has asked for an allow-list."""
        self._enforced: set[str] = set()
        """Those of them for which a command has succeeded."""
        self._files: list[Files] = []
        """The files that were last served as a whole, and all that were submitted since."""
        self._excused: set[str] = set()
        self._queued_since: dict[str, float] = {}

    def submitted(self, files: Files) -> None:
        """A broken version may take down the routes of the tasks that have to stop before it starts."""
        for role, app in files.apps.items():
            earlier = [old.apps[role] for old in self._files]
            replaced = [old for old in earlier if app.is_stateful or old.name == app.name]
            if app.is_broken and app.order == "stop-first":
                self._excused.update(route for old in replaced for route in old.routes)
        self._files.append(files)

    def settled(self, files: Files) -> None:
        """These files are served as a whole, and no release is pending."""
        self._files, self._excused = [files], set()

    def enforce(self, routes: Collection[str]) -> None:
        """A command has set the allow-lists of these routes."""
        self._enforced.update(routes)
        for route in sorted(routes):
            self._check_access(route, self.responses[route])

    def observe(self, responses: Mapping[str, Response]) -> None:
        for route, response in responses.items():
            self._check_queue(route, response)
            if response != self.responses.get(route, response):
                self.note(f"      {route} -> {response}")
                self._check_access(route, response)
                self._check_response(route, response)
        self.responses = dict(responses)

    def differences(self, files: Files, services: Collection[str]) -> list[str]:
        """Lists how the responses and the stack's services differ from the files."""
        found = [f"{name} is left" for name in sorted({*services} - files.names)]
        found += [f"{name} is missing" for name in sorted(files.names - {*services})]
        for route, app in files.owners.items():
            response, versions = self.responses[route], {app.version} if app.replicas else set()
            if (response.service, response.versions) != (app.name, versions):
                found.append(f"{route} gets {response}")
        return found

    def _is_promised(self, route: str) -> bool:
        owners = [files.owners.get(route) for files in self._files]
        is_kept = bool(owners) and all(app and app.replicas for app in owners)
        return is_kept and route not in self._excused

    def _check_queue(self, route: str, response: Response) -> None:
        since = self._queued_since.pop(route, self._now())
        if self._now() - since > QUEUED_SECONDS_MAX:
            self.violated(Rule.QUEUED, f"{route} was queued for {self._now() - since:.0f}s")
        elif response.is_queued and self._is_promised(route):
            self._queued_since[route] = since

    def _check_access(self, route: str, response: Response) -> None:
        if route in self._enforced and not (response.is_restricted or response.error):
            self.violated(Rule.RESTRICTED, f"{route} gets {response}")
        # A path that a service gains below one of its routes inherits that route's settings.
        if response.is_restricted and self.restricted.isdisjoint((route, route.partition("/")[0])):
            self.violated(Rule.PUBLIC, f"{route} gets {response}")

    def _check_response(self, route: str, response: Response) -> None:
        if not self._is_promised(route):
            return
        if response.error:
            self.violated(Rule.ANSWERED, f"{route} gets {response}")
        elif not self._is_from_owner(route, response):
            self.violated(Rule.OWNER, f"{route} gets {response}")

    def _is_from_owner(self, route: str, response: Response) -> bool:
        owners = [files.owners[route] for files in self._files]
        versions = {app.version for app in owners if app.name == response.service}
        # If both owners of a route are updated in place, one has to serve it with its other version.
        apps = [app for files in self._files for app in files.apps.values()]
        is_updated = any(
            app.name == owners[0].name and app.version != owners[0].version for app in apps
        )
        is_exact = len(self._files) <= 2 and not is_updated
        return bool(versions) and (response.versions <= versions or not is_exact)
