"""``swarmctl node drill`` against a leader's API, in virtual time."""

import json
from dataclasses import replace

from manager.status.progress import protections
from tests.simulation.operated_swarm import operated_swarm

DATABASE = (
    *("service", "create", "--detach", "--name", "db", "--constraint", "node.role==worker"),
    *("--mount", "source=data,target=/data", "--standby", "10s"),
    *("--disconnect-stop-after", "20s", "--failover-max-loss", "5m", "ok:1"),
)


def test_the_command_prints_each_fate_and_fails_for_a_protected_service(tmp_path):
    with operated_swarm(0, tmp_path) as site:
        assert site.swarmctl(*DATABASE)[0] == 0
        site.wait(20)
        assert site.swarmctl("service", "create", "-d", "--name", "web", "ok:1")[0] == 0
        site.wait(5)
        code, text = site.swarmctl("node", "drill", "--format", "json")
        rows = {row["Service"]: row for row in map(json.loads, text.splitlines())}
        assert (code, rows["web"]["Outcome"], rows["db"]["Protected"]) == (0, "restarts", True)
        host, [target] = rows["db"]["Node"], rows["db"]["Nodes"]
        code, text = site.swarmctl("node", "drill")
        assert code == 0
        assert f"fails over to {target} after about " in text
        assert "no service is affected" in text

        mount = ("--mount", "source=data,target=/data")
        assert site.swarmctl("service", "create", "-d", "--name", "other", *mount, "ok:1")[0] == 0
        site.wait(5)
        code, text = site.swarmctl("node", "drill", host)
        assert code == 1, text
        assert "stays down: service other also writes to volume data" in text
        assert f"the protected service db might not survive the loss of {host}" in text
        assert site.swarmctl("node", "drill", target)[0] == 0
        assert "node w9 not found" in site.swarmctl("node", "drill", "w9")[1]


def test_stack_protect_fails_where_a_drill_would_and_for_a_misspelling(tmp_path, monkeypatch):
    create = ("service", "create", "-d", "--label", "com.docker.stack.namespace=blog", "--name")
    with operated_swarm(0, tmp_path) as site:
        data = ("--mount", "source=data,target=/data", "--constraint", "node.role==worker")
        assert site.swarmctl(*create, "db", *data, "ok:1")[0] == 0
        site.wait(5)
        code, text = site.swarmctl("stack", "protect", "blog")
        assert (code, "Downtime:  usually" in text) == (0, True), text
        assert "a loss at the worst moment" in site.swarmctl("node", "drill")[1]

        assert site.swarmctl(*create, "web", "--constraint", "node.hostname==w1", "ok:1")[0] == 0
        site.wait(5)
        code, text = site.swarmctl("stack", "protect", "blog")
        assert (code, "service web might not survive the loss of w1" in text) == (1, True), text
        # A manager of release 0.4.0 ignores the parameter.
        monkeypatch.setattr(protections, "KIND", replace(protections.KIND, can_drill=False))
        assert site.swarmctl("stack", "protect", "blog") == (code, text)

        for value in ("5", "9999h", "OFF"):
            code, text = site.swarmctl("stack", "protect", "--max-loss", value, "blog")
            assert (code != 0, "such as 5m" in text, "or off" in text) == (True, True, False), text
        assert site.swarmctl("stack", "protect", "--off", "blgo")[0] == 1
        for result in ("is no longer protected. That ends its failover", "is not protected."):
            code, text = site.swarmctl("stack", "protect", "--off", "blog")
            assert (code, result in text) == (0, True), text
