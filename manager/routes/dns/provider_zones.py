"""Reads and changes a zone through one of lexicon's providers, and works around their faults.

What a provider returns from a change proves nothing, so every change is read back.
"""

import ipaddress
import re
import socket
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

import dns.exception
import dns.message
import dns.query
import dns.rcode
import dns.rrset
import dns.tsig
import dns.update
from typing_extensions import override

from manager.routes.dns.interfaces import Account, Cause, DnsError, Record
from manager.routes.dns.provider_http import REQUEST_SECONDS_MAX, Transport, unreachable
from manager.routes.dns.provider_list import traits_of

TYPES: Final = ("A", "AAAA", "CNAME", "TXT")
FEW_NAMES: Final = 4
"""Up to this number, asking for each name is cheaper than listing the zone."""
READ_BACK_PAUSES_SECONDS: Final = (0.0, 0.5, 1.5)
_STRING: Final = r'"((?:[^"\\]|\\.)*)"'
Entry = dict[str, Any]
"""A record as lexicon lists it."""
Listing = dict[tuple[str, str, str], list[Entry]]
"""By type, name and value. Some providers allow duplicates."""


class Zone:
    """A zone at any provider."""

    def __init__(self, client: Any, account: Account, name: str, transport: Transport) -> None:  # noqa: ANN401 - each has its own methods
        self._client, self._account, self._name = client, account, name
        self._traits, self._transport = traits_of(account.provider), transport

    def open(self) -> None:
        """Raises an exception unless the account has the zone."""
        self._client.authenticate()

    def read(self, names: Collection[str]) -> list[Record]:
        """The records of these names."""
        listing = self._listing(names)
        return [Record(*key, is_proxied=_is_proxied(entries)) for key, entries in listing.items()]

    def write(self, add: Sequence[Record], remove: Sequence[Record]) -> None:
        """Removes only once all additions are listed, so that a failure leaves no name without addresses."""
        names = {record.name for record in (*add, *remove)}
        listing = self._listing(names)
        proxied = {key[1] for key, entries in listing.items() if _is_proxied(entries)}
        proxied |= {record.name for record in add if record.is_proxied}
        aliases = {name for kind, name, _ in listing if kind == "CNAME"}
        missing = [key for key in dict.fromkeys(map(_key, add)) if key not in listing]
        for kind, name, value in missing:
            if name in aliases:
                raise DnsError(f"cannot add a record to {name}: it has a CNAME record")
            self._add(Record(kind, name, value, kind != "TXT" and name in proxied))
        if missing:
            listing = self._read_back(names, missing, "added")
        present = [key for key in dict.fromkeys(map(_key, remove)) if key in listing]
        for key in present:
            for entry in listing[key]:
                identifier = None if self._traits.removes_by_value else entry.get("id")
                self._client.delete_record(identifier, key[0], entry["name"], entry["content"])
        if present:
            self._read_back({name for _, name, _ in present}, present, "removed")

    def _read_back(
        self, names: Collection[str], keys: Sequence[tuple[str, str, str]], change: str
    ) -> Listing:
        wrong = keys
        for pause in READ_BACK_PAUSES_SECONDS:
            time.sleep(pause)
            listing = self._listing(names)
            if not (wrong := [key for key in keys if (key in listing) != (change == "added")]):
                return listing
        kind, name, _ = wrong[0]
        raise DnsError(f"{self._account.provider} has not {change} the {kind} record of {name}")

    def _listing(self, names: Collection[str]) -> Listing:
        wanted, listing = set(names), Listing()
        for name in wanted:
            if not f".{name}".endswith(f".{self._name}"):  # lexicon would append the zone
                raise DnsError(f"{name} is not in zone {self._name}")
        with self._transport.listing():
            found = list(self._entries(sorted(wanted))) if wanted else []
        for entry in found:
            name = entry["name"].lower()
            if self._traits.has_relative_names:
                name = self._client._full_name(name)  # noqa: SLF001
            name = name.removeprefix("@").strip(".").replace("\\052", "*")
            if name in wanted and entry["type"] in TYPES:
                entries = listing.setdefault(
                    _key(Record(entry["type"], name, entry["content"])), []
                )
                if entry not in entries:  # a filter may match several of the names
                    entries.append(entry)
        return listing

    def _entries(self, names: Sequence[str]) -> Iterable[Entry]:
        """At least those of these names."""
        return self._by_name(names) if self._traits.lists_by_name else self._client.list_records()

    def _by_name(self, names: Sequence[str]) -> Iterator[Entry]:
        for name in names:
            yield from self._client.list_records(None, self._spelled(name))

    def _add(self, record: Record) -> None:
        self._client.create_record(record.type, self._spelled(record.name), record.value)

    def _spelled(self, name: str) -> str:
        spelled = self._traits.apex + name if name == self._name else name
        return (
            spelled.removesuffix(f".{self._name}") if self._traits.has_relative_names else spelled
        )


class _Cloudflare(Zone):
    """lexicon neither reads nor sets the proxy flag, and accepts a ``zone_id`` for any zone."""

    @override
    def open(self) -> None:
        self._send, self._client._request = self._client._request, self._request  # noqa: SLF001
        self._proxied_ids: set[str] = set()
        self._adds_proxied = False
        super().open()

    def _request(self, action: str, url: str, **arguments: Any) -> Any:  # noqa: ANN401 - JSON
        if action == "POST" and self._adds_proxied:
            arguments["data"].update(proxied=True, ttl=1)  # 1: automatic
        payload = self._send(action, url, **arguments)
        if action == "GET" and url.endswith("/dns_records"):
            self._proxied_ids.update(one["id"] for one in payload["result"] if one.get("proxied"))
        elif re.fullmatch("/zones/[^/]+", url) and payload["result"]["name"] != self._name:
            reason = f"the zone_id of the DNS secret is not that of zone {self._name}"
            raise DnsError(reason, Cause.REFUSED)
        return payload

    @override
    def _entries(self, names: Sequence[str]) -> Iterable[Entry]:
        found = self._by_name(names) if len(names) <= FEW_NAMES else self._client.list_records()
        return ({**entry, "proxied": entry["id"] in self._proxied_ids} for entry in found)

    @override
    def _add(self, record: Record) -> None:
        self._adds_proxied = record.is_proxied
        super()._add(_quoted(record))


class _PowerDns(Zone):
    """lexicon lists disabled records, and appends the zone to the target of a CNAME."""

    @override
    def open(self) -> None:
        clean = self._client._clean_content  # noqa: SLF001
        self._client._clean_content = lambda kind, value: (  # noqa: SLF001
            _absolute(value) if kind == "CNAME" else clean(kind, value)
        )
        super().open()

    @override
    def _entries(self, names: Sequence[str]) -> Iterable[Entry]:
        return (
            {"type": rrset["type"], "name": rrset["name"], "content": record["content"]}
            for rrset in self._client.zone_data()["rrsets"]
            for record in rrset["records"]
            if not record["disabled"]
        )


class _DynamicUpdates(Zone):
    """RFC 2136. lexicon builds the updates, but ignores response codes and cannot list records."""

    @override
    def open(self) -> None:
        server = self._account.options["ddns_server"]
        is_bare_ipv6 = server.count(":") > 1 and "[" not in server
        parts = urlsplit(f"//[{server}]" if is_bare_ipv6 else f"//{server}")
        self._address = parts.hostname, parts.port or 53
        self._socket: socket.socket | None = None
        self._client._run_query = self._ask  # noqa: SLF001
        self._exists(self._name)

    @override
    def _entries(self, names: Sequence[str]) -> Iterable[Entry]:
        rrsets = self._transfer() if len(names) > FEW_NAMES else []
        for rrset in rrsets or (rrset for name in names for rrset in self._look_up(name)):
            name, kind = rrset.name.to_text(), rrset.rdtype.name
            yield from ({"type": kind, "name": name, "content": one.to_text()} for one in rrset)

    @override
    def _add(self, record: Record) -> None:
        if record.type == "CNAME":
            record = record._replace(value=_absolute(record.value))
        super()._add(_quoted(record))

    def _transfer(self) -> list[dns.rrset.RRset]:
        """The whole zone; nothing if the key may not transfer it."""
        with self._connect() as connection:
            peer = connection.getpeername()
        with suppress(dns.exception.DNSException, OSError, EOFError):
            messages = dns.query.xfr(
                peer[0],
                self._name,
                port=peer[1],
                keyring=self._client.keyring,
                relativize=False,
                timeout=REQUEST_SECONDS_MAX,
            )
            return [rrset for message in messages for rrset in message.answer]
        return []

    def _look_up(self, name: str) -> Iterator[dns.rrset.RRset]:
        for kind in ("A", "AAAA", "TXT") if self._exists(name) else ():
            query = dns.message.make_query(name, kind, flags=0)
            query.use_tsig(self._client.keyring)
            owner = query.question[0].name
            yield from (rrset for rrset in self._ask(query).answer if rrset.name == owner)

    def _exists(self, name: str) -> bool:
        """Asks with an update that has only a prerequisite: a query would also match a wildcard."""
        update = dns.update.UpdateMessage(self._name, keyring=self._client.keyring)
        update.present(f"{name}.")
        return self._ask(update).rcode() == dns.rcode.NOERROR

    def _connect(self) -> socket.socket:
        try:
            return socket.create_connection(self._address, REQUEST_SECONDS_MAX)
        except OSError as error:
            raise unreachable("the name server", error) from None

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
            raise unreachable("the name server", TimeoutError()) from None
        except (OSError, EOFError) as error:
            raise unreachable("the name server", error) from None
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


def zone_class(provider: str) -> type[Zone]:
    """The class for this provider's zones."""
    special = {"cloudflare": _Cloudflare, "powerdns": _PowerDns, "ddns": _DynamicUpdates}
    return special.get(provider, Zone)


def _key(record: Record) -> tuple[str, str, str]:
    """With the value in one spelling."""
    value = record.value
    if record.type == "CNAME":
        value = value.lower().rstrip(".")
    elif record.type == "AAAA":
        with suppress(ValueError):  # an alias of the provider's own kind
            value = str(ipaddress.IPv6Address(value))
    elif re.fullmatch(rf"{_STRING}(?: {_STRING})*", value):
        value = "".join(re.findall(_STRING, value))
    return record.type, record.name, value


def _quoted(record: Record) -> Record:
    return record._replace(value=f'"{record.value}"') if record.type == "TXT" else record


def _absolute(name: str) -> str:
    return name.removesuffix(".") + "."


def _is_proxied(entries: Iterable[Entry]) -> bool:
    return any(entry.get("proxied") for entry in entries)
