"""The name servers and the CA of the tests, for trying DNS providers by hand in a lab of ``swarmctl lab up``.

    python -m integration.support.lab_dns LAB serve        # until Ctrl-C; prints the commands that use it
    python -m integration.support.lab_dns LAB dump ZONE [SERVER]
    python -m integration.support.lab_dns LAB add|remove NAME TYPE VALUE
    python -m integration.support.lab_dns LAB hold|release # the secondary's zone transfers

Knot has example.com and example.net, and PowerDNS has example.org.
"""

import contextlib
import shutil
import sys
import time
from pathlib import Path

from cli.lab.cluster import interrupted_by_signals
from cli.lab.host import Power
from cli.lab.lab import Lab
from cli.lab.lab_files import Records
from integration.support.links import inside, run
from integration.support.name_servers import NameServers
from integration.support.pebble import Pebble

LIFETIME_SECONDS = 24 * 3600
SECONDS_MAX = 12 * 3600


def serve(lab: Lab, servers: NameServers, ca: Pebble, directory: Path) -> None:
    """Gives a host a new resolver after a power cut, and ends with the lab."""
    servers.start()
    (directory / "root.pem").write_text(ca.start(LIFETIME_SECONDS))
    for provider in ("ddns", "powerdns"):
        (directory / provider).write_text(servers.secret(provider))
    print(
        f"swarmctl swarm update {' '.join(ca.flags())}\n"
        f"swarmctl secret create dns {directory}/ddns    # or {directory}/powerdns\n"
        "swarmctl swarm update --dns-provider ddns --dns-secret dns\n"
        f"{' '.join(inside(lab.switch.namespace))} curl --noproxy '*' --cacert {directory}/root.pem https://NAME",
        flush=True,
    )
    end = time.monotonic() + SECONDS_MAX
    while lab.switch.is_there() and time.monotonic() < end:
        for host in lab.hosts.values():
            listening = run(*inside(host.name), "ss", "-Hlun", "sport = 53", check=False)
            if host.power() is Power.RUNNING and not listening.returncode and not listening.stdout:
                servers.serve(host)
        time.sleep(1)


def main(name: str, *words: str) -> None:
    """Runs a command."""
    records = Records()
    lab, directory = Lab(records.read(name), records), records.memory(name) / "lab-dns"
    with contextlib.ExitStack() as stack:
        servers = NameServers(lab.switch, directory, stack)
        match words:
            case ["serve"]:
                directory.mkdir(parents=True)
                stack.callback(shutil.rmtree, directory, ignore_errors=True)
                with interrupted_by_signals(), contextlib.suppress(KeyboardInterrupt):
                    serve(lab, servers, Pebble(lab.switch, directory, stack), directory)
            case ["dump", zone, *server]:
                for entry in sorted(servers.dump(zone, *server)):
                    print(entry.name, entry.ttl, entry.type, entry.value)
            case ["add", owner, kind, value]:
                servers.add(owner, kind, value)
            case ["remove", owner, kind, value]:
                servers.remove(owner, kind, value)
            case ["hold"]:
                servers.hold_secondary()
            case ["release"]:
                servers.release_secondary()
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main(*(sys.argv[1:] if sys.argv[2:] else sys.exit(__doc__)))
