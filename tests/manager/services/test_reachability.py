"""The result of a deploy whose tasks run on nodes with broken paths."""

from dataclasses import replace

import pytest

from common.model.node import OverlayReport
from common.model.stack import STACK_LABEL
from common.model.task import NetworkAttachmentConfig
from common.operation import OperationState
from manager.status.problems.survey import Survey
from manager.status.progress import rollouts
from manager.status.progress.kind import Query
from tests.support.builders import NOW, ingress, network, service, task, template
from tests.support.connectivity import described, probing
from tests.support.routes import swarm_of

PLAIN = network()
DRIVER = replace(PLAIN.spec.driver, options={"encrypted": ""})
ENCRYPTED = replace(network(driver=DRIVER), created_at=NOW)
CUT_OFF, ONE_PATH = probing("mab", "bm ba"), probing("mab", "ab")


def deployed(name, hosts, labels):
    spec = template(networks=(NetworkAttachmentConfig(target="net"),))
    plain = service(len(hosts), name=name, spec=spec)
    yield replace(plain, spec=replace(plain.spec, labels=labels))
    yield from (task(slot, of=plain, node_id=host) for slot, host in enumerate(hosts, 1))


def status(nodes, web, db="", *, net=PLAIN, labels=None, after=0):
    objects = (*deployed("web", web, labels or {}), *deployed("db", db, {}))
    return rollouts.status(
        swarm_of(ingress(), net, *nodes, *objects), Query("web", NOW), NOW + after
    )


ROUTE = {"labels": {"swarmd.route": "shop.test:80"}}
CASES = {
    "the node is avoided": (CUT_OFF, "ma", "a", {}, ""),
    "a replica is avoided": (CUT_OFF, "mab", "a", {}, ""),
    "both are on that node": (CUT_OFF, "b", "b", {}, ""),
    "pinned": (CUT_OFF, "b", "a", {}, "node b cannot reach a and m"),
    "its partner is pinned": (CUT_OFF, "ma", "b", {}, "open UDP port 4789"),
    "a replica in use": (ONE_PATH, "ma", "b", {}, "services web and db cannot reach each other"),
    "a replica of its partner": (ONE_PATH, "b", "ma", {}, "node a cannot reach b"),
    "around the path": (ONE_PATH, "ma", "mb", {}, ""),
    "a fault": (probing("m", faulty="m"), "m", "m", {}, "br_netfilter is missing"),
    "WireGuard": (probing("ma", "ma", encrypted=True), "m", "a", {"net": ENCRYPTED}, "51840"),
    "another stack": (CUT_OFF, "a", "b", {"labels": {STACK_LABEL: "x"}}, "reaches no other"),
    "a route to a worker": (probing("ma", "ma"), "a", "", ROUTE, "requests cannot reach"),
    "a worker drops the probes": (ONE_PATH, "a", "", ROUTE, ""),
}


@pytest.mark.parametrize(("nodes", "web", "db", "options", "error"), CASES.values(), ids=CASES)
def test_a_deploy_fails_with_the_cause_or_warns(nodes, web, db, options, error):
    found = status(nodes, web, db, **options)
    assert found.state is (OperationState.FAILED if error else OperationState.SUCCEEDED)
    assert error in found.reason
    assert len(found.warnings) == 1


@pytest.mark.parametrize("nodes", [probing("mab", down="b"), probing("ma", "ma", encrypted=True)])
def test_other_trouble_neither_delays_nor_warns(nodes):
    found = status(nodes, "m", "a")
    assert (found.state, found.warnings) == (OperationState.SUCCEEDED, ())


@pytest.mark.parametrize(
    ("report", "seconds"),
    [
        (OverlayReport(), 10),
        (OverlayReport(encrypted_awaited=("m",)), 30),
        (OverlayReport(encrypted_awaited=(), silent=("m",)), 30),
    ],
)
def test_a_deploy_across_nodes_waits_for_undecided_probes_but_not_forever(report, seconds):
    manager, worker = probing("ma")
    nodes = manager, described(worker, overlay=report, wireguard_key=b"key")
    assert status(nodes, "m", "a", net=ENCRYPTED, after=seconds - 1).state is OperationState.RUNNING
    assert status(nodes, "m", "a", net=ENCRYPTED, after=seconds).state is OperationState.SUCCEEDED
    assert status(nodes, "a", "a", net=ENCRYPTED).state is OperationState.SUCCEEDED


def test_reports_about_a_node_that_has_just_returned_fail_no_deploy():
    nodes = [replace(node, updated_at=NOW) for node in CUT_OFF]
    found = status(nodes, "b", "a")
    assert (found.state, found.look_again_at) == (OperationState.RUNNING, NOW + 3)
    assert status(nodes, "b", "a", after=3).state is OperationState.FAILED


@pytest.mark.parametrize("nodes", [CUT_OFF, probing("mab", faulty="b")])
def test_status_names_the_services_that_run_only_on_an_unreachable_node(nodes):
    objects = (*deployed("web", "ab", {}), *deployed("db", "b", {}))
    survey = Survey(swarm_of(ingress(), PLAIN, *nodes, *objects), {}, NOW, has_quorum=True)
    list(survey.steps())
    reasons = [reason for problem in survey.problems() for reason in problem.reasons]
    assert "only this node runs service db: repair it, or run `swarmctl node drain b`" in reasons
