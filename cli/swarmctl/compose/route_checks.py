"""The route checks of a rehearsal: one GET for each route on the copy, before and after the release.

A copy has no routes, so the node of a task sends the request that a router would send.
"""

from collections.abc import Collection, Mapping, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

from cli.swarmctl.client import ApiError, CannotConnectError, Client, is_unknown_endpoint
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.list_flags import query
from cli.swarmctl.output.failure_report import with_log
from common.routes.labels import Route, known_routes, serving
from common.services.clones import Naming
from common.system.stopwatch import Stopwatch
from common.text.plain_text import escaped

START_SECONDS: Final = 30.0
"""How long requests are repeated, because a task without a healthcheck runs before its server is ready."""
RETRY_SECONDS: Final = 1.0
_REQUEST_SECONDS: Final = 30.0
"""This is longer than a node waits for the connection and the response."""


class Target(NamedTuple):
    """A service of the real stack, and the parameters of the probe for its copy."""

    service: str
    parameters: Mapping[str, str]


class Result(NamedTuple):
    """The result of one probe."""

    text: str
    status: int | None = None
    """It is 0 if the service did not respond, and None if the probe could not be sent."""
    task_id: str = ""
    may_change: bool = True

    @property
    def has_answered(self) -> bool:
        """Whether there was a response other than a server error."""
        return 0 < (self.status or 0) < HTTPStatus.INTERNAL_SERVER_ERROR


class Prober:
    """Sends probes to the tasks of a copy."""

    def __init__(self, client: Client, failover: Failover, naming: Naming) -> None:
        self.client = client.with_timeout(_REQUEST_SECONDS)
        self._failover, self._naming = failover, naming

    def probe(self, target: Target) -> Result:
        """Probes the newest running task of the service."""
        wanted = {"service": [self._naming.of(target.service)], "desired-state": ["running"]}
        try:
            tasks = self._failover.call(lambda: self.client.get("/tasks", **query((), **wanted)))
            if not (running := [task for task in tasks if task["Status"]["State"] == "running"]):
                return Result("no running task", 0)
            task = max(running, key=lambda task: task["CreatedAt"])
            path = f"/swarmd/containers/{task['Status']['ContainerStatus']['ContainerID']}/probe"
            answer = self.client.on_node(task["NodeID"]).post(path, **target.parameters)
        except (ApiError, CannotConnectError) as error:
            if isinstance(error, ApiError) and is_unknown_endpoint(error):
                return Result("the node of its task needs a newer swarmd", may_change=False)
            return Result(escaped(str(error)))
        text = escaped(answer["Error"] or f"status {answer['Status']}")
        return Result(text, answer["Status"], task["ID"])


class RouteChecks:
    """Compares the responses of two releases, given the specs of the real stack before and after the deploy."""

    def __init__(
        self,
        before: Sequence[Json],
        after: Sequence[Json],
        stopwatch: Stopwatch,
        seconds_max: float,
    ) -> None:
        old, new = _routes(before), _routes(after)
        routes = {
            route.name: route for route, _ in (*old.values(), *new.values()) if not route.redirect
        }
        self.names = sorted(routes)
        self._old, self._new = _targets(routes, old), _targets(routes, new)
        self._stopwatch, self._seconds_max = stopwatch, seconds_max
        self._before: dict[str, Result] = {}
        self._slowest_seconds = 0.0

    def record(self, prober: Prober, screen: Screen) -> None:
        """Probes the current release."""
        screen.say("Checking the routes of the current release on the copy")
        targets = {name: target for name, target in self._old.items() if name in self._new}
        self._before = self._probe_all(prober, targets, targets)

    def compare(self, prober: Prober, screen: Screen) -> None:
        """Probes the new release, and warns of each route that cannot be compared.

        Raises:
            FailureError: a route that answered before no longer does.
        """
        screen.say("Checking the routes of the new release on the copy")
        expected = {name for name, result in self._before.items() if result.has_answered}
        results, failed = self._probe_all(prober, self._new, expected), {}
        for name in self.names:
            before = self._before.get(name, Result("no service"))
            after = results.get(name, Result("no task serves it in the new release"))
            change = f"{after.text} (before the release: {before.text})"
            if after.has_answered:
                screen.say(f"  route {name}: {change}")
            elif after.status is not None and name in expected:
                failed[f"route {name} of service {self._new[name].service}: {change}"] = (
                    after.task_id
                )
            else:
                screen.warn([f"route {name} could not be checked: {change}"])
        if failed:
            task_ids = dict.fromkeys(filter(None, failed.values()))
            raise failure(with_log(prober.client, "\n".join(failed), task_ids))

    def _probe_all(
        self, prober: Prober, targets: Mapping[str, Target], retried: Collection[str]
    ) -> dict[str, Result]:
        # A server that was ready just in time must not fail because its next start takes a little longer.
        seconds = START_SECONDS + 2 * self._slowest_seconds
        seconds = min(seconds, self._seconds_max or seconds)
        results: dict[str, Result] = {}
        start, pending = self._stopwatch.read(), dict(targets)
        while True:
            for name, target in list(pending.items()):
                result = prober.probe(target)
                if result.status is not None or name not in results:
                    results[name] = result
                if result.has_answered:
                    self._slowest_seconds = self._stopwatch.read() - start
                if result.has_answered or not (result.may_change and name in retried):
                    del pending[name]
            if not pending or self._stopwatch.read() - start >= seconds:
                return results
            self._stopwatch.sleep(RETRY_SECONDS)


def _routes(specs: Sequence[Json]) -> dict[str, tuple[Route, Json]]:
    return {route.name: (route, spec) for spec in specs for route in known_routes(spec["Labels"])}


def _targets(
    wanted: Mapping[str, Route], release: Mapping[str, tuple[Route, Json]]
) -> dict[str, Target]:
    """Finds where a release sends the requests for each route. If it lacks one, a shorter path may get them."""
    found, routes = {}, [route for route, _ in release.values()]
    for name, url in sorted(wanted.items()):
        route = release[name][0] if name in release else serving(routes, url.host, url.path)
        if route is None or route.redirect:
            continue
        spec, prefix = release[route.name][1], route.path if route.strips_prefix else ""
        if spec["Mode"].get("Replicated") != {"Replicas": 0}:
            host, path = url.host.replace("*", "rehearsal"), url.path.removeprefix(prefix)
            parameters = {"port": str(route.port), "host": host, "path": path, "prefix": prefix}
            found[name] = Target(spec["Name"], parameters)
    return found
