"""What a DNS provider makes the daemons import."""

import re

import pytest

from integration.support.host import Host
from integration.support.routes.dns_swarm import dns_swarm

pytestmark = pytest.mark.exhaustive


def libraries(host: Host) -> set[str]:
    return set(
        re.findall(r"^import '(lexicon|tldextract|dns)'", host.log.read_text(), re.MULTILINE)
    )


def test_only_a_leader_with_a_provider_loads_dnspython_and_no_daemon_loads_lexicon(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with dns_swarm(("m1", "m2"), ("w1",), logs_imports=True) as swarm:
        hosts = swarm.cluster.hosts
        swarm.servers.add("www.example.com", "A", hosts["w1"].address)
        swarm.use_acme()
        swarm.create("site", "www.example.com")
        swarm.served("www.example.com", "site")
        assert [libraries(host) for host in hosts.values()] == [set(), set(), set()]

        swarm.use_provider("ddns")
        swarm.create("any", "*.apps.example.com")
        swarm.served("a.apps.example.com", "any")
        assert [libraries(host) for host in hosts.values()] == [{"dns"}, set(), set()]
