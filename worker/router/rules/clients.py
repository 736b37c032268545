"""Finds the client's address and scheme, and tells the task. Pure.

``src`` is the peer, or the client that a load balancer has named by the PROXY protocol. If that is a trusted proxy,
``txn.client`` is the client that it has named. Both are addresses: ``UNKNOWN`` stands for an unreadable one.

An unverified proxy (``peers.py``) may be a task that lies, or a proxy whose visitors must not gain the rights of its
address. So it is ``txn.client``, the client that it names is ``txn.claimed``, and ``allow`` must admit both. Tasks get
neither. Its scheme is believed, which forges no address.
"""

from collections.abc import Iterator
from typing import Final

from worker.router import maps
from worker.router.peers import LISTED, UNKNOWN
from worker.router.rules.backends import NEXT
from worker.router.rules.terms import HOST, has

TRUSTED_HOPS: Final = 3
"""How many trusted proxies in a row are skipped to find the client."""
NETWORK: Final = "set-var(txn.network) var(txn.client),bytes(0,8),hex"
"""For limits, a client is an IPv4 address or an IPv6 /64. ``ipmask`` would take 6to4 for IPv4 in HAProxy 3."""
UNTRUSTED_PROXY: Final = "set-var(txn.untrusted_proxy) bool(1)"
"""Marks a request whose client is a proxy that is not trusted. ``allow`` then admits all its visitors, or none."""
_MISSPELLED_REAL_IP: Final = ("x_real_ip", "x-real_ip", "x_real-ip")
_OCTET: Final = "(?:0|[1-9][0-9]{0,2})"
_IPV4, _IPV6 = rf"{_OCTET}(?:\.{_OCTET}){{3}}", "[0-9a-f]*:[0-9a-f]*:[0-9a-f:.]*"
_PORT: Final = "(?::[0-9]{1,5})?"
_ADDRESS: Final = rf'regsub("^(?:({_IPV4}){_PORT}|({_IPV6})|\[({_IPV6})\]{_PORT}|.*)$",\1\2\3,i)'
"""The address in an entry of X-Forwarded-For, or "". HAProxy's own parsers read no brackets, or ignore what follows."""


def session_rules(*, has_balancers: bool) -> Iterator[str]:
    """The lines that run once for each connection."""
    if has_balancers:
        yield from _proxy_protocol_rules()
    # As text, so that the address is formatted once for a connection, not for each request.
    yield "tcp-request session set-var(sess.client) src,concat()"
    yield "tcp-request session set-var(sess.proto) str(http)"
    yield "tcp-request session set-var(sess.proto) str(https) if { dst_port 443 }"


def _proxy_protocol_rules() -> Iterator[str]:
    """Only the source of a header is used."""
    is_balancer = _is_listed("src", maps.BALANCERS)
    yield f"tcp-request connection expect-proxy layer4 if {is_balancer}"
    # The header replaces it, unless it names no client, as that of a health check.
    yield f"tcp-request connection set-src ipv4({UNKNOWN}) if {is_balancer}"
    yield f"tcp-request session set-src {_unmapped('src')}"
    # The next worker, which may be of another release, gets both in one family, and the scheme as the port.
    yield "tcp-request session set-dst src"
    yield f"tcp-request session set-dst-port int(80) unless {{ so_name {NEXT} }}"
    yield "tcp-request session set-dst-port int(443) if { ssl_fc }"


def client_samples(*, has_trusted: bool) -> tuple[str, str]:
    """The samples of the client's address and scheme."""
    return ("var(txn.client)", "var(txn.proto)") if has_trusted else ("src", "var(sess.proto)")


def forwarded_rules(*, has_trusted: bool) -> Iterator[str]:
    """Tasks get exactly one client address and scheme, which only a trusted proxy can state."""
    if has_trusted:
        yield from _trusted_proxy_rules()
    # CGI and WSGI servers read an underscore as a hyphen.
    yield from (f"del-header {name} -m beg" for name in ("x-forwarded", "x_forwarded"))
    yield from (f"del-header {name}" for name in ("forwarded", *_MISSPELLED_REAL_IP))
    yield "del-header x-real-ip"
    yield from added_headers(has_trusted=has_trusted)


def added_headers(*, has_trusted: bool) -> Iterator[str]:
    """The last of ``forwarded_rules``."""
    _, scheme = client_samples(has_trusted=has_trusted)
    text = "var(txn.hop)" if has_trusted else "var(sess.client)"
    yield f"add-header x-forwarded-for %[{text}]"
    yield f"add-header x-forwarded-proto %[{scheme}]"
    yield f"add-header x-forwarded-host %[{HOST}]"
    yield f"add-header x-real-ip %[{text}]"


def _trusted_proxy_rules() -> Iterator[str]:
    """``txn.hop`` moves towards the client while it is a proxy and another entry precedes it. Tasks get the result."""
    entry = f"var(txn.hop),map_ip({maps.TRUSTED})"
    is_proxy = f"{{ {entry} -m sub {LISTED} / }}"
    yield from ("set-var(txn.hop) src", "set-var(txn.proto) var(sess.proto)")
    yield f"{UNTRUSTED_PROXY} if !{is_proxy} {{ req.fhdr(x-forwarded-for) -m found }}"
    # Of a list, the first value is the scheme that the client has used.
    for scheme, names in (("http", "http ws"), ("https", "https wss")):
        is_stated = f"{{ req.hdr(x-forwarded-proto,1) -i -m str {names} }}"
        yield f"set-var(txn.proto) str({scheme}) if {is_stated} {is_proxy}"
    # HAProxy does not split within quotes, so a client's open quote would hide the entries that proxies append.
    yield rf"""replace-header x-forwarded-for '^.*"(.*)' 'unknown\1' if {is_proxy}"""
    for hop in range(1, TRUSTED_HOPS + 1):
        named = f"req.hdr(x-forwarded-for,-{hop})"
        is_first_unverified = f"{{ {named} -m found }} {{ {entry} -m sub / }} !{has('unverified')}"
        yield f"set-var(txn.unverified) var(txn.hop) if {is_first_unverified}"
        yield f"set-var(txn.hop) '{named},{_ADDRESS}' if {is_proxy}"
    has_more = f"{{ req.hdr(x-forwarded-for,-{TRUSTED_HOPS + 1}) -m found }}"
    yield f"set-var(txn.client) ipv4({UNKNOWN})"
    # Only a header's fetch turns a text into an address and leaves it as it is.
    yield "set-header x-real-ip %[var(txn.hop)]"
    yield f"set-var(txn.client) req.hdr_ip(x-real-ip) unless {has_more} {is_proxy}"
    yield f"set-var(txn.client) {_unmapped('var(txn.client)')}"
    yield "set-var(txn.hop) var(txn.client)"
    yield from _unverified_proxy_rules()


def _unverified_proxy_rules() -> Iterator[str]:
    for rule in (
        f"set-var(txn.hop) ipv4({UNKNOWN})",
        "set-var(txn.claimed) var(txn.client)",
        "set-header x-real-ip %[var(txn.unverified)]",
        "set-var(txn.client) req.hdr_ip(x-real-ip)",
        # By subnet, so that no client can make the map grow.
        f"set-map({maps.NODE}) %[var(txn.unverified),map_ip({maps.TRUSTED})] %[date]",
    ):
        yield f"{rule} if {has('unverified')}"
    yield f"set-var(txn.client) {_unmapped('var(txn.client)')}"


def _unmapped(address: str) -> str:
    """Converts ``::ffff:192.0.2.7`` to IPv4. Without the condition, HAProxy 3 would convert ``::1`` and 6to4, too."""
    # "-m ip" would also match IPv4, which "ipmask" reads as IPv6, together with 12 bytes of an earlier request.
    return f"{address},ipmask(32,128) if {{ {address},hex -m beg {'00' * 10}FFFF }}"


def _is_listed(address: str, name: str) -> str:
    return f"{{ {address},map_ip({name}) -m str {LISTED} }}"
