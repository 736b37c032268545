"""Builders of swarms with broken overlay paths."""

from dataclasses import replace

from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.host import DataPathFault, HostReport
from common.model.node import NodeState, OverlayReport, Role
from common.model.task import NetworkAttachmentConfig
from manager.store.changes import Create, Update
from tests.support.builders import network, state_of
from tests.support.routes import router

NO_MODULE = HostReport(faults=(DataPathFault(cause="br_netfilter is missing"),))


def probing(names, broken="", *, down="", faulty="", encrypted=False):
    """Routers with one letter as their name, of which m is a manager. ``broken`` has pairs, such as "ab ac"."""
    pairs, nodes = [set(pair) for pair in broken.split()], []
    for number, name in enumerate(names, 1):
        lost = tuple(peer for peer in names if {name, peer} in pairs or name != peer == down)
        is_isolated = 0 < len(lost) == len(names) - 1
        report = OverlayReport(unreachable=lost, is_isolated=is_isolated)
        if encrypted:
            report = OverlayReport(encrypted_unreachable=lost, is_encrypted_isolated=is_isolated)
        node = router(
            name,
            state=NodeState.DOWN if name == down else NodeState.READY,
            overlay=report,
            host=NO_MODULE if name in faulty else HostReport(),
            data_path_address=f"192.0.2.{number}",
        )
        role = Role.MANAGER if name == "m" else Role.WORKER
        nodes.append(replace(node, number=number, spec=replace(node.spec, role=role)))
    return nodes


def described(node, **fields):
    return replace(node, description=replace(node.description, **fields))


async def with_overlay(store):
    """Creates a network, and returns the fields of a task that uses it."""
    await store.propose([Create(object=network())])
    return {"networks": (NetworkAttachmentConfig(target="net"),)}


async def break_data_path(store, node_id):
    await store.propose([Update(object=described(store.state.nodes[node_id], host=NO_MODULE))])


def encrypting(traffic, *objects):
    """A swarm with these settings for traffic."""
    return state_of([Cluster(id="c", features=SUPPORTED, traffic=traffic), *objects])
