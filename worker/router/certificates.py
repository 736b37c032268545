"""The certificates of a router: files in its directory, which is in memory, and their copies in the running worker."""

import datetime
import hashlib
import logging
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from common.routes.hosts import is_route_host, is_wildcard, wildcard_of
from common.text.wording import and_more
from worker.router.config import CERTIFICATE_LIST
from worker.router.runtime_api import RefusedError, RuntimeApi

PEM_BYTES_MAX: Final = 15_000
EXCLUDED_MAX: Final = 50
"""The names that the entry of one wildcard excludes. It must fit into HAProxy's buffer."""
_PEM: Final = re.compile(
    rb"(?:-----BEGIN [A-Z ]+-----\n(?:[A-Za-z0-9+/=]{1,64}\n)+-----END [A-Z ]+-----\n)+"
)
"""After a blank line, HAProxy would run the rest of a file as commands."""
_DIRECTORY: Final = "certificates"
_FALLBACK: Final = "fallback.pem"
_log = logging.getLogger(__name__)


def file_of(host: str) -> str:
    """Not the name itself: HAProxy gives some endings a meaning, and a name can be too long for a file."""
    return f"{_DIRECTORY}/{hashlib.sha256(host.encode()).hexdigest()[:32]}.pem"


def is_sound(host: str, pem: bytes) -> bool:
    """Whether they may reach HAProxy."""
    return is_route_host(host) and len(pem) <= PEM_BYTES_MAX and _PEM.fullmatch(pem) is not None


def _excluded(pems: Mapping[str, bytes], host: str, names: Iterable[str]) -> tuple[str, ...]:
    """Those of the names that a wildcard must exclude: HAProxy prefers its ECDSA key to a name's own RSA key."""
    if not (is_wildcard(host) and _is_ecdsa(pems[host])):
        return ()
    below = (one for one in names if wildcard_of(one) == host)
    own = (one for one in below if pems.get(one, pems[host]) != pems[host])
    found = sorted(name for name in own if not _is_ecdsa(pems[name]))
    if left_out := found[EXCLUDED_MAX:]:
        text = "only %d names below %s can have their own RSA certificate: use ECDSA for %s"
        _log.warning(text, EXCLUDED_MAX, host, and_more(left_out))
    return tuple(found[:EXCLUDED_MAX])


def _is_ecdsa(pem: bytes) -> bool:
    try:
        key = x509.load_pem_x509_certificate(pem).public_key()
    except (ValueError, UnsupportedAlgorithm):  # HAProxy refuses it, and that is reported
        return False
    return isinstance(key, ec.EllipticCurvePublicKey)


def _entry(host: str, excluded: Iterable[str]) -> str:
    return " ".join((file_of(host), host, *(f"!{one}" for one in excluded)))


class Certificates:
    """One for each host name, so that a change is one atomic command."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._loaded: dict[str, bytes] = {}
        """Those that the running worker serves."""
        self._written: dict[str, bytes] | None = None
        """Those that the next worker loads; None until this swarmd has written files."""
        self.refused: dict[str, bytes] = {}
        """Those that HAProxy cannot use, by host name. They must not keep it from starting."""
        self._excluded: dict[str, tuple[str, ...]] = {}
        """By wildcard, the names that its entry in the running worker excludes."""
        self._written_excluded: dict[str, tuple[str, ...]] = {}

    def saved(self, hosts: Iterable[str]) -> dict[str, bytes]:
        """The certificates that an earlier swarmd has left."""
        paths = {host: self._directory / file_of(host) for host in hosts}
        return {host: path.read_bytes() for host, path in paths.items() if path.exists()}

    def write_all(self, wanted: Mapping[str, bytes], now: float) -> None:
        """Writes the files that a new worker loads. A host whose certificate is refused keeps the one that it had."""
        (self._directory / _DIRECTORY).mkdir(mode=0o700, exist_ok=True)
        if self._written is None:
            self._loaded = self.saved(wanted)
        self.refused = {
            host: pem
            for host, pem in wanted.items()
            if self.refused.get(host) == pem or not is_sound(host, pem)
        }
        self._written = {host: pem for host, pem in wanted.items() if host not in self.refused}
        for host, pem in self.refused.items():
            if self._loaded.get(host, pem) != pem:
                self._written[host] = self._loaded[host]
        files = {self._directory / file_of(host): pem for host, pem in self._written.items()}
        for path in set((self._directory / _DIRECTORY).iterdir()) - files.keys():
            path.unlink()
        for path, pem in files.items():
            path.write_bytes(pem)
        (self._directory / _FALLBACK).write_bytes(_fallback(now))
        below: dict[str, list[str]] = {}
        for host in self._written:
            below.setdefault(wildcard_of(host), []).append(host)
        self._written_excluded = excluded = {
            host: _excluded(self._written, host, below[host])
            for host in filter(is_wildcard, self._written)
        }
        lines = (f"{_entry(host, excluded.get(host, ()))}\n" for host in self._written)
        (self._directory / CERTIFICATE_LIST).write_text(f"{_FALLBACK} !*\n" + "".join(lines))

    def refuse_named(self, alerts: str) -> bool:
        """Refuses the certificates whose files HAProxy names in its errors; returns whether there was one."""
        written = self._written or {}
        named = {host: pem for host, pem in written.items() if file_of(host) in alerts}
        for host, pem in named.items():
            if self.refused.setdefault(host, pem) != pem:  # it has refused the former one too
                del self._loaded[host]
        return bool(named)

    def note_start(self) -> None:
        """A worker has loaded the files."""
        self._loaded = dict(self._written or {})
        self._excluded = dict(self._written_excluded)

    async def put(self, api: RuntimeApi, host: str, pem: bytes) -> None:
        """Adds or replaces a certificate. If HAProxy refuses it, the host keeps the one that it had."""
        if pem in (self._loaded.get(host), self.refused.get(host)):
            return
        self.refused[host] = pem
        if not is_sound(host, pem):
            return
        name, is_new = file_of(host), host not in self._loaded
        try:
            if is_new:
                await api.ask(f"new ssl cert {name}")
            await self._commit(api, name, pem, is_new=is_new)
            if is_new:
                pems = {**self._loaded, host: pem} if is_wildcard(host) else {}
                await self._add_entry(api, host, _excluded(pems, host, pems))
        except OSError:
            del self.refused[host]
            raise
        except RefusedError as error:
            _log.warning("cannot load the certificate of %s: %s", host, error)
            return
        del self.refused[host]
        self._loaded[host] = pem
        (self._directory / name).write_bytes(pem)

    async def update_exclusions(
        self, api: RuntimeApi, changed: Collection[str], leaving: Collection[str]
    ) -> None:
        """Follows ``put`` for the changed names, and precedes ``remove`` for those of them that are leaving."""
        for host in sorted((self._excluded.keys() & map(wildcard_of, changed)).difference(leaving)):
            names = self._loaded.keys() if host in changed else {*self._excluded[host], *changed}
            excluded = _excluded(self._loaded, host, (one for one in names if one not in leaving))
            if excluded != self._excluded[host]:
                listed = await api.ask(f"show ssl crt-list -n {CERTIFICATE_LIST}")
                former = re.findall(rf"^{re.escape(file_of(host))}:[0-9]+", listed, re.MULTILINE)
                await self._add_entry(api, host, excluded)
                await api.run(f"del ssl crt-list {CERTIFICATE_LIST} {one}" for one in former)

    async def _add_entry(self, api: RuntimeApi, host: str, excluded: tuple[str, ...]) -> None:
        await api.confirm(f"add ssl crt-list {CERTIFICATE_LIST}", _entry(host, excluded).encode())
        if is_wildcard(host):
            self._excluded[host] = excluded

    async def _commit(self, api: RuntimeApi, name: str, pem: bytes, *, is_new: bool) -> None:
        try:
            await api.ask(f"set ssl cert {name}", pem)
            await api.confirm(f"commit ssl cert {name}")
        except RefusedError:
            if f"*{name}" in await api.ask("show ssl cert"):
                await api.ask(f"abort ssl cert {name}")
            if is_new:
                await api.ask(f"del ssl cert {name}")
            raise

    async def remove(self, api: RuntimeApi, host: str) -> None:
        """Removes a certificate, if the host has one."""
        self.refused.pop(host, None)
        self._excluded.pop(host, None)
        if self._loaded.pop(host, None) is not None:
            name = file_of(host)
            (self._directory / name).unlink(missing_ok=True)
            await api.run((f"del ssl crt-list {CERTIFICATE_LIST} {name}", f"del ssl cert {name}"))


def _fallback(now: float) -> bytes:
    """For unknown names, and clients that name none, such as the health checks of load balancers."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "swarmd: unknown host name")])
    today = datetime.datetime.fromtimestamp(now, datetime.UTC)
    validity = today - datetime.timedelta(days=1), today + datetime.timedelta(days=3650)
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), *validity
    )
    pem = serialization.Encoding.PEM
    return builder.sign(key, hashes.SHA256()).public_bytes(pem) + key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
