"""The leader's stages, with nodes that follow late, lie, or fail."""

import random
from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.features import SUPPORTED
from common.model.node import NodeState, OverlayReport
from common.model.traffic import Traffic, TrafficStage
from manager.api.render.cluster import render_cluster_info
from manager.cluster.traffic import switch
from manager.cluster.traffic.loop import TrafficLoop
from manager.status.problems.clear_text import clear_text_problems
from manager.status.progress.encryption import encryption_status
from manager.status.progress.kind import Query
from tests.support.connectivity import described, encrypting, probing

PLAIN, TESTING, ACCEPTING, SENDING, ENCRYPTED = TrafficStage


class Swarm:
    def __init__(self, *, encrypts):
        self.traffic = Traffic(encrypts=encrypts, stage=ENCRYPTED if encrypts else PLAIN)
        self.nodes = {
            node.id: described(node, features=SUPPORTED, wireguard_key=b"k")
            for node in probing("mab")
        }
        self.now, self.stages, self.untested = 100.0, [], {}
        self.loop = TrafficLoop()
        self.report("mab")

    @property
    def state(self):
        return encrypting(self.traffic, *self.nodes.values())

    def request(self, encrypts):
        self.traffic = switch.requested(self.state, self.traffic, self.now, encrypts=encrypts)

    def report(self, names):
        for name in names:
            report = OverlayReport(stage=self.traffic.stage, untested=self.untested.get(name, ()))
            self.nodes[name] = described(self.nodes[name], overlay=report)

    def step(self):
        for change in self.loop.reconcile(self.state, "traffic", self.now, None).changes:
            self.traffic = change.object.traffic
            self.stages.append(self.traffic.stage)

    def run(self, names="mab", steps=30):
        for _ in range(steps):
            self.step()
            self.report(names)
            self.now += 10

    def outcome(self, direction):
        status = encryption_status(self.state, Query(direction, 0.0, {}), self.now)
        return f"{status.state}: {status.reason}"


def down(node):
    return replace(node, status=replace(node.status, state=NodeState.DOWN))


@pytest.mark.parametrize("seed", range(20))
def test_nodes_are_never_more_than_one_stage_apart(seed):
    rng, swarm = random.Random(seed), Swarm(encrypts=False)
    for _ in range(150):
        if rng.random() < 0.05:
            swarm.request(not swarm.traffic.encrypts)
        swarm.report(rng.choice("mab"))
        swarm.step()
        stages = {node.description.overlay.stage for node in swarm.nodes.values()}
        assert max(stages) - min(stages) <= 1
        assert swarm.outcome("on") != "succeeded: " or stages == {ENCRYPTED}
    swarm.run()
    assert swarm.outcome("on" if swarm.traffic.encrypts else "off") == "succeeded: "


@pytest.mark.parametrize(
    ("encrypts", "change", "text"),
    [
        (True, down, "node b is down"),
        (True, lambda node: described(node, wireguard_key=b""), "install wireguard-go"),
        (True, lambda node: described(node, features=SUPPORTED[:12]), "too old"),
        (False, lambda node: replace(node, is_outgoing_only=True), "behind NAT"),
    ],
)
def test_a_switch_that_would_cut_a_node_off_is_refused(encrypts, change, text):
    swarm = Swarm(encrypts=not encrypts)
    swarm.nodes["b"] = change(swarm.nodes["b"])
    with pytest.raises(ConflictError, match=text):
        swarm.request(encrypts)


@pytest.mark.parametrize(
    ("direction", "path", "stages", "port"),
    [
        ("on", "wireguard/b", [TESTING, TESTING, PLAIN], "51840"),
        ("off", "vxlan/b", [SENDING, SENDING, ENCRYPTED], "4789"),
    ],
)
def test_a_failed_test_takes_the_switch_back(direction, path, stages, port):
    swarm = Swarm(encrypts=direction == "off")
    swarm.untested["a"] = (path,)
    swarm.request(direction == "on")
    swarm.run()
    assert swarm.stages == stages
    assert all(text in swarm.outcome(direction) for text in ("failed", "a does not reach b", port))


def test_no_worker_can_take_encrypted_traffic_back_or_keep_the_port_open():
    swarm = Swarm(encrypts=False)
    swarm.request(encrypts=True)
    swarm.run(steps=3)
    swarm.untested["a"] = ("wireguard/m",)
    swarm.nodes["b"] = described(swarm.nodes["b"], overlay=OverlayReport())
    swarm.run("ma")
    assert swarm.stages == [TESTING, ACCEPTING, SENDING, ENCRYPTED]
    assert swarm.outcome("on").startswith("failed: the encryption is on, but node b has not")
    [problem] = clear_text_problems(swarm.state, swarm.now)
    assert (problem.name, problem.is_note) == ("b", False)


def test_the_encryption_can_be_turned_off_while_a_node_is_down():
    swarm = Swarm(encrypts=True)
    swarm.nodes["b"], swarm.untested["a"] = down(swarm.nodes["b"]), ("vxlan/b",)
    swarm.request(encrypts=False)
    swarm.run("ma", steps=4)
    assert swarm.outcome("off") == "succeeded: "


@pytest.mark.parametrize("stage", TrafficStage)
def test_the_swarm_is_shown_as_encrypted_only_after_the_switch(stage):
    shown = render_cluster_info(encrypting(Traffic(encrypts=True, stage=stage)).cluster())
    assert ("SwarmdEncryptTraffic" in shown) == (stage is ENCRYPTED)


def test_a_node_that_confirms_nothing_does_not_block_the_way_back():
    swarm = Swarm(encrypts=True)
    swarm.request(encrypts=False)
    swarm.run("ma")
    assert swarm.stages == [SENDING, ACCEPTING, TESTING, PLAIN]


def test_time_without_a_leader_does_not_count():
    swarm = Swarm(encrypts=False)
    swarm.request(encrypts=True)
    swarm.step()
    swarm.loop, swarm.now = TrafficLoop(), swarm.now + 600
    swarm.run()
    assert swarm.stages == [TESTING, ACCEPTING, SENDING, ENCRYPTED]


def test_the_error_names_the_node_that_is_cut_off():
    swarm = Swarm(encrypts=False)
    swarm.untested = dict.fromkeys("am", ("wireguard/b",)) | {"b": ("wireguard/a", "wireguard/m")}
    swarm.request(encrypts=True)
    swarm.run()
    assert swarm.traffic.error == (
        "cannot encrypt all traffic: node b does not reach a and m: "
        "open UDP ports 51840 and 51841 between the nodes"
    )
