"""``docker swarm join``: requests a certificate with the token, starts the member, and undoes a failed join."""

import asyncio
import json
import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

from cli.swarmd.node.lifecycle import Lifecycle, Running
from cli.swarmd.node.manager_client import ask, ask_after_election, ask_any
from cli.swarmd.node.member_address import new_membership
from cli.swarmd.node.state_directory import Membership
from common.aio.backoff import delays
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    SwarmdError,
    UnavailableError,
)
from common.features import SUPPORTED
from common.model.engine_json import render
from common.model.node import NodeDescription, Role
from common.pki.files import Credentials, NodeFiles, Tls
from common.system.clock import Clock
from manager.api.interfaces import JoinRequest
from manager.raft.membership import RaftStatus
from manager.raft.replicated_log import ReplicatedLog

JOIN_SECONDS_MAX = 20.0
"""How long the API request waits, as Docker's; after that the join continues in the background."""
JOIN_TIMEOUT = (
    "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. "
    'Use the "docker info" command to see the current swarm status of your node.'
)

ASK_SECONDS_MAX: Final = 5.0
"""Timeout of a request to one manager."""
CERTIFICATE_SECONDS_MAX: Final = 15.0
"""Timeout of ``/ca/certificate``, which waits for the disks of a majority."""
JOIN_RAFT_SECONDS_MAX: Final = 60.0
"""Timeout of ``/raft/join``: the leader sends its snapshot and log to the new member before it answers."""
RETRY_SECONDS: Final = 0.2
RETRY_SECONDS_MAX: Final = 5.0


log = logging.getLogger("swarmd.node")


async def join(lifecycle: Lifecycle, request: JoinRequest) -> Sequence[str]:
    """Implements ``SwarmNode.join``; the caller holds ``lifecycle.change_lock``."""
    lifecycle.refuse_in_a_swarm()
    placed = await new_membership(lifecycle.deps, request, "", "")
    await lifecycle.forget()
    description = replace(lifecycle.describe(), data_path_address=placed.data_path_address)
    issued = await request_identity(request, placed.address, description, lifecycle.deps.clock)
    membership = replace(
        placed,
        node_id=issued.node_id,
        cluster_id=issued.cluster_id,
        member_id=placed.member_id if issued.role is Role.MANAGER else "",
        managers=request.remote_addrs,
        is_joining=issued.role is Role.MANAGER,
    )
    try:
        lifecycle.write_certificate(issued.credentials)
        lifecycle.paths.membership.write(membership)
        running = await lifecycle.start(membership, ReplicatedLog.start)
        running.is_client_waiting = True
        lifecycle.set_running(running)
        await _until_joined(running)
    except BaseException as error:
        await _undo(lifecycle, membership, error)
        raise
    if not running.joined.done():
        raise UnavailableError(JOIN_TIMEOUT)
    log.info("joined a swarm", extra={"node": membership.node_id, "role": issued.role.value})
    return issued.warnings


async def _until_joined(running: Running) -> None:
    await asyncio.wait({running.joined}, timeout=JOIN_SECONDS_MAX)
    running.is_client_waiting = False
    if running.joined.done():
        await running.joined


async def _undo(lifecycle: Lifecycle, membership: Membership, error: BaseException) -> None:
    """Removes what a failed join has left on this node and, if a manager can be reached, in the node list."""
    await lifecycle.stop()
    lifecycle.paths.membership.remove()
    if isinstance(error, SwarmdError):
        await cancel_join(lifecycle.paths.certificates, membership)
    lifecycle.paths.forget()


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuedIdentity:
    """What a manager issues for a valid join token."""

    node_id: str
    cluster_id: str
    role: Role
    credentials: Credentials
    warnings: tuple[str, ...] = ()


class JoinContext(Protocol):
    """What the retries need."""

    @property
    def clock(self) -> Clock: ...  # noqa: D102
    @property
    def rng(self) -> random.Random: ...  # noqa: D102


async def request_identity(
    request: JoinRequest, address: str, description: NodeDescription, clock: Clock
) -> IssuedIdentity:
    """Gets a certificate for this node from the managers; writes nothing to disk.

    Raises:
        InvalidInputError: the token is malformed, or belongs to another swarm than these addresses.
        ForbiddenError: the managers reject the token.
        UnavailableError: no manager can be reached, or there is no leader.
    """
    from common.pki.authority import new_request  # noqa: PLC0415 - slow to load
    from common.pki.tls_contexts import client_context, unverified_context  # noqa: PLC0415
    from common.pki.tokens import JoinToken, parse_token  # noqa: PLC0415

    token: JoinToken = parse_token(request.join_token)

    async def get_root(manager: str) -> tuple[str, bytes]:
        root = await ask(manager, "/ca/root", unverified_context(), seconds_max=ASK_SECONDS_MAX)
        if not token.is_for(root):
            raise InvalidInputError(
                "remote CA does not match fingerprint: the join token does not belong to the "
                f"swarm at {manager}"
            )
        return manager, root

    reached, root = await ask_any(request.remote_addrs, get_root)
    managers = list(dict.fromkeys((reached, *request.remote_addrs)))
    context = client_context(root)
    key, asked = await asyncio.to_thread(new_request)
    body = {
        "Token": request.join_token.strip(),
        "Request": asked.decode(),
        "Address": address,
        "Availability": request.availability.value,
        "Description": render(description),
        "Features": SUPPORTED,
        "CanEncrypt": bool(description.wireguard_key),
        "DataPathAddress": description.data_path_address,
        "SourceAddresses": description.source_addresses,
    }

    async def get_certificate(manager: str) -> dict[str, Any]:
        answer = await ask(
            manager, "/ca/certificate", context, body, seconds_max=CERTIFICATE_SECONDS_MAX
        )
        found: dict[str, Any] = json.loads(answer)
        return found

    try:
        given = await ask_after_election(managers, get_certificate, clock)
        return IssuedIdentity(
            node_id=str(given["NodeID"]),
            cluster_id=str(given["ClusterID"]),
            role=Role(given["Role"]),
            credentials=Credentials(
                root=root, certificate=str(given["Certificate"]).encode(), key=key
            ),
            warnings=tuple(map(str, given.get("Warnings", ()))),
        )
    except (ValueError, KeyError, TypeError) as error:
        raise UnavailableError(
            "unexpected response from a manager: is it running a different version?"
        ) from error


class JoiningNode(Protocol):
    """The member that joins the Raft group."""

    @property
    def membership(self) -> Membership: ...  # noqa: D102
    @property
    def tls(self) -> Tls: ...  # noqa: D102


class RaftMember(Protocol):
    """The part of the node's manager that knows the Raft group."""

    def status(self) -> RaftStatus: ...  # noqa: D102


async def join_raft(joining: JoiningNode, member: RaftMember, deps: JoinContext) -> Sequence[str]:
    """Asks the leader to add this member to the Raft group until it is added; returns all managers' addresses.

    Raises:
        SwarmdError: the leader rejects this node for good.
    """
    me = joining.membership
    body = {"MemberID": me.member_id, "Address": me.cluster_address, "Features": SUPPORTED}

    async def ask_to_join(manager: str) -> Sequence[str]:
        context = joining.tls.client()
        answer = await ask(manager, "/raft/join", context, body, seconds_max=JOIN_RAFT_SECONDS_MAX)
        return [str(address) for address in json.loads(answer)["Managers"]]

    retry_delays = delays(RETRY_SECONDS, RETRY_SECONDS_MAX, deps.rng)
    while True:
        known = member.status()
        if known.is_member:
            return [peer.address for peer in known.members]
        try:
            return await ask_any(joining.membership.managers, ask_to_join)
        except (UnavailableError, ValueError, KeyError, TypeError) as error:
            log.info("not added to the Raft group yet", extra={"reason": error})
        except ForbiddenError as error:
            if not joining.membership.is_promoted:
                raise
            # The manager may lag behind the leader. If the role was really taken back, the agent's session says so.
            log.info("not added to the Raft group yet", extra={"reason": error})
        await deps.clock.sleep(next(retry_delays))


async def cancel_join(files: NodeFiles, membership: Membership) -> None:
    """Tells the managers to drop this node. If that fails, it stays in their node list as down."""
    try:
        context = files.client_context()

        async def forget(manager: str) -> None:
            body = {"MemberID": membership.member_id}
            await ask(manager, "/raft/leave", context, body, seconds_max=ASK_SECONDS_MAX)

        await ask_any(membership.managers, forget)
    except (SwarmdError, OSError) as error:
        log.warning(
            "the join failed, but the managers still list this node",
            extra={"node": membership.node_id, "reason": error},
        )
