"""HAProxy's configuration. Pure.

It names no route: its rules look everything up in maps (``maps.py``), and its backends are a pool (``pool.py``). So it
changes only with the swarm's settings, or when the pool grows.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from common.routes.labels import RESERVED_PATH, subnets
from worker.router import log_format, maps, unanswered
from worker.router.pool import GRPC, UNUSED, Backend

CONFIG_FILE: Final = "haproxy.cfg"
CERTIFICATE_LIST: Final = "certificates.list"
TRUSTED_FILE: Final = "trusted.acl"
CHROOT: Final = "root"
HEALTH_PATH: Final = f"{RESERVED_PATH}/health"
CHALLENGE_PATH: Final = "/.well-known/acme-challenge/"
KEEPS_IDLE_CLIENTS: Final = "option idle-close-on-response"
TRUSTED_HOPS: Final = 3
"""How many trusted proxies in a row are skipped to find the client."""
QUEUE_SOCKET, RESUME_SOCKET = "hold.sock", "resume.sock"
"""In ``CHROOT``: queued requests go to swarmd through the first, and return through the second.

HAProxy outlives an upgrade, so its names for the request queue keep the word "hold".
"""
QUEUED_HEADER: Final = "x-swarmd-held"
EXPIRED_HEADER: Final = "x-swarmd-expired"
"""On a request that returns because the queue gave up on it."""
QUEUE_SECONDS: Final = 60
QUEUED_PER_NODE_MAX: Final = 4000
_QUEUE, _PAUSE = "hold", "pause"
_CANARY: Final = "swarmd-canary"
"""The header and the cookie with which a tester asks for the canaries."""
_COOKIE: Final = "swarmd-task"
_REAL_IP: Final = ("x-real-ip", "x_real_ip", "x-real_ip", "x_real-ip")
_HOST: Final = "req.fhdr(host,1)"
"""Without the number, HAProxy would search all headers for a later one."""
_RETRIES: Final = 3
_NEXT: Final = "next"
"""The backend and the socket by which a replaced worker hands requests to the current one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """What the configuration depends on of this host."""

    uid: int
    gid: int
    threads: int
    connections_max: int
    has_ipv6: bool
    keeps_idle_clients: bool
    """Whether its HAProxy knows ``KEEPS_IDLE_CLIENTS``; the first releases of 2.4 do not."""


def trusted_text(trusted: Iterable[str]) -> str:
    """The content of ``TRUSTED_FILE``; raises ``ValueError`` for anything but subnets."""
    return "".join(f"{subnet}\n" for subnet in subnets(" ".join(trusted)))


def config_text(
    machine: Machine,
    admin_socket: str,
    backends: Iterable[Backend],
    *,
    has_trusted: bool,
    has_access_log: bool = False,
) -> str:
    """The whole file. Its paths are relative to the router's directory."""
    logging = log_format.FRONTEND_LINES if has_access_log else ()
    sections: list[tuple[str, Iterable[str]]] = [
        ("global", _global(machine, admin_socket)),
        ("defaults", _defaults(machine)),
        ("frontend public", _frontend(machine, logging, has_trusted=has_trusted)),
        (f"backend {_NEXT}", _next("")),
        (f"backend {_NEXT}{GRPC}", _next(" proto h2")),
        (f"backend {_QUEUE}", _queue()),
        (f"backend {_QUEUE}{GRPC}", _queue()),
        (f"frontend {_PAUSE}", _pause(machine)),
        ("frontend resume", _resume()),
    ]
    for backend in backends:
        sections.append((f"backend {backend.name}", _backend(backend, is_grpc=False)))
        sections.append((f"backend {backend.name}{GRPC}", _backend(backend, is_grpc=True)))
    return "".join(
        f"{title}\n" + "".join(f"  {line}\n" for line in lines) for title, lines in sections
    )


def _global(machine: Machine, admin_socket: str) -> Iterator[str]:
    yield from (f"chroot {CHROOT}", f"uid {machine.uid}", f"gid {machine.gid}")
    yield f"stats socket unix@{admin_socket} mode 600 level admin expose-fd listeners"
    yield from (f"nbthread {machine.threads}", f"maxconn {machine.connections_max}")
    yield "no strict-limits"
    yield "noreuseport"  # or another HAProxy on these ports would silently get half of the clients
    yield "hard-stop-after 12h"
    yield f"lua-load {unanswered.SCRIPT_FILE}"
    yield "ssl-load-extra-files none"
    yield "ssl-default-bind-options ssl-min-ver TLSv1.2"


def _defaults(machine: Machine) -> Iterator[str]:
    yield from ("mode http", "balance roundrobin", "option clitcpka", "option srvtcpka")
    if machine.keeps_idle_clients:
        yield KEEPS_IDLE_CLIENTS
    yield from ("timeout connect 2s", "timeout http-request 30s")
    yield "timeout http-keep-alive 75s"  # longer than that of load balancers in front
    yield from ("timeout client 1h", "timeout server 1h", "timeout tunnel 1h")
    yield from ("timeout client-fin 30s", f"retries {_RETRIES}", "option redispatch 1")
    for status, text in (
        (502, "Bad Gateway"),
        (503, "Service Unavailable"),
        (504, "Gateway Timeout"),
    ):
        yield f"http-error {_page(status, text)}"


def _page(status: int, text: str) -> str:
    return f'status {status} content-type text/plain string "{status} {text}\\n" hdr cache-control no-store'


def _frontend(machine: Machine, logging: Iterable[str], *, has_trusted: bool) -> Iterator[str]:
    for address in ("0.0.0.0", "[::]")[: 1 + machine.has_ipv6]:  # noqa: S104 - a public proxy
        family = " v6only" if ":" in address else ""
        yield f"bind {address}:80{family}"
        yield f"bind {address}:443{family} ssl crt-list {CERTIFICATE_LIST} alpn h2,http/1.1"
    yield f"bind unix@{CHROOT}/{_NEXT}.sock accept-proxy uid {machine.uid} mode 600"
    # As text, so that the address is formatted once for a connection, not for each request.
    yield "tcp-request session set-var(sess.client) src,concat()"
    yield "tcp-request session set-var(sess.proto) str(http)"
    yield "tcp-request session set-var(sess.proto) str(https) if { dst_port 443 }"
    yield from logging
    # A replaced worker has outdated maps and tasks.
    rules = [f"set-var(txn.to) str({_NEXT}) if {{ stopping }}", "allow if { stopping }"]
    rules += (unanswered.FRONTEND_RULE, *_forwarded(has_trusted=has_trusted))
    rules += (*_host_rules(has_trusted=has_trusted), *_path_rules(), *_option_rules())
    yield from (f"http-request {rule}" for rule in rules)
    yield from _backend_choice()


def _backend_choice() -> Iterator[str]:
    yield "acl grpc req.hdr(content-type) -m beg application/grpc"
    yield "acl grpc_web req.hdr(content-type) -m beg application/grpc-web"
    yield f"use_backend %[var(txn.to)]{GRPC} if grpc !grpc_web"
    yield "use_backend %[var(txn.to)]"
    is_sticky = "{ var(txn.sticky) -m found }"
    # The cookie's option "nocache" would do this, but examines the responses of all routes.
    yield f"http-after-response add-header cache-control private if {is_sticky} {{ res.cook({_COOKIE}) -m found }}"
    # Services that share a host name must not overwrite each other's cookie.
    yield (
        f'http-after-response replace-header set-cookie "^({_COOKIE}=[0-9a-f]*; path=)/(.*)" '
        f'"\\1%[var(txn.sticky)]\\2" if {is_sticky}'
    )


def _client(*, has_trusted: bool) -> tuple[str, str]:
    """The samples of the client's address and scheme."""
    return ("var(txn.client)", "var(txn.proto)") if has_trusted else ("src", "var(sess.proto)")


def _forwarded(*, has_trusted: bool) -> Iterator[str]:
    """Tasks get exactly one client address and scheme, which only a trusted proxy can state."""
    if has_trusted:
        trusted = f"{{ var(txn.client) -m ip -f {TRUSTED_FILE} }}"
        yield from ("set-var(txn.client) src", "set-var(txn.proto) var(sess.proto)")
        yield (
            f"set-var(txn.proto) req.hdr(x-forwarded-proto),lower if {trusted} "
            "{ req.hdr(x-forwarded-proto),lower -m str http https }"
        )
        # What precedes an entry that is no address may come from the client.
        for hop in range(1, TRUSTED_HOPS + 1):
            address = f"req.hdr_ip(x-forwarded-for,-{hop})"
            yield f"set-var(txn.client) {address} if {trusted}"
            trusted += f" {{ {address} -m found }}"
    # CGI and WSGI servers read an underscore as a hyphen.
    yield from (f"del-header {name} -m beg" for name in ("x-forwarded", "x_forwarded"))
    yield from (f"del-header {name}" for name in ("forwarded", *_REAL_IP))
    address, scheme = _client(has_trusted=has_trusted)
    yield f"add-header x-forwarded-for %[{address if has_trusted else 'var(sess.client)'}]"
    yield f"add-header x-forwarded-proto %[{scheme}]"
    yield f"add-header x-forwarded-host %[{_HOST}]"


def _host_rules(*, has_trusted: bool) -> Iterator[str]:
    address, scheme = _client(has_trusted=has_trusted)
    host, is_https = f"{_HOST},field(1,:),rtrim(.),lower", f"{{ {scheme} -m str https }}"
    yield f"set-var(txn.to) {_HOST},map_str({maps.HOSTS})"
    # Most requests end here.
    yield f"allow if {{ var(txn.to) -m beg b }} {is_https} !{{ path_beg /.well-known/ }}"
    yield f"set-var(txn.to) {host},map_str({maps.HOSTS}) unless {{ var(txn.to) -m found }}"
    is_health, is_drained = (
        f"{{ path {HEALTH_PATH} }}",
        f"{{ str(drained),map_str({maps.NODE}) -m found }}",
    )
    yield f"return {_page(503, 'Draining')} if {is_health} {is_drained}"
    yield f"return {_page(200, 'OK')} if {is_health}"
    yield f"return {_page(404, 'Not Found')} unless {{ var(txn.to) -m found }}"
    # Tasks build links from this header.
    yield f"return {_page(400, 'Bad Request')} if {{ {_HOST} -m reg ':.*[^0-9]' }}"
    yield from (f"set-var(txn.host) {host}", f"set-var(txn.client) {address}")
    thumbprint = f"var(txn.host),map_str({maps.CHALLENGES})"
    yield (
        f'return status 200 content-type text/plain lf-string "%[path,field(-1,/)].%[{thumbprint}]" '
        f"hdr cache-control no-store if {{ path_reg '^{CHALLENGE_PATH}[A-Za-z0-9_-]+$' }} {{ {thumbprint} -m found }}"
    )
    yield f"redirect code 308 location https://%[var(txn.host)]%[pathq] unless {is_https}"
    yield "allow if { var(txn.to) -m beg b }"


def _path_rules() -> Iterator[str]:
    """A path is matched as any server might read it, so that no spelling gets around a route's protection."""
    has_paths = f"{{ var(txn.to) -m str {maps.BY_PATH} }}"
    plain = r"""'path,url_dec,lower,regsub(";[^/]*",,g),concat(/),regsub("[/\x5c\x00]+",/,g)'"""
    # Servers disagree on where such a parameter ends.
    is_ambiguous = r"{ path -m reg -i '(;|%3b)[^/]*(\x5c|%2f|%5c)' }"
    yield f"return {_page(400, 'Bad Request')} if {has_paths} {is_ambiguous}"
    yield f"set-var(txn.path) {plain} if {has_paths}"
    yield f"return {_page(400, 'Bad Request')} if {has_paths} !{{ var(txn.path) -m beg / }}"
    yield f"return {_page(400, 'Bad Request')} if {{ var(txn.path) -m sub /../ /./ }}"
    yield f"set-var(txn.to) var(txn.host),concat(,txn.path),map_beg({maps.PATHS}) if {has_paths}"
    yield f"return {_page(404, 'Not Found')} if {has_paths}"
    yield "allow if { var(txn.to) -m beg b }"


def _option_rules() -> Iterator[str]:
    for place, name in enumerate(maps.Options._fields, 2):
        yield f"set-var(txn.{name}) var(txn.to),field({place},|) unless {{ var(txn.to),field({place},|) -m str -- - }}"

    def has(name: str) -> str:
        return f"{{ var(txn.{name}) -m found }}"

    yield f"set-var(txn.hex) var(txn.client),hex if {has('allow')}"
    yield f"set-var(txn.digits) var(txn.hex),length if {has('allow')}"
    subnet = f"var(txn.allow),concat(/,txn.digits),concat(/,txn.hex),map_beg({maps.SUBNETS})"
    yield f"return {_page(403, 'Forbidden')} if {has('allow')} !{{ {subnet} -m found }}"
    yield f"redirect code 308 location https://%[var(txn.redirect)]%[pathq] if {has('redirect')}"
    yield (
        'return status 503 content-type "text/plain; charset=utf-8" lf-string "%[var(txn.maintenance),b64dec]\\n" '
        f"hdr cache-control no-store hdr retry-after 60 if {has('maintenance')}"
    )
    yield f"return {_page(200, 'OK')} if {has('uptime')} {{ path,strcmp(txn.uptime) eq 0 }}"
    yield f"set-var(txn.password) http_auth_pass if {has('salt')}"
    user = f"http_auth_user,concat(:,txn.password),concat(:,txn.salt),sha2(256),hex,map_str({maps.USERS})"
    challenge = """'Basic realm="%[var(txn.host)]", charset="UTF-8"'"""
    yield (
        f"return {_page(401, 'Unauthorized')} hdr www-authenticate {challenge} "
        f"if {has('salt')} !{{ {user} -m found }}"
    )
    rest = r"""'var(txn.prefix),concat(|,txn.raw),regsub("^([^|]*)\|\1(/|$)",/,i)'"""
    yield f"set-var(txn.raw) path if {has('prefix')}"
    yield f"set-var(txn.rest) {rest} if {has('prefix')}"
    yield f"return {_page(404, 'Not Found')} if {has('prefix')} {{ var(txn.rest) -m sub | }}"
    yield f"add-header x-forwarded-prefix %[var(txn.prefix)] if {has('prefix')}"
    yield f"set-path %[var(txn.rest)] if {has('prefix')}"
    yield "set-var(txn.to) var(txn.backend)"
    yield f"set-var(txn.lot) rand(100) if {has('canary')}"
    # A task's cookie counts only within its backend, so a sticky client must draw the same lot each time.
    yield f"set-var(txn.lot) var(txn.client),concat(),crc32(1),mod(100) if {has('canary')} {has('sticky')}"
    for is_chosen in (
        "var(txn.lot),sub(txn.weight) -m int lt 0",
        f"req.hdr({_CANARY}) -m str always",
        f"req.cook({_CANARY}) -m str always",
    ):
        yield f"set-var(txn.to) var(txn.canary) if {has('canary')} {{ {is_chosen} }}"
    yield from _queue_rules()


def _queue_rules() -> Iterator[str]:
    is_queued = "{ var(txn.held) -m found }"
    yield f"set-var(txn.to) str({_QUEUE}) if {is_queued}"
    yield f"unset-var(txn.sticky) if {is_queued}"  # the frontend "resume" handles its cookie


def _queue() -> Iterator[str]:
    yield f"http-request set-header {QUEUED_HEADER} %[var(txn.held)]"
    yield f"http-request del-header {EXPIRED_HEADER}"
    yield from ("option http-server-close", "http-reuse never", "timeout queue 1s")
    # While swarmd restarts, a request alternates between the two servers.
    yield from ("balance first", "timeout connect 1s", f"retries {2 * QUEUE_SECONDS}")
    yield from _repeat_reads(2 * QUEUE_SECONDS)
    yield f"server {_QUEUE} unix@/{QUEUE_SOCKET} maxconn {QUEUED_PER_NODE_MAX}"
    yield f"server {_PAUSE} unix@/{_PAUSE}.sock maxconn {QUEUED_PER_NODE_MAX} ssl verify none"


def _pause(machine: Machine) -> Iterator[str]:
    """The delay between retries, which HAProxy lacks for Unix sockets: a handshake that is never answered."""
    yield f"bind unix@{CHROOT}/{_PAUSE}.sock uid {machine.uid} mode 600"
    yield from ("mode tcp", "tcp-request inspect-delay 2s")
    yield "tcp-request content reject if WAIT_END"


def _resume() -> Iterator[str]:
    """These requests have passed the rules of their route, so only root may connect."""
    yield f"bind unix@{CHROOT}/{RESUME_SOCKET} mode 600"
    yield f"http-request set-var(txn.route) req.fhdr({QUEUED_HEADER}),map_str({maps.RESUMED})"
    yield f"http-request del-header {QUEUED_HEADER}"
    yield "http-request set-var(txn.to) var(txn.route),field(2,|)"
    sticky = "var(txn.route),field(3,|)"
    yield f"http-request set-var(txn.sticky) {sticky} if {{ {sticky} -m beg / }}"
    # The last task may have gone again since the queue released the request.
    held = "var(txn.route),field(4,|)"
    yield f"http-request set-var(txn.held) {held} if {{ {held} -m sub / }} !{{ req.hdr({EXPIRED_HEADER}) -m found }}"
    yield f"http-request del-header {EXPIRED_HEADER}"
    yield from (f"http-request {rule}" for rule in _queue_rules())
    yield from _backend_choice()


def _repeat_reads(retries: int) -> Iterator[str]:
    yield "retry-on conn-failure empty-response junk-response"
    yield "http-request disable-l7-retry unless { method GET HEAD }"
    yield from unanswered.backend_lines(retries)


def _next(protocol: str) -> Iterator[str]:
    yield from unanswered.backend_lines()
    yield f"server {_NEXT} unix@/{_NEXT}.sock send-proxy-v2{protocol}"


def _backend(backend: Backend, *, is_grpc: bool) -> Iterator[str]:
    if is_grpc:
        yield "http-reuse always"  # else a connection belongs to one client, and outlasts its slot
        yield "default-server proto h2"
        yield from unanswered.backend_lines()
    else:
        # The value is derived from the task's address, so every router understands it.
        yield f"cookie {_COOKIE} insert indirect httponly secure dynamic"
        yield f"dynamic-cookie-key {_COOKIE}"
        yield "ignore-persist unless { var(txn.sticky) -m found }"
        # A POST fails if the task closes an idle connection just then, which many servers do after 2 or 5 seconds.
        yield "default-server pool-purge-delay 500ms"
        yield from _repeat_reads(_RETRIES)
    for number, target in enumerate(backend.slots):
        yield f"server s{number} {target or f'{UNUSED} disabled'}"
