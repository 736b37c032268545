"""Each copy of a rule takes memory in HAProxy, and a route has two backends."""

from common.protocol.network_records import RouterRecord
from worker.router.config import config_text, extras_for
from worker.router.pool import Backend
from worker.router.rules.terms import Machine


def http_rules(version):
    """Of each backend of the pool: those of its defaults, and its own."""
    machine = Machine(
        uid=1,
        gid=1,
        threads=1,
        connections_max=9,
        has_ipv6=False,
        version=version,
        keeps_idle_clients=True,
    )
    backends = (Backend(name, [""]) for name in ("b0", "b1"))
    found, inherited, rules = {}, [], []
    for line in config_text(
        machine, "admin", backends, RouterRecord(), extras_for(())
    ).splitlines():
        if line.startswith(("  http-request ", "  http-response ")):
            rules.append(line)
        elif not line.startswith(" "):
            rules = []
            if line.startswith("defaults"):
                inherited = rules
            elif line.startswith("backend b"):
                found[line] = inherited, rules
    return found


def test_backends_inherit_the_rules_that_an_old_haproxy_needs_in_each():
    old = http_rules((2, 4))
    assert [(inherited, bool(own)) for inherited, own in old.values()] == [([], True)] * 4
    assert http_rules((2, 6)) == {name: (own, []) for name, (_, own) in old.items()}
