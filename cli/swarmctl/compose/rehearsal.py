"""``stack deploy --rehearse``: deploys a planned stack on a clone, runs its checks, and then deploys it for real."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.compose.clone import OUTBOUND_HINT, Clone, how_to_reach, source_record
from cli.swarmctl.compose.cloned import cloned_stack
from cli.swarmctl.compose.cluster import Cluster, in_stack
from cli.swarmctl.compose.deploy import Deployment
from cli.swarmctl.compose.plan import Plan, plan
from cli.swarmctl.compose.project import Project
from cli.swarmctl.compose.rehearsal_plan import RehearsalPlanner, RehearsalTags
from cli.swarmctl.compose.release import Release
from cli.swarmctl.compose.route_checks import Prober, RouteChecks
from cli.swarmctl.compose.run import Options, Waiting, deploy
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.stack import Json, Stack
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import FAILOVER_SECONDS
from cli.swarmctl.output.display import echo
from common.errors import SwarmdError
from common.labels.table import MOUNTS
from common.services.clones import Naming
from common.system.stopwatch import Stopwatch
from common.text.wording import and_more

_INTERRUPTED_SECONDS: Final = 5.0
"""How long an interrupted command tries to end its rehearsal. The lease ends it otherwise."""
_NEEDS_OUTSIDE: Final = re.compile(
    r"network (is )?unreachable|no route to host|name resolution|not resolve|bad address|no such host"
    r"|not translate host|service not known|getaddrinfo|unknownhost|ENETUNREACH|ENOTFOUND|EAI_AGAIN",
    re.IGNORECASE,
)
_LOSS_ADVICE: Final = (
    "To keep the data, restore the previous mount, or follow the warning above and deploy without --rehearse.\n"
    f"If this is intended, add `{MOUNTS.name}: PATH:disposable` to the service's deploy.labels for this release."
)
_BLOCKED_HINT: Final = (
    "Even with --allow-outbound, a rehearsal cannot reach the published ports and routes of stack {}: "
    "its services must connect to each other by service name."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Asked:
    """What the command line says about the rehearsal."""

    deploys: bool = True
    keeps: bool = False
    allows_outbound: bool = False


def rehearse_and_deploy(
    client: Client, project: Project, options: Options, waiting: Waiting, asked: Asked
) -> None:
    """Deploys a project only if its release has succeeded on a copy of the stack.

    Raises:
        FailureError: the rehearsal or the deploy failed.
    """
    source_record(client, project.name, "--rehearse")
    tags = RehearsalTags(client)
    try:
        _run(client, RehearsalPlanner(client, project, options, tags), waiting, asked)
    finally:
        tags.remove()


def _run(client: Client, planner: RehearsalPlanner, waiting: Waiting, asked: Asked) -> None:
    stack, found = planner.checked_plan()
    name = stack.name
    if not planner.failover.call(lambda: client.get("/services", **in_stack(name))):
        result = "deploying it without a rehearsal" if asked.deploys else "nothing was deployed"
        echo(f"Stack {name} does not exist yet, so there is nothing to copy: {result}.", err=True)
    elif planner.has_changes(found) or not asked.deploys:
        _Rehearsal(client, planner, stack, waiting, asked).run(found)
    elif not waiting.is_quiet:
        echo("The release changes no service, so it needs no rehearsal.")
    if asked.deploys:
        deploy(client, planner, waiting, (stack, found))


class _Rehearsal:
    """One rehearsal, from the request of its clone to its end."""

    def __init__(
        self,
        client: Client,
        planner: RehearsalPlanner,
        planned: Stack,
        waiting: Waiting,
        asked: Asked,
    ) -> None:
        self._client, self._planner, self._source = client, planner, planned.name
        self._waiting, self._asked = waiting, asked
        self._screen = Screen(is_quiet=waiting.is_quiet)
        self._clone = Clone(client, planned.name)
        self._planned = planned
        self._current_has_failed = False
        self._may_have_reached_source = False

    def run(self, found: Plan) -> None:
        """Returns if it has succeeded."""
        # What a copy cannot have is refused before any data is copied.
        self._cloned(f"{self._source}-rehearsal")
        try:
            self._try_release(found)
        except KeyboardInterrupt:
            self._screen.close()
            self._end("the client was interrupted", _INTERRUPTED_SECONDS)
            echo("\n" + "\n".join(self._aftermath()), err=True)
            raise
        except (FailureError, ApiError, CannotConnectError, SwarmdError) as error:
            self._screen.close()
            if not self._clone.state and isinstance(error, ApiError):
                raise  # the request was refused, or its lease ends it
            raise self._failed(str(error)) from None
        self._end("")
        self._planner.rehearsal_id = self._clone.id
        for line in _success_lines(self._clone.state):
            self._screen.say(line)
        if not self._asked.deploys:
            self._screen.say(self._untouched)

    def _try_release(self, found: Plan) -> None:
        clone, screen, seconds = self._clone, self._screen, self._waiting.seconds
        lost = self._planner.lost_paths(found)
        routes = RouteChecks(*self._planner.specs_around(found), Stopwatch(), seconds)
        rehearsal = {
            "Message": self._planner.options.message,
            "Keep": self._asked.keeps,
            "Deploys": self._asked.deploys,
            "NeedsConfirmation": bool(routes.names),
        }
        clone.start({"AllowOutbound": self._asked.allows_outbound, "Rehearsal": rehearsal}, screen)
        self._check_paths(lost)  # after the start, so that the history has the failure
        self._may_have_reached_source = clone.reaches_source
        clone.wait_for_data(screen, seconds)
        if reason := clone.wait_for_services(screen, seconds):
            clone.follow(lambda _: True, screen, seconds)
            if clone.state["Rehearsal"]["Outcome"] == "failed":  # the managers have ended it
                raise failure(clone.state["Rehearsal"]["Reason"])
            self._current_has_failed = True
            screen.warn([f"the current release does not run on the copy: {reason}"])
        self._deploy_and_check(routes)
        clone.follow(
            lambda state: state["Rehearsal"]["Outcome"] != "pending", self._screen, FAILOVER_SECONDS
        )
        if clone.state["Rehearsal"]["Outcome"] != "succeeded":
            raise failure(clone.state["Rehearsal"]["Reason"] or "its release did not converge")

    def _check_paths(self, lost: dict[str, bool]) -> None:
        if paths := [path for path, is_copied in lost.items() if not is_copied]:
            raise failure(
                f"{and_more(paths)} would start empty, or with other data\n{_LOSS_ADVICE}"
            )
        self._screen.warn(
            [f"the rehearsal lacks the data that was copied for {path}" for path in lost]
        )

    def _deploy_and_check(self, routes: RouteChecks) -> None:
        clone = self._clone
        prober = Prober(self._client, self._planner.failover, Naming(self._source, clone.name))
        if can_check := clone.state["Rehearsal"].get("NeedsConfirmation"):
            routes.record(prober, self._screen)
        elif routes.names:
            self._screen.warn(["the routes are not checked: upgrade swarmd on all managers"])
        self._deploy_on_copy(self._cloned(clone.name))
        if can_check:
            routes.compare(prober, self._screen)
            clone.confirm()

    def _cloned(self, name: str) -> Stack:
        stack, allows = self._planner.rehearsed_stack(self._planned), self._asked.allows_outbound
        return cloned_stack(stack, Naming(self._source, name), allows_outbound=allows, strips=True)

    def _deploy_on_copy(self, stack: Stack) -> None:
        """It is never atomic: a rollback would remove the failed tasks that ``--keep`` is for."""
        client, failover, options = self._client, self._planner.failover, self._planner.options
        screen = self._screen = Screen(is_quiet=self._waiting.is_quiet)
        screen.say("Deploying the new release on the copy")
        cluster = Cluster(client, sends_credentials=options.sends_credentials, has_revisions=True)
        release = Release.start(client, failover, stack.name, "deploy", message=options.message)
        release.keep_alive()
        try:
            cluster.write_in_release(release.writer)
            found = failover.call(
                lambda: plan(
                    stack, cluster.present(stack), cluster.has_content, prunes=options.prunes
                )
            )
            naming = Naming(self._source, stack.name)
            Deployment(
                client,
                cluster,
                stack,
                found,
                screen,
                wait_seconds=self._waiting.seconds,
                release=release,
                checks={naming.of(name) for name in self._planner.checks},
            ).run(waits=True)
        finally:
            release.close()

    def _end(self, reason: str, seconds: float = FAILOVER_SECONDS) -> None:
        try:
            self._clone.end(reason, seconds)
        except (ApiError, CannotConnectError) as error:
            if not (isinstance(error, ApiError) and error.status == HTTPStatus.NOT_FOUND):
                self._screen.warn([f"the rehearsal ends when its lease expires: {error}"])
        self._planner.own_tags.are_kept = self._is_kept

    def _failed(self, message: str) -> FailureError:
        """The message has the logs of the failed services, so the copy can go."""
        self._end(message.partition("\n")[0])
        lines = [f"the rehearsal failed: {message}"]
        reason = (self._clone.state.get("Rehearsal") or {}).get("Reason", "")
        if reason.rpartition(": ")[2] not in message:  # as when the managers have ended it
            lines.append(f"The managers report: {reason}")
        is_suspect = self._current_has_failed or _NEEDS_OUTSIDE.search(message)
        if is_suspect and not self._asked.allows_outbound:
            lines.append(OUTBOUND_HINT)
        has_run = self._clone.state.get("ReleaseID")
        if has_run and self._asked.allows_outbound and not self._clone.reaches_source:
            lines.append(_BLOCKED_HINT.format(self._source))
        return failure("\n".join([*lines, *self._aftermath()]))

    def _aftermath(self) -> Iterator[str]:
        state = self._clone.state
        if self._is_kept:
            name = state["Name"]
            yield f"The copy is kept for 24 hours as stack {name}; `swarmctl stack rm {name}` removes it."
            yield how_to_reach(name)
        yield self._untouched

    @property
    def _is_kept(self) -> bool:
        return self._asked.keeps and self._clone.state.get("Phase") == "ready"

    @property
    def _untouched(self) -> str:
        if self._may_have_reached_source or self._clone.reaches_source:
            return f"Nothing was deployed, but the copy could reach the ports and routes of stack {self._source}."
        return f"Nothing was deployed: stack {self._source} and its data are untouched."


def _success_lines(state: Json) -> Iterator[str]:
    yield f"The rehearsal of stack {state['Source']} succeeded."
    for one in state["Rehearsal"]["Migrations"]:
        service = one["Service"].removeprefix(f"{state['Name']}_")
        yield f"  {'check' if one['Check'] else 'migration'} {service} took {one['Seconds']:.1f}s"
