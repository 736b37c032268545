"""Reads and changes a zone by dynamic updates (RFC 2136), signed with a TSIG key."""

import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import dns.exception
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import dns.tsig
import dns.tsigkeyring
import dns.update
from typing_extensions import override

from manager.routes.dns.interfaces import Account, Cause, DnsError
from manager.routes.dns.provider_http import REQUEST_SECONDS_MAX, Transport, unreachable
from manager.routes.dns.provider_zones import FEW_NAMES, Change, Entry, Zone, zone_file_value

SETS_PER_UPDATE: Final = 100
"""A message has at most 64 KiB."""
_SERVER: Final = "the name server in ddns_server"
"""Its address is part of the secret."""


class DynamicUpdates(Zone):
    """A zone at its primary name server."""

    def __init__(self, account: Account, name: str, transport: Transport) -> None:
        super().__init__(account, name, transport)
        algorithm, key_name, secret = account.options["auth_token"].split(":")
        self._keyring = dns.tsigkeyring.from_text({key_name: (algorithm, secret)})
        self._socket: socket.socket | None = None

    @override
    def open(self) -> None:
        server = self._account.options["ddns_server"]
        is_bare_ipv6 = server.count(":") > 1 and "[" not in server
        parts = urlsplit(f"//[{server}]" if is_bare_ipv6 else f"//{server}")
        self._address = parts.hostname, parts.port or 53
        self._exists(self._name)

    @override
    def _entries(self, names: Sequence[str]) -> Iterator[Entry]:
        rrsets = self._transfer() if len(names) > FEW_NAMES else []
        for rrset in rrsets or (rrset for name in names for rrset in self._look_up(name)):
            for data in rrset:
                yield Entry(rrset.rdtype.name, rrset.name.to_text(), data.to_text(), rrset.ttl)

    @override
    def _apply(self, changes: Sequence[Change]) -> None:
        for start in range(0, len(changes), SETS_PER_UPDATE):
            update = dns.update.UpdateMessage(self._name, keyring=self._keyring)
            for change in changes[start : start + SETS_PER_UPDATE]:
                for record in change.add:
                    update.add(f"{change.name}.", change.ttl, change.type, zone_file_value(record))
                for entry in change.remove:
                    update.delete(f"{change.name}.", change.type, entry.content)
            self._ask(update)

    def _transfer(self) -> list[dns.rrset.RRset]:
        """The whole zone; nothing if the key may not transfer it."""
        with self._connect() as connection:
            peer = connection.getpeername()
        with suppress(dns.exception.DNSException, OSError, EOFError):
            messages = dns.query.xfr(
                peer[0],
                self._name,
                port=peer[1],
                keyring=self._keyring,
                relativize=False,
                timeout=REQUEST_SECONDS_MAX,
            )
            return [rrset for message in messages for rrset in message.answer]
        return []

    def _look_up(self, name: str) -> Iterator[dns.rrset.RRset]:
        for kind in ("A", "AAAA", "TXT") if self._exists(name) else ():
            query = dns.message.make_query(name, kind, flags=0)
            query.use_tsig(self._keyring)
            owner = query.question[0].name
            yield from (rrset for rrset in self._ask(query).answer if rrset.name == owner)

    def _exists(self, name: str) -> bool:
        """Asks with an update that has only a prerequisite: a query would also match a wildcard."""
        update = dns.update.UpdateMessage(self._name, keyring=self._keyring)
        update.present(f"{name}.")
        return self._ask(update).rcode() == dns.rcode.NOERROR

    def _connect(self) -> socket.socket:
        try:
            return socket.create_connection(self._address, REQUEST_SECONDS_MAX)
        except OSError as error:
            raise unreachable(_SERVER, error) from None

    def _ask(self, message: dns.message.Message) -> dns.message.Message:
        refused = f"the name server refuses updates of zone {self._name}"
        advice = "check that it has the zone, and allows the key in the DNS secret"
        try:
            response = self._exchange(message)
        except (dns.tsig.PeerBadTime, dns.tsig.BadTime):
            raise DnsError("the clocks of the name server and this manager differ") from None
        except (dns.tsig.PeerError, dns.tsig.BadSignature):
            raise DnsError(f"{refused} (TSIG error): {advice}", Cause.REFUSED) from None
        except dns.exception.Timeout:
            raise unreachable(_SERVER, TimeoutError()) from None
        except (OSError, EOFError) as error:
            raise unreachable(_SERVER, error) from None
        code = response.rcode()
        if code in (dns.rcode.REFUSED, dns.rcode.NOTAUTH, dns.rcode.NOTZONE, dns.rcode.NOTIMP):
            raise DnsError(f"{refused} ({code.name}): {advice}", Cause.REFUSED)
        if code not in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            raise DnsError(f"the name server answers {code.name} for zone {self._name}")
        if not response.had_tsig:
            raise DnsError("the name server's response is not signed")
        return response

    def _exchange(self, message: dns.message.Message) -> dns.message.Message:
        """Keeps its connection. A server may close one at any time, and every message can be repeated."""
        if self._socket is not None:
            with suppress(ConnectionError, EOFError):
                return dns.query.tcp(message, "", REQUEST_SECONDS_MAX, sock=self._socket)
            self._socket.close()
        self._socket = self._connect()
        self._socket.setblocking(False)  # noqa: FBT003 - the signature is Python's
        return dns.query.tcp(message, "", REQUEST_SECONDS_MAX, sock=self._socket)
