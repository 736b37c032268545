"""Role changes of a member: added to the Raft group, promoted, demoted, removed from the swarm."""

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any

from cli.swarmd.node.address_change import CHECK_SECONDS, follow_addresses, with_current_addresses
from cli.swarmd.node.lifecycle import Lifecycle, Running
from cli.swarmd.node.member import LEAVE, Member
from cli.swarmd.node.member_address import new_member_id
from cli.swarmd.node.state_directory import Membership
from common.errors import SwarmdError, SystemFailureError
from manager.raft.replicated_log import ReplicatedLog
from worker.kernel.fs.reserve import Reserve

log = logging.getLogger("swarmd.node")


async def follow_role(lifecycle: Lifecycle, running: Running) -> None:
    """Joins the Raft group if the member has to; then waits for a role or address change and applies it."""
    member = running.member
    if member.membership.is_joining:
        added = await _join_raft(lifecycle, member)
        if isinstance(added, SwarmdError):
            await _on_join_failed(lifecycle, running, added)
            return None
        if added is not None:
            _on_joined(lifecycle, running, added)
    while True:
        if member.rejection:
            return await _become_removed(lifecycle, member, f"{member.rejection}; {LEAVE}")
        if member.is_removed_from_raft or member.is_promotion_cancelled():
            return await _become_worker(lifecycle, member)
        wait = lifecycle.promotion_backoff.wait_seconds() if member.is_to_be_promoted() else None
        if wait == 0:
            return await _become_manager(lifecycle, member)
        if member.history.origins:
            if await follow_addresses(lifecycle, member):
                return None
            wait = min(wait or CHECK_SECONDS, CHECK_SECONDS)
        await member.changed.wait(wait)


# ------------------------------------------------------------------------------------------ joining


async def _join_raft(lifecycle: Lifecycle, member: Member) -> Sequence[str] | SwarmdError | None:
    """All managers' addresses once this one is added, or the final error; None if its promotion was cancelled."""
    assert member.manager is not None, "only a manager joins the log"  # noqa: S101 - our own mistake
    from cli.swarmd.node.join import join_raft  # noqa: PLC0415 - used once

    adding = lifecycle.background.spawn(
        _result_or_error(join_raft(member, member.manager, lifecycle.deps))
    )
    adding.add_done_callback(lambda _: member.changed.ring())
    try:
        while not adding.done():
            if member.membership.is_promoted and _ends(member):
                return None
            await member.changed.wait()
        return adding.result()
    finally:
        adding.cancel()
        await asyncio.wait((adding,))


def _ends(member: Member) -> bool:
    return bool(member.rejection) or member.is_removed_from_raft or member.is_promotion_cancelled()


async def _result_or_error(
    work: Coroutine[Any, Any, Sequence[str]],
) -> Sequence[str] | SwarmdError:
    try:
        return await work
    except SwarmdError as error:
        return error


async def _on_join_failed(lifecycle: Lifecycle, running: Running, error: SwarmdError) -> None:
    member = running.member
    if running.is_client_waiting:
        running.joined.set_exception(error)
    elif member.membership.is_promoted:
        log.warning("cannot join the Raft group yet", extra={"reason": error})
        lifecycle.promotion_backoff.fail()
        await _become_worker(lifecycle, member)
    else:
        await _become_removed(lifecycle, member, str(error))


def _on_joined(lifecycle: Lifecycle, running: Running, managers: Sequence[str]) -> None:
    member = running.member
    if member.membership.is_promoted:
        log.info("promoted to manager", extra={"node": member.membership.node_id})
    member.membership = replace(
        member.membership,
        is_joining=False,
        is_promoted=False,
        managers=tuple(managers) or member.membership.managers,
    )
    lifecycle.promotion_backoff.succeed()
    try:
        lifecycle.paths.membership.write(member.membership)
    except SystemFailureError as error:
        # After a restart it asks to be added again, which changes nothing.
        log.warning("cannot record that this node has joined", extra={"reason": error})
    if not running.joined.done():
        running.joined.set_result(None)


# ------------------------------------------------------------------------------------- role changes


async def _become_removed(lifecycle: Lifecycle, member: Member, reason: str) -> None:
    """Stops the member: the swarm has removed this node. Containers keep running until ``swarm leave``."""
    async with lifecycle.change_lock:
        if not lifecycle.is_current(member):
            return  # the node is leaving, or has another member already
        log.error("this node was removed from the swarm", extra={"reason": reason})
        await lifecycle.stop()
        lifecycle.failure = reason
        async with Reserve(lifecycle.deps.data_root).room():
            lifecycle.paths.membership.write(replace(member.membership, removed=reason))
        await lifecycle.deps.worker.agent.abandon_volumes()


async def _become_worker(lifecycle: Lifecycle, member: Member) -> None:
    """Replaces a manager by a worker; if the node was removed from the swarm, the leader says so later."""
    async with lifecycle.change_lock:
        if not lifecycle.is_current(member):
            return  # the node is leaving, or has another member already
        before, managers = member.membership, member.other_managers()
        if not managers:
            managers = before.managers
        log.warning(
            "this manager was demoted and is now a worker",
            extra={"node": before.node_id, "managers": " ".join(managers)},
        )
        await lifecycle.pause()
        lifecycle.set_running(await start_as_worker(lifecycle, replace(before, managers=managers)))


async def start_as_worker(lifecycle: Lifecycle, before: Membership) -> Running:
    """Starts a worker, after removing the Raft log.

    Raises:
        SystemFailureError: the disk refuses.
    """
    membership = replace(before, member_id="", is_joining=False, is_promoted=False)
    async with Reserve(lifecycle.deps.data_root).room():  # a full disk is a reason for a demotion
        await asyncio.to_thread(lifecycle.paths.node_keys.release)
        lifecycle.paths.membership.write(membership)
        await asyncio.to_thread(lifecycle.paths.forget_log)
    return await lifecycle.start(membership, ReplicatedLog.start)


async def _become_manager(lifecycle: Lifecycle, member: Member) -> None:
    """Replaces a worker by a manager that joins the Raft group, with a new Raft member id."""
    async with lifecycle.change_lock:
        if not lifecycle.is_current(member):
            return  # the node is leaving, or has another member already
        before = member.membership
        log.info("promoting this node to manager", extra={"node": before.node_id})
        await lifecycle.pause()
        membership = replace(
            before,
            member_id=new_member_id(lifecycle.deps.rng),
            is_joining=True,
            is_promoted=True,
        )
        try:
            # An earlier removal of the log may have failed.
            await asyncio.to_thread(lifecycle.paths.forget_log)
            lifecycle.paths.membership.write(membership)
        except SystemFailureError as error:
            log.warning("cannot promote this node yet", extra={"reason": error})
            lifecycle.promotion_backoff.fail()
            lifecycle.set_running(await lifecycle.start(before, ReplicatedLog.start))
            return
        lifecycle.set_running(await start_promotion(lifecycle, membership))


async def start_member(lifecycle: Lifecycle, membership: Membership) -> Running:
    """Starts the member that is stored on disk.

    Raises:
        SystemFailureError: the disk refuses, the log is damaged, or the address is taken.
    """
    membership = await with_current_addresses(lifecycle, membership)
    if membership.is_promoted:
        return await start_promotion(lifecycle, membership)
    return await lifecycle.start(membership, ReplicatedLog.start)


async def start_promotion(lifecycle: Lifecycle, membership: Membership) -> Running:
    """Starts a manager that joins the Raft group, or a worker if that fails for now.

    Raises:
        SystemFailureError: the disk refuses.
    """
    try:
        return await lifecycle.start(membership, ReplicatedLog.start)
    except SwarmdError as error:
        log.warning("cannot promote this node yet", extra={"reason": error})
        lifecycle.promotion_backoff.fail()
        return await start_as_worker(lifecycle, membership)
