"""HAProxy's configuration. Pure.

It names no route: its rules look everything up in maps (``maps.py``), and its backends are a pool (``pool.py``). So it
changes only with the swarm's settings, with ``Extras``, or when the pool grows.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from common.protocol.network_records import HostRecord, RouterRecord
from worker.router import log_format, unanswered
from worker.router.pool import CONNECT_SECONDS, GRPC, Backend
from worker.router.rules import (
    auth_script,
    compression,
    grpc_errors,
    nearby,
    paths,
    queue_script,
    rate_limits,
    responses,
    streams,
)
from worker.router.rules.auth import COOKIES_RULES
from worker.router.rules.backends import (
    NEXT,
    RETRIES,
    backend_choice,
    next_backend,
    task_backend,
)
from worker.router.rules.clients import session_rules
from worker.router.rules.hosts import host_rules
from worker.router.rules.options import option_rules
from worker.router.rules.queue import PAUSE, QUEUE, pause_frontend, queue_backend, resume_frontend
from worker.router.rules.shortcut import first_rules
from worker.router.rules.terms import CHROOT, Machine, page

CONFIG_FILE: Final = "haproxy.cfg"
CERTIFICATE_LIST: Final = "certificates.list"
KEEPS_IDLE_CLIENTS: Final = "option idle-close-on-response"
_ENDS_WITH_CLIENT: Final = "option abortonclose"
"""Without it, a task or the queue would keep the quiet request of a client that has left."""
_HALF_CLOSED: Final = "http-error " + page(
    400,
    "Bad Request: the body is invalid, or the client closed its sending side before the response",
)
"""TCP does not tell such a client from one that has left."""
BUFFER_BYTES: Final = 22 * 1024
"""The headers of a message must fit into one. HAProxy copies a whole buffer for each GET, in case it has to repeat it:
each further 2 KiB add more than 1 % to the CPU time of a small response."""
AUTH_BYTES: Final = 20 * 1024
"""Room for the identity headers or cookies of an auth service, in a buffer that a body has filled."""
HEADER_FIELDS_MAX: Final = 1000
RULES_AT_ONCE: Final = 10_000
"""More than any request passes, so that ``runtime_api.AWAIT_THREADS`` waits for all of them."""
UPLOAD_WINDOW_BYTES: Final = 1024 * 1024
"""What an HTTP/2 client may send in one round trip. It waits in the kernel, as with HTTP/1.1."""
HEAD_SECONDS: Final = 30
"""For a TLS handshake, and then for a request's headers."""
IDLE_SECONDS, IDLE_SECONDS_BEHIND_PROXY = 75, 920
"""Between requests. A proxy must be the one that closes: Cloudflare reuses a connection for 900 seconds."""
SCRIPTS: Final = {
    one.SCRIPT_FILE: one.SCRIPT
    for one in (responses, unanswered, queue_script, auth_script, streams, paths, log_format)
}
"""By file name, in the order of loading. All threads share them: the queue needs that, and HAProxy 2.6 cannot mix
shared scripts with those of one thread in a request."""
_HTTP_RULES: Final = ("http-request ", "http-response ")
_CIPHERS: Final = tuple(
    f"ECDHE-{key}-{cipher}"
    for cipher in ("AES128-GCM-SHA256", "AES256-GCM-SHA384", "CHACHA20-POLY1305")
    for key in ("ECDSA", "RSA")
)
"""For TLS 1.2, only those with forward secrecy and authenticated encryption. TLS 1.3 has no others."""
_SUITES: Final = (
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
)
"""OpenSSL's for TLS 1.3, but in the order of ``_CIPHERS``: the fastest first."""


class Extras(NamedTuple):
    """What slows down every request, so that a worker has it only if a route needs it."""

    long_headers: bool
    sticky_cookies: bool
    forward_auth: bool
    nearby_tasks: bool


def extras_for(hosts: Collection[HostRecord], *, has_nearby: bool = False) -> Extras:
    """What the routes of these host names need."""
    routes = [served.route for host in hosts for served in host.routes]
    return Extras(
        long_headers=responses.need_more_bytes(hosts),
        sticky_cookies=any(route.is_sticky for route in routes),
        forward_auth=any(route.auth is not None for route in routes),
        nearby_tasks=has_nearby,
    )


def config_text(
    machine: Machine,
    admin_socket: str,
    backends: Iterable[Backend],
    settings: RouterRecord,
    extras: Extras,
) -> str:
    """The whole file. Its paths are relative to the router's directory."""
    sections: list[tuple[str, Iterable[str]]] = [
        ("global", _global(machine, admin_socket, extras)),
        ("defaults", _defaults(machine)),
        ("frontend public", _frontend(machine, settings, extras)),
        (f"backend {NEXT}", next_backend("")),
        (f"backend {NEXT}{GRPC}", next_backend(" proto h2")),
        (f"backend {QUEUE}", (_ENDS_WITH_CLIENT, *queue_backend(""))),
        (f"backend {QUEUE}{GRPC}", (_ENDS_WITH_CLIENT, *queue_backend(" proto h2"))),
        (f"frontend {PAUSE}", pause_frontend(machine)),
        ("frontend resume", resume_frontend(machine)),
        (f"backend {streams.TABLE}", streams.table_backend()),
        (f"backend {rate_limits.TABLE}", rate_limits.table_backend()),
        (f"backend {grpc_errors.TABLE}", grpc_errors.table_backend()),
    ]
    if extras.nearby_tasks:
        sections.append((f"backend {nearby.TABLE}", (nearby.TABLE_LINE,)))
    logged = partial(log_format.lines_for, logs_all=settings.has_access_log)
    sections = [(title, (*logged(title), *lines)) for title, lines in sections]
    pool = [*backends]
    for is_grpc in (False, True):
        own = partial(task_backend, machine, is_grpc=is_grpc, may_be_sticky=extras.sticky_cookies)
        titled = ((f"backend {one.twins[is_grpc]}", one) for one in pool)
        near = [*nearby.backend_lines(is_grpc=is_grpc)] if extras.nearby_tasks else []
        alike = ((title, (*logged(title), *near, *own(one))) for title, one in titled)
        sections += _with_shared_rules(machine, "grpc" if is_grpc else "http", alike)
    return "".join(
        f"{title}\n" + "".join(f"  {line}\n" for line in lines) for title, lines in sections
    )


def _with_shared_rules(
    machine: Machine, name: str, backends: Iterable[tuple[str, Sequence[str]]]
) -> Iterator[tuple[str, Sequence[str]]]:
    """Moves the HTTP rules, which are the same in all these backends, to their defaults: each copy takes memory."""
    if machine.version < (2, 6):
        yield from backends
        return
    for number, (title, lines) in enumerate(backends):
        if not number:
            rules = (line for line in lines if line.startswith(_HTTP_RULES))
            yield f"defaults {name}", (*_defaults(machine), _HALF_CLOSED, *rules)
        yield title, [line for line in lines if not line.startswith(_HTTP_RULES)]


def _global(machine: Machine, admin_socket: str, extras: Extras) -> Iterator[str]:
    more_bytes = responses.MORE_BYTES * extras.long_headers + AUTH_BYTES * extras.forward_auth
    yield from (f"chroot {CHROOT}", f"uid {machine.uid}", f"gid {machine.gid}")
    yield f"stats socket unix@{admin_socket} mode 600 level admin expose-fd listeners"
    yield from (f"nbthread {machine.threads}", f"maxconn {machine.connections_max}")
    yield "no strict-limits"
    yield "noreuseport"  # or another HAProxy on these ports would silently get half of the clients
    yield "hard-stop-after 12h"
    yield "tune.pattern.cache-size 0"  # it is for long lists, and slower than the short ones here
    reserve = responses.RESERVED_BYTES + more_bytes
    # HAProxy reserves at most half of a buffer.
    yield f"tune.bufsize {max(BUFFER_BYTES + more_bytes, 2 * reserve)}"
    yield from (f"tune.maxrewrite {reserve}", f"tune.http.maxhdr {HEADER_FIELDS_MAX}")
    if machine.version < (3, 1):  # later releases size the window by their free buffers
        side = "fe." if machine.version >= (2, 8) else ""
        yield f"tune.h2.{side}initial-window-size {UPLOAD_WINDOW_BYTES}"
    if machine.version >= (3, 2):
        yield f"tune.max-rules-at-once {RULES_AT_ONCE}"
    yield from (queue_script.GLOBAL_LINE, *log_format.GLOBAL_LINES)
    yield from (f"lua-load {name}" for name in SCRIPTS)
    yield "ssl-load-extra-files none"
    yield f"ssl-default-bind-ciphers {':'.join(_CIPHERS)}"
    yield f"ssl-default-bind-ciphersuites {':'.join(_SUITES)}"
    yield "ssl-default-bind-options ssl-min-ver TLSv1.2"


def _defaults(machine: Machine) -> Iterator[str]:
    yield from ("mode http", "balance roundrobin", "option clitcpka", "option srvtcpka")
    if machine.keeps_idle_clients:
        yield KEEPS_IDLE_CLIENTS
    yield from (f"timeout connect {CONNECT_SECONDS}s", f"timeout http-request {HEAD_SECONDS}s")
    if machine.version >= (2, 9):  # before, "timeout client" applies
        yield f"timeout client-hs {HEAD_SECONDS}s"
    if machine.version >= (2, 5):  # before, "unanswered" would count each such request as an error
        yield _ENDS_WITH_CLIENT
    yield f"timeout http-keep-alive {IDLE_SECONDS}s"
    yield from ("timeout client 1h", "timeout server 1h", "timeout tunnel 1h")
    yield from ("timeout client-fin 30s", f"retries {RETRIES}", "option redispatch 1")
    for status, text in (
        (502, "Bad Gateway"),
        (503, "Service Unavailable"),
        (504, "Gateway Timeout"),
    ):
        yield f"http-error {page(status, text)}"


def _frontend(machine: Machine, settings: RouterRecord, extras: Extras) -> Iterator[str]:
    has_trusted = bool(settings.trusted_proxies)
    for address in ("0.0.0.0", "[::]")[: 1 + machine.has_ipv6]:  # noqa: S104 - a public proxy
        family = " v6only" if ":" in address else ""
        yield f"bind {address}:80{family}"
        yield f"bind {address}:443{family} ssl crt-list {CERTIFICATE_LIST} alpn h2,http/1.1"
    yield f"bind unix@{CHROOT}/{NEXT}.sock name {NEXT} accept-proxy uid {machine.uid} mode 600"
    if has_trusted:  # for all clients: no rule can set this timeout
        yield f"timeout http-keep-alive {IDLE_SECONDS_BEHIND_PROXY}s"
    yield from session_rules(has_balancers=bool(settings.proxy_protocol_peers))
    yield from log_format.first_lines(logs_all=settings.has_access_log)
    if settings.compresses:
        yield from compression.compression_lines()
    rules = [*first_rules(machine.version, has_trusted=has_trusted)]
    rules += (*host_rules(has_trusted=has_trusted), *paths.path_rules())
    rules += option_rules(compresses=settings.compresses)
    yield from (f"http-request {rule}" for rule in rules)
    if extras.forward_auth:
        yield from COOKIES_RULES
    yield responses.EARLY_EXIT
    yield from backend_choice()
    yield from (f"http-after-response {rule}" for rule in responses.response_rules())
    yield from log_format.last_lines(logs_all=settings.has_access_log)
