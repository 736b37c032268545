"""A release of a stack as its client sees it: starts it, keeps its lease, reads its outcome, and gives it up."""

import os
import threading
from functools import partial
from http import HTTPStatus
from typing import Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from cli.swarmctl.compose.stack import Json
from cli.swarmctl.errors import FailureError, failure
from cli.swarmctl.failover import Failover

RENEW_SECONDS: Final = 5.0
"""The managers give up a release whose client is silent for 30 seconds before it has submitted all services."""
REMOVED: Final = "the stack was removed"
CANCEL_SECONDS: Final = 5.0
_INTERRUPTED: Final = "the client was interrupted before it had submitted all services"
_HEADER: Final = "X-Swarmd-Release"
_ID_BYTES: Final = 13
_UNSUPPORTED: Final = (
    "{} needs the feature rollouts, which is not enabled yet: upgrade swarmd on all managers"
)


def stack_record(client: Client, stack: str, failover: Failover) -> Json | None:
    """The releases of a stack; None if the swarm keeps none, as with a manager of release 0.1.0."""
    try:
        record: Json = failover.call(lambda: client.get(f"/swarmd/stacks/{stack}"))
    except ApiError as error:
        if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            return None
        raise
    return record


def unsupported(what: str) -> FailureError:
    """The error for something that needs releases."""
    return failure(_UNSUPPORTED.format(what))


class Release:
    """One deploy or rollback. Its requests are repeated during a leader election."""

    def __init__(self, client: Client, failover: Failover, state: Json) -> None:
        self._client, self._failover = client, failover
        self._path = f"/swarmd/releases/{state['ID']}"
        self._stop_renewing = threading.Event()
        self.state = state
        """As it was last read."""

    @classmethod
    def start(
        cls,
        client: Client,
        failover: Failover,
        stack: str,
        kind: str,
        body: Json | None = None,
        **query: str,
    ) -> "Release":
        """Starts a "deploy", "rollback" or "rewind", which supersedes a pending release of the stack."""
        path, own_id = f"/swarmd/stacks/{stack}/{kind}", os.urandom(_ID_BYTES).hex()
        return cls(
            client, failover, failover.call(lambda: client.post(path, body, id=own_id, **query))
        )

    @property
    def title(self) -> str:
        """For messages."""
        return f"release {self.state['Release']} of stack {self.state['Stack']}"

    @property
    def writer(self) -> Client:
        """A client whose writes are refused once the release is no longer active."""
        return self._client.with_headers(**{_HEADER: self.state["ID"]})

    def read(self) -> Json:
        """Reads the present state."""
        return self._request("GET", "")

    def submit(self) -> None:
        """Reports that all services are written: from here on the release does not need its client."""
        self._request("POST", "/submit")
        self.close()

    def apply(self, body: Json) -> None:
        """Submits all services for the leader to write: from here on the release does not need its client."""
        self.state = self._failover.call(lambda: self._client.post(f"{self._path}/apply", body))
        self.close()

    def cancel(self) -> None:
        """Fails the release unless it is submitted. It gives up soon: the user or a CI runner waits for the exit."""
        self.close()
        client = self._client.with_timeout(CANCEL_SECONDS)
        if not self.state["Submitted"]:
            self.state = self._failover.call(lambda: client.get(self._path), CANCEL_SECONDS)
        if self.state["Outcome"] == "pending" and not self.state["Submitted"]:
            request = partial(client.post, f"{self._path}/fail", reason=_INTERRUPTED)
            self.state = self._failover.call(request, CANCEL_SECONDS)

    def give_up(self, reason: str, *, has_failed: bool = False) -> None:
        """Records the failure, unless the release may still succeed without its client and need not be undone.

        A release whose status ``has_failed`` must not be announced as a success later. The leader does not store every
        such failure itself: the limit for a service without a usable node applies only while a client waits.
        """
        self.close()
        state = self.read()
        if state["Outcome"] != "pending":
            return
        if has_failed or state["Atomic"] or not state["Submitted"]:
            self._request("POST", "/fail", reason=reason[:500])

    def rollback(self) -> "Release | None":
        """The automatic rollback of this release, if one has started."""
        if not self.state["RollbackID"]:
            return None
        state = {**self.state, "ID": self.state["RollbackID"], "Outcome": "pending"}
        rollback = Release(self._client, self._failover, state | {"RollbackID": ""})
        rollback.read()
        return rollback

    def _request(self, method: str, action: str, **query: str) -> Json:
        send = self._client.get if method == "GET" else self._client.post
        try:
            self.state = self._failover.call(lambda: send(self._path + action, **query))
        except ApiError as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            self.state = {**self.state, "Current": False}
            if self.state["Outcome"] == "pending":
                self.state |= {"Outcome": "superseded", "Reason": REMOVED}
        return self.state

    def keep_alive(self) -> None:
        """Renews the lease until ``close``."""
        renew_lease(self._client, self._path, self._stop_renewing)

    def close(self) -> None:
        """Stops renewing the lease."""
        self._stop_renewing.set()


def renew_lease(client: Client, path: str, stop: threading.Event) -> None:
    """Renews the lease of a release or a rehearsal in a thread, since one write may wait for a slow registry."""

    def renew() -> None:
        while not stop.wait(RENEW_SECONDS):
            try:
                client.with_timeout(RENEW_SECONDS).post(f"{path}/renew")
            except (ApiError, CannotConnectError):
                continue  # if the lease expires or its object has ended, the command reads that

    threading.Thread(target=renew, daemon=True).start()
