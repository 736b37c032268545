"""Address changes of a member: restarts it when the host's address has changed, or on ``swarm set-address``."""

import logging
import socket
from dataclasses import replace
from typing import Final

from cli.swarmd.node.address_history import followed, lost_addresses
from cli.swarmd.node.addresses import advertised
from cli.swarmd.node.lifecycle import Lifecycle
from cli.swarmd.node.manager_client import RefusedError, ask
from cli.swarmd.node.member import Member
from cli.swarmd.node.member_address import readdressed
from cli.swarmd.node.state_directory import Membership
from common.errors import SwarmdError, SystemFailureError, UnavailableError
from common.network.addresses import DEFAULT_SWARM_PORT
from manager.api.interfaces import AddressRequest
from manager.raft.replicated_log import ReplicatedLog

CHECK_SECONDS: Final = 2.0
"""How often a member checks that the host still has its addresses."""
RETRY_SECONDS: Final = 60.0
"""The pause after a member could not start with a new address."""
VERIFY_SECONDS_MAX: Final = 5.0
"""Timeout of the request that verifies an address given with ``--manager``."""

log = logging.getLogger("swarmd.node")


async def with_current_addresses(lifecycle: Lifecycle, stored: Membership) -> Membership:
    """The membership to resume, if the host's addresses changed while swarmd was stopped.

    Raises:
        SystemFailureError: the disk failed.
    """
    current = followed(lifecycle.history_file.read(), stored, await lifecycle.deps.addresses())
    if current != stored:
        lifecycle.paths.membership.write(current)
        _log_change(stored, current)
    return current


async def follow_addresses(lifecycle: Lifecycle, member: Member) -> bool:
    """Checks the member's addresses once; True if another member has replaced it."""
    clock = lifecycle.deps.clock
    if not member.lost_addresses and all(map(_is_own_source, member.history.origins)):
        return False
    own = await lifecycle.deps.addresses()
    member.set_lost_addresses(lost_addresses(member.history, own))
    is_same = followed(member.history, member.membership, own) == member.membership
    if is_same or clock.monotonic() < lifecycle.follow_addresses_at:
        return False
    async with lifecycle.change_lock:
        if lifecycle.is_current(member):
            try:
                await _restart(lifecycle, member, followed(member.history, member.membership, own))
            except SystemFailureError as error:
                if lifecycle.is_current(member):
                    raise  # it could not start with the former addresses either
                log.warning("cannot follow the address change yet", extra={"reason": error})
                lifecycle.follow_addresses_at = clock.monotonic() + RETRY_SECONDS
    return True


def _is_own_source(address: str) -> bool:
    """A quick proof that this host has the address: listing a thousand interfaces is slow. Sends nothing."""
    try:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address, 1))
            return bool(probe.getsockname()[0] == address)
    except OSError:
        return False


async def set_addresses(lifecycle: Lifecycle, request: AddressRequest) -> None:
    """Implements ``SwarmNode.set_addresses``; the caller holds ``lifecycle.change_lock``."""
    if lifecycle.running is None:
        raise UnavailableError(lifecycle.error() or "This node is not part of a swarm")
    member = lifecycle.running.member
    if member.membership.is_joining:
        raise UnavailableError(
            "this node is still joining the managers", hint="try again later, or leave the swarm"
        )
    own = await lifecycle.deps.addresses()
    for manager in request.managers:
        await _verify_manager(member, manager)
    after = readdressed(member.membership, request, own)
    if request.managers and not after.member_id:
        after = replace(after, managers=request.managers)
    # An address that is given although the host has lost it now belongs to a NAT router.
    given = {
        advertised(text, own) for text in (request.advertise_addr, request.data_path_addr) if text
    }
    translated = given.intersection(lost_addresses(member.history, own)) - {after.listen_host}
    if translated:
        kept = {key: at for key, at in member.history.origins.items() if key not in translated}
        lifecycle.history_file.write(replace(member.history, origins=kept))
    if translated or after != member.membership:
        await _restart(lifecycle, member, after)
    if request.managers:
        lifecycle.running.member.try_managers(request.managers)


async def _verify_manager(member: Member, address: str) -> None:
    """Raises UnavailableError unless a manager of this swarm answers at the address."""
    try:
        await ask(address, "/ca/root", member.tls.client(), seconds_max=VERIFY_SECONDS_MAX)
    except RefusedError as error:
        raise UnavailableError(
            f"{address} is not the swarm port of a manager: {error}",
            hint=f"the default port is {DEFAULT_SWARM_PORT}",
        ) from None


async def _restart(lifecycle: Lifecycle, member: Member, after: Membership) -> None:
    """Replaces the member by one with other addresses; containers keep running.

    Raises:
        SystemFailureError: the disk failed, or the listen address is in use; the former addresses stay in use.
    """
    before = member.membership
    await lifecycle.pause()
    try:
        lifecycle.paths.membership.write(after)
        running = await lifecycle.start(after, ReplicatedLog.start)
    except SwarmdError:
        lifecycle.set_running(await lifecycle.start(before, ReplicatedLog.start))
        if lifecycle.paths.membership.read() != before:
            lifecycle.paths.membership.write(before)
        raise
    lifecycle.set_running(running)
    _log_change(before, after)


def _log_change(before: Membership, after: Membership) -> None:
    log.warning(
        "this node's addresses have changed",
        extra={
            "former": before.cluster_address,
            "address": after.cluster_address,
            "data_path": after.data_path_address,
        },
    )
