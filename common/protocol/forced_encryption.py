"""Keeps a worker that is rolled back to 0.4.0 or earlier from sending in clear. Pure.

Such a worker ignores ``NodeRecord.stage``. So the records of networks have the option ``encrypted`` while the swarm
encrypts all traffic, also on the worker's disk. Later releases remove it before they apply a record.
"""

from dataclasses import replace
from typing import Final

from common.model.cluster import Cluster
from common.model.network import ENCRYPTED_OPTION, Network
from common.model.traffic import TrafficStage
from common.protocol.network_records import NetworkRecord, Record

_FORCED: Final = "\0by the swarm"
"""No command line can contain this value."""


def with_forced_encryption(network: Network, cluster: Cluster | None) -> Network:
    """The network for its record."""
    encrypts = cluster is not None and cluster.traffic.stage >= TrafficStage.SENDING
    if not encrypts or not network.is_overlay or network.is_encrypted:
        return network
    return _with_options(network, {**network.spec.driver.options, ENCRYPTED_OPTION: _FORCED})


def without_forced_encryption(record: Record) -> Record:
    """The record for the data path."""
    if isinstance(record, NetworkRecord):
        options = dict(record.network.spec.driver.options)
        if options.pop(ENCRYPTED_OPTION, "") == _FORCED:
            return replace(record, network=_with_options(record.network, options))
    return record


def _with_options(network: Network, options: dict[str, str]) -> Network:
    driver = replace(network.spec.driver, options=options)
    return replace(network, spec=replace(network.spec, driver=driver))
