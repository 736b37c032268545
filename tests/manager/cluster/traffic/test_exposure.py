"""Who is warned of clear text, and who may join a swarm that encrypts."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from common.errors import ForbiddenError, InvalidInputError
from common.features import SUPPORTED
from common.model.node import NodeAddresses
from common.model.traffic import Traffic
from common.system.clock import SystemClock
from manager.cluster.node_ca.server import CertificateRequest, check_encryption, join_warnings
from manager.cluster.traffic import inbound
from manager.cluster.traffic.exposure import exposure
from manager.status.problems.clear_text import clear_text_problems
from tests.support.builders import ingress
from tests.support.connectivity import described, encrypting, probing

PUBLIC, PRIVATE = "64.0.0.1", "10.1.0.2"
CASES = {
    "a LAN": (PRIVATE, PRIVATE, PRIVATE, [PUBLIC, PRIVATE], ""),
    "one machine": ("127.0.0.1", "127.0.0.1", "127.0.0.1", [PUBLIC], ""),
    "a VPN": ("100.64.0.2", "100.64.0.2", "", [PUBLIC, "100.64.0.2"], ""),
    "a rented host": (PUBLIC, PUBLIC, PUBLIC, [PUBLIC], "has a public address"),
    "an older release": (PUBLIC, PUBLIC, "", [], "has a public address"),
    "a private data path": (PUBLIC, PUBLIC, PRIVATE, [PUBLIC, PRIVATE], ""),
    "a public data path": (PRIVATE, PRIVATE, PUBLIC, [PUBLIC, PRIVATE], "has a public address"),
    "1:1 NAT": (PUBLIC, PUBLIC, PUBLIC, [PRIVATE], "is behind NAT"),
    "a home router": (PUBLIC, PRIVATE, PRIVATE, [PRIVATE], "is behind NAT"),
    "no address": (PRIVATE, PRIVATE, "\x1b[2J", [PRIVATE], ""),
}


@pytest.mark.parametrize("case", CASES)
def test_exposure(case):
    observed, advertised, data_path, own, text = CASES[case]
    assert exposure(observed=observed, advertised=advertised, data_path=data_path, own=own) == text


@pytest.mark.parametrize(
    ("names", "encrypts", "notes"), [("ma", False, 1), ("m", False, 0), ("ma", True, 0)]
)
def test_clear_text_is_a_warning_and_a_note(names, encrypts, notes):
    nodes = (described(node, data_path_address=PUBLIC) for node in probing(names))
    state = encrypting(Traffic(encrypts=encrypts), ingress(), *nodes)
    assert [problem.is_note for problem in clear_text_problems(state, 0.0)] == [True] * notes
    assert bool(join_warnings(state, CertificateRequest(), PUBLIC)) != encrypts


@pytest.mark.parametrize(("features", "remedy"), [((), "upgrade"), (SUPPORTED, "wireguard-go")])
def test_a_host_that_cannot_encrypt_cannot_join(features, remedy):
    state, request = encrypting(Traffic(encrypts=True)), CertificateRequest(features=features)
    check_encryption(encrypting(Traffic()), request)
    check_encryption(state, CertificateRequest(can_encrypt=True))
    with pytest.raises(ForbiddenError, match=remedy):
        check_encryption(state, request)


@pytest.mark.parametrize("advertised", [PRIVATE, "127.0.0.1"])
async def test_only_a_swarm_that_encrypts_refuses_a_manager_behind_nat(advertised, monkeypatch):
    monkeypatch.setattr(inbound, "_answers", pytest.fail)
    addresses = NodeAddresses(advertised=advertised)
    node = described(probing("a")[0], source_addresses=(PRIVATE,), addresses=addresses)
    node = replace(
        node, status=replace(node.status, addr=PUBLIC), is_outgoing_only=advertised == PRIVATE
    )
    [warning] = await inbound.check_promotion(encrypting(Traffic(), node), "a", SystemClock())
    assert "accepts no connection" in warning
    with pytest.raises(InvalidInputError, match="cannot be a manager"):
        await inbound.check_promotion(encrypting(Traffic(encrypts=True), node), "a", SystemClock())


async def test_a_firewall_refuses_a_promotion_before_it_is_stored(monkeypatch):
    monkeypatch.setattr(inbound, "_answers", AsyncMock(return_value=False))
    node = described(probing("a")[0], addresses=NodeAddresses(advertised=PRIVATE))
    assert not await inbound.check_promotion(encrypting(Traffic(), node), "a", SystemClock())
    with pytest.raises(InvalidInputError, match="open its TCP port 2377"):
        await inbound.check_promotion(encrypting(Traffic(encrypts=True), node), "a", SystemClock())
