"""Requests per CPU second of several proxies, under load from wrk.

The speed of a virtual machine changes from second to second, by more than the proxies differ. So each proxy has its own
wrk, and these are stopped and continued in short turns.
"""

import contextlib
import re
import signal
import subprocess
import time
from collections.abc import Mapping

from integration.bench import processes
from integration.bench.routes_peers import Proxy
from integration.support.host import Host
from integration.support.links import inside

CONNECTIONS = 32
TURN_SECONDS = 0.1
EXIT_SECONDS = 60
POST_SCRIPT = 'wrk.method = "POST"; wrk.body = string.rep("x", 100)'


def rates(
    host: Host, site: str, proxies: Mapping[str, Proxy], seconds: int, method: str
) -> dict[str, float]:
    """One sample of each proxy. Its CPU time includes the handshakes, and what it does between its turns."""
    wrk: tuple[str, ...] = (
        *inside(host.client), "wrk", "--threads", "1", "--connections", str(CONNECTIONS),
        "--duration", f"{seconds}s", "--timeout", f"{EXIT_SECONDS}s", "--header", f"Host: {site}",
    )  # fmt: skip
    if method == "POST":
        script = host.directory / "post.lua"
        script.write_text(POST_SCRIPT)
        wrk += ("--script", str(script))
    used = {name: -processes.cpu_seconds(proxy.pids) for name, proxy in proxies.items()}
    deadline = time.monotonic() + seconds + EXIT_SECONDS
    with contextlib.ExitStack() as stack:
        clients = {}
        for name, proxy in proxies.items():
            command = (*wrk, f"https://{host.address}:{proxy.port}/")
            client = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            clients[name] = stack.enter_context(client)
            stack.callback(client.kill)
            client.send_signal(signal.SIGSTOP)
        while running := [name for name, client in clients.items() if client.poll() is None]:
            assert time.monotonic() < deadline, "wrk does not end"
            for name in running:
                used[name] -= processes.cpu_seconds(proxies[name].daemons)
                clients[name].send_signal(signal.SIGCONT)
                time.sleep(TURN_SECONDS)
                clients[name].send_signal(signal.SIGSTOP)
                used[name] += processes.cpu_seconds(proxies[name].daemons)
        reports = {name: client.communicate()[0] for name, client in clients.items()}
    return {
        name: _requests(reports[name]) / (used[name] + processes.cpu_seconds(proxy.pids))
        for name, proxy in proxies.items()
    }


def _requests(report: str) -> int:
    count = re.search(r"(\d+) requests in", report)
    assert count is not None, report
    assert not re.search("Non-2xx|Socket errors", report), report
    return int(count[1])
