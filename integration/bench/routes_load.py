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
from typing import NamedTuple

from integration.bench import processes
from integration.bench.routes_peers import Proxy
from integration.support.links import inside

CONNECTIONS = 32
TURN_SECONDS = 0.1
SETTLE_SECONDS = 0.01
"""After a turn, for the requests that are under way."""
EXIT_SECONDS = 60
POST_SCRIPT = 'wrk.method = "POST"; wrk.body = string.rep("x", 100)'


class Sample(NamedTuple):
    """What one proxy has done, and its CPU time for that."""

    requests: int
    proxy_seconds: float
    daemon_seconds: float

    @property
    def rate(self) -> float:
        """Requests per CPU second."""
        return self.requests / (self.proxy_seconds + self.daemon_seconds)


def sample(proxies: Mapping[str, Proxy], seconds: int, method: str) -> dict[str, Sample]:
    """One sample of each proxy, with its handshakes. Only its turns count, so that several can be one process."""
    used, of_daemons = dict.fromkeys(proxies, 0.0), dict.fromkeys(proxies, 0.0)
    deadline = time.monotonic() + seconds + EXIT_SECONDS
    with contextlib.ExitStack() as stack:
        clients = {}
        for name, proxy in proxies.items():
            command = _wrk(proxy, seconds, method)
            client = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            clients[name] = stack.enter_context(client)
            stack.callback(client.kill)
            client.send_signal(signal.SIGSTOP)
        while running := [name for name, client in clients.items() if client.poll() is None]:
            assert time.monotonic() < deadline, "wrk does not end"
            for name in running:
                used[name] -= processes.cpu_seconds(proxies[name].pids)
                of_daemons[name] -= processes.cpu_seconds(proxies[name].daemons)
                clients[name].send_signal(signal.SIGCONT)
                time.sleep(TURN_SECONDS)
                clients[name].send_signal(signal.SIGSTOP)
                time.sleep(SETTLE_SECONDS)
                used[name] += processes.cpu_seconds(proxies[name].pids)
                of_daemons[name] += processes.cpu_seconds(proxies[name].daemons)
        reports = {name: client.communicate()[0] for name, client in clients.items()}
    requests = {name: _requests(report) for name, report in reports.items()}
    # wrk's time also runs while it is stopped: on a busy machine, it can end during the handshakes.
    if not all(requests.values()):
        assert seconds < EXIT_SECONDS, f"a proxy has answered no request: {requests}"
        return sample(proxies, 2 * seconds, method)
    return {name: Sample(requests[name], used[name], of_daemons[name]) for name in proxies}


def _wrk(proxy: Proxy, seconds: int, method: str) -> list[str]:
    command = [
        *inside(proxy.host.client), "wrk", "--threads", "1", "--connections", str(CONNECTIONS),
        "--duration", f"{seconds}s", "--timeout", f"{EXIT_SECONDS}s",
    ]  # fmt: skip
    for header in (f"Host: {proxy.site}", *proxy.headers):
        command += ("--header", header)
    if method == "POST":
        script = proxy.host.directory / "post.lua"
        script.write_text(POST_SCRIPT)
        command += ("--script", str(script))
    return [*command, f"https://{proxy.host.address}:{proxy.port}/"]


def _requests(report: str) -> int:
    count = re.search(r"(\d+) requests in", report)
    assert count is not None, report
    assert not re.search("Non-2xx|Socket errors", report), report
    return int(count[1])
