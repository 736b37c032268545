"""The self-test on the real kernel, and failures that a retry must not hide."""

import pytest

from integration.support.network_lab import in_lab, sh
from worker.balancer import virtual_rules
from worker.dataplane import self_test
from worker.network.overlay import segment


def test_it_names_what_is_missing_and_leaves_no_trace(tmp_path, monkeypatch):
    async def body(lab):
        before = sh("ip -o link"), lab.netfilter.run("list ruleset")
        assert await self_test.self_test() == []
        assert (sh("ip -o link"), lab.netfilter.run("list ruleset")) == before

        monkeypatch.setattr(virtual_rules, "chosen_slot", lambda *_, **__: "numgen unknown")
        [refused] = await self_test.self_test()
        assert refused.startswith("the rules for virtual IPs need nftables 1.0.2")
        assert "syntax error" in refused

        monkeypatch.setattr(self_test, "BRIDGE_FILTER", tmp_path / "absent")
        [missing] = await self_test.self_test()
        assert missing.startswith("the kernel module br_netfilter is missing: ")

    in_lab(tmp_path, body)


def test_a_namespace_whose_settings_fail_is_set_up_again(tmp_path, monkeypatch):
    async def body(_lab):
        network = segment.Segment(tmp_path / "network")
        monkeypatch.setitem(segment.SETTINGS, "absent", "1")
        for _ in range(2):
            with pytest.raises(FileNotFoundError):
                network.has_ports()
        monkeypatch.undo()
        network.remove()

    in_lab(tmp_path, body)
