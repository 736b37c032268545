"""The self-test needs no installed library, and the rules use no form that nftables 1.0.2 refuses."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from worker.balancer.virtual_rules import spread
from worker.dataplane.return_path import return_rules
from worker.dataplane.self_test import required_rules
from worker.network.isolation import isolation_rules
from worker.network.overlay.ingress_packets import table_commands
from worker.network.overlay.ingress_rules import FRAMES, frame_chains

TOO_NEW = re.compile(
    r" \. (numgen|jhash|symhash|@(ll|nh|th),)"  # an integer in a concatenation
    r"|(\b(mod|seed|offset) \w+|@(ll|nh|th),\d+,\d+) \. "
    r"|^(destroy|reset) "
    r"|^add (chain|set|map) \S+ \S+ (in|out|to|from|log|limit|counter|mark|snat|dnat) ",  # a keyword as a name
    re.MULTILINE,
)
RULES = {
    **required_rules(),
    "sticky IPv6": "\n".join(filter(None, spread("fd00::5", 2, is_sticky=True).values())),
    "frames": table_commands(FRAMES, frame_chains("02:42:a9:fe:00:01")),
    "return path": return_rules("eth0"),
    "clones": isolation_rules([]),
}


@pytest.mark.parametrize("purpose", RULES)
def test_the_rules_avoid_the_known_limits_of_nftables_1_0_2(purpose):
    assert not TOO_NEW.search(RULES[purpose])


def test_the_form_of_release_0_4_0_is_recognized():
    assert TOO_NEW.search("dnat ip to ip daddr . numgen inc mod 2 map @slots4")


def test_it_is_imported_without_site_packages():
    command = [sys.executable, "-ES", "-c", "import worker.dataplane.self_test"]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
