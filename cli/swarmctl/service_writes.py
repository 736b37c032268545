"""Writes a service: retries after a concurrent update, and finds out whether an interrupted write was committed."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from cli.swarmctl.client import (
    ApiError,
    CannotConnectError,
    Client,
    LostConnectionError,
    current_client,
    is_unknown_endpoint,
)
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import FAILOVER_SECONDS, RETRY_SECONDS, UNAVAILABLE, Failover
from cli.swarmctl.flags.flag_tables import Spec
from cli.swarmctl.output.job_text import job_kind, last_run
from cli.swarmctl.output.shown_warnings import show_warnings_once
from cli.swarmctl.secret_variables import check_specs, unexpanded_warnings
from cli.swarmctl.swarm_info import SwarmInfo
from cli.swarmctl.volume_copies import NOT_FOUND
from common.engine_client.client import is_not_attempted
from common.error_codes import ErrorCode
from common.system.stopwatch import Stopwatch

ATTEMPTS_MAX: Final = 8
Json = Mapping[str, Any]


class Written(NamedTuple):
    """The result of a write."""

    service_id: str
    revision: int
    """0 if the manager keeps no revisions."""
    starts_rollout: bool = False
    """It has created a revision, or retries a failed one with other update settings."""
    is_skipped: bool = False
    """Nothing had to be written."""
    run: int | None = None
    """The run of a job or a migration that the write has started or joined."""


class Waiting(NamedTuple):
    """The flags ``--detach``, ``--quiet`` and ``--wait-timeout``."""

    detach: bool
    quiet: bool
    seconds: float

    def wait(
        self,
        written: Written,
        name: str,
        *,
        replicas: int | None = None,
        any_revision: bool = False,
        ends_at_canaries: bool = False,
        is_rollback: bool = False,
    ) -> None:
        """Waits until what was written has converged or its run has ended, unless detached; see ``Submission``."""
        if self.detach:
            return
        client = current_client().with_timeout(FAILOVER_SECONDS)
        from cli.swarmctl import service_wait  # noqa: PLC0415 - not needed when detached

        service_id, quiet, seconds = written.service_id, self.quiet, self.seconds
        if written.run is not None:
            service_wait.wait_for_run(
                client, service_id, written.run, name=name, quiet=quiet, timeout_seconds=seconds
            )
            return
        # A manager without revisions resumes a paused update after any write.
        any_revision = any_revision and (written.revision > 0 or written.is_skipped)
        revision = None if any_revision else written.revision
        goal = service_wait.Submission(revision, replicas, ends_at_canaries, is_rollback)
        service_wait.wait_for_convergence(
            client, service_id, name=name, quiet=quiet, submission=goal, timeout_seconds=seconds
        )


def create_service(client: Client, spec: Spec) -> Written:
    """Creates a service. After an interrupted request it looks for the service by name, and sends it once more."""
    check_specs(SwarmInfo(client), [spec])
    show_warnings_once({"Warnings": unexpanded_warnings(spec)})
    try:
        answer = client.post("/services/create", spec)
    except (ApiError, LostConnectionError) as error:
        if not _is_interruption(error) or is_not_attempted(error):
            raise
        if not spec.get("Name"):
            raise _unknown_outcome(error, "swarmctl service ls") from None
        found = _created_anyway(spec, error)
        if found is not None:
            return Written(found["ID"], _revision(found), run=_deployed_run({}, found))
        answer = client.post("/services/create", spec)
    show_warnings_once(answer)
    return Written(answer["ID"], answer.get("SwarmdRevision", 0), run=answer.get("SwarmdRun"))


def update_service(
    name: str,
    prepare: Callable[[Spec], tuple[Client, Spec]],
    parameters: Mapping[str, str],
    *,
    skips_unchanged: bool,
) -> Written:
    """Sends the spec that ``prepare`` derives from the present one, by the client that it returns.

    ``skips_unchanged`` writes nothing if that is the present spec, which would otherwise be deployed again.
    A job without a schedule is always written: as in Docker, each update runs it.
    """
    sent: Spec = {}
    is_retry = False

    def send(service: Json) -> Json | None:
        nonlocal sent, is_retry
        client, sent = prepare(service["Spec"])
        is_retry = (service.get("SwarmdRollout") or {}).get("Outcome") == "failed" and any(
            sent.get(key) != service["Spec"].get(key) for key in ("UpdateConfig", "RollbackConfig")
        )
        if skips_unchanged and sent == service["Spec"] and job_kind(service) != "job":
            return None
        check_specs(SwarmInfo(client), [sent])
        show_warnings_once({"Warnings": unexpanded_warnings(sent)})
        return post_update(client, service, sent, parameters)

    def is_committed(before: Json, after: Json) -> bool:
        is_rolled_back = _revision(after) != _revision(before) and restored_revision(after)
        return not is_rolled_back and is_stored_as(sent, after["Spec"], before["Spec"])

    written = write(name, send, is_committed)
    return written._replace(starts_rollout=True) if is_retry else written


def post_update(client: Client, service: Json, spec: Json, parameters: Mapping[str, str]) -> Json:
    """Updates the service, unless its spec has changed since it was read."""
    version = str(service["Version"]["Index"])
    return (
        client.post(f"/services/{service['ID']}/update", spec, version=version, **parameters) or {}
    )


def write(
    name: str,
    send: Callable[[Json], Json | None],
    is_committed: Callable[[Json, Json], bool],
    *,
    repeats_on_change: bool = True,
) -> Written:
    """Reads a service and changes it.

    Args:
        name: The service's name or id.
        send: Sends the request for the service as it was read; returns the response, or None if nothing is to do.
        is_committed: After an interrupted request: whether the service has changed as that request would change it.
        repeats_on_change: Whether the request is still right after another client has changed the service.

    Raises:
        FailureError: other clients keep changing the service, or the outcome is unknown.
    """
    before: Json = current_client().get(f"/services/{name}")
    check = f"swarmctl service history {name}"
    interruption: Exception | None = None
    for _ in range(ATTEMPTS_MAX):
        try:
            return _written(before, send(before))
        except (ApiError, CannotConnectError) as error:
            if _is_interruption(error):
                interruption = error
            elif not isinstance(error, ApiError) or error.code is not ErrorCode.OUT_OF_SEQUENCE:
                raise
        after = _read_again(before["ID"], interruption, check)
        steps = _revision(after) - _revision(before)
        # The same spec runs a job again without a new revision; repeating the request would run it twice.
        runs = _run_number(after) - _run_number(before) if _is_deployed(after) else 0
        if steps or runs or after["Spec"] != before["Spec"]:
            if interruption is not None:
                if max(steps, runs) <= 1 and is_committed(before, after):
                    run = _deployed_run(before, after)
                    return Written(after["ID"], _revision(after), starts_rollout=steps > 0, run=run)
                raise _unknown_outcome(interruption, check)
            if not repeats_on_change:
                break
        before = after
    if interruption is not None:
        raise _unknown_outcome(interruption, check)
    raise failure(
        f"update out of sequence: service {name} was modified concurrently, so this command changed nothing; "
        f"see `{check}`"
    )


def is_stored_as(sent: object, stored: object, before: object) -> bool:
    """Whether a spec is stored as it was sent. The manager adds defaults and omits zeros and empty lists.

    ``before`` tells a default from a key that was to be removed.
    """
    if isinstance(sent, Mapping):
        found, old = (one if isinstance(one, Mapping) else {} for one in (stored, before))
        if any(key in found and key not in sent for key in old):
            return False
        return all(is_stored_as(value, found.get(key), old.get(key)) for key, value in sent.items())
    if isinstance(sent, list) and isinstance(stored, list):
        pairs = zip(sent, stored, strict=False)
        return len(sent) == len(stored) and all(is_stored_as(*pair, None) for pair in pairs)
    return sent == stored or (stored is None and sent in (0, []))


def restored_revision(service: Json) -> int:
    """The revision that the current one has returned to; 0 if it is no rollback."""
    return int((service.get("SwarmdRollout") or {}).get("Restores", 0))


def require_endpoint(error: ApiError, command: str) -> None:
    """Explains the 404 of a manager that lacks an endpoint of rollouts or jobs; does nothing for other errors."""
    if is_unknown_endpoint(error):
        raise failure(
            f"`swarmctl service {command}` is not supported by this manager, which runs an older release of "
            "swarmd: upgrade all managers"
        ) from None


def _written(before: Json, answer: Json | None) -> Written:
    if answer is None:
        return Written(before["ID"], _revision(before), is_skipped=True)
    show_warnings_once(answer)
    revision = answer.get("SwarmdRevision", 0)
    return Written(
        before["ID"],
        revision,
        starts_rollout=revision > _revision(before),
        run=answer.get("SwarmdRun"),
    )


def _revision(service: Json) -> int:
    return int((service.get("SwarmdRollout") or {}).get("Revision", 0))


def _run_number(service: Json) -> int:
    return int(last_run(service).get("Run", -1))


def _is_deployed(service: Json) -> bool:
    """Whether a create or an update has started the latest run, and not the schedule or a trigger."""
    return last_run(service).get("Cause") == "deploy"


def _deployed_run(before: Json, after: Json) -> int | None:
    """The run of a committed write whose response was lost. It may have ended since."""
    is_own = _run_number(after) > _run_number(before) or last_run(after).get("Outcome") == "pending"
    return _run_number(after) if is_own and _is_deployed(after) else None


def _is_interruption(error: ApiError | CannotConnectError) -> bool:
    """Whether the leader or the connection was lost: the write may or may not be committed."""
    return not isinstance(error, ApiError) or error.status == UNAVAILABLE


def _read_again(reference: str, interruption: Exception | None, check: str) -> Json:
    """The service as it is now; after an interruption, once the swarm has a leader again."""
    stopwatch, client = Stopwatch(), current_client().with_timeout(FAILOVER_SECONDS)
    if interruption is None:
        return dict(client.get(f"/services/{reference}"))
    stopwatch.sleep(RETRY_SECONDS)
    failover = Failover(stopwatch, has_reached_manager=True)
    try:
        found: Json = failover.call(lambda: client.get(f"/services/{reference}"))
    except (ApiError, CannotConnectError) as error:
        if not _is_interruption(error):
            raise
        raise _unknown_outcome(interruption, check) from None
    return found


def _created_anyway(spec: Spec, interruption: Exception) -> Json | None:
    """The service of an interrupted create, if it exists as it was sent."""
    try:
        found = _read_again(spec["Name"], interruption, "swarmctl service ls")
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
        return None
    template = {**spec["TaskTemplate"], "Networks": found["Spec"]["TaskTemplate"].get("Networks")}
    comparable = {**spec, "TaskTemplate": template}  # the manager stores networks by id
    is_own = _revision(found) <= 1 and is_stored_as(comparable, found["Spec"], None)
    return found if is_own else None


def _unknown_outcome(error: Exception, check: str) -> FailureError:
    return failure(
        f"the request was interrupted and may or may not have been applied ({error}); check `{check}`"
    )
