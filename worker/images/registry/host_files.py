"""Reads a registry's directory in ``registry-config-path``: dockerd's certificates, containerd's ``hosts.toml``."""

import re
import ssl
import threading
from pathlib import Path
from typing import Final

from common.cache import BoundedCache, ExpiringCache
from common.errors import InvalidInputError
from common.pki.web_tls import client_context
from common.system.clock import Clock
from common.system.limit_log import limited
from worker.images.registry.hosts import HOSTS_FILE, Host, Tls, hosts_of
from worker.images.registry.settings import RegistrySettings

READ_AGAIN_SECONDS: Final = 10.0
"""After which changed files count."""
REGISTRIES_MAX: Final = 256
"""Registries whose files and TLS contexts are cached."""
FILE_BYTES_MAX: Final = 1024 * 1024
FILES_MAX: Final = 100
"""Certificates of one registry."""
MIRRORS_MAX: Final = 32
_DEFAULT: Final = "_default"
_DIRECTORY: Final = re.compile(r"[A-Za-z0-9\[][A-Za-z0-9._:\[\]-]*")


class HostFiles:
    """Reads and caches these files; thread-safe."""

    def __init__(self, settings: RegistrySettings, clock: Clock) -> None:
        self._settings = settings
        self._lock = threading.Lock()
        self._hosts = ExpiringCache[str, tuple[Host, ...]](REGISTRIES_MAX, clock.monotonic)
        self._contexts = BoundedCache[tuple[Tls, tuple[int, ...]], ssl.SSLContext](REGISTRIES_MAX)

    def hosts(self, registry: str) -> tuple[Host, ...]:
        """The hosts to ask in order, the registry itself last.

        Raises:
            InvalidInputError: a file cannot be used.
        """
        with self._lock:
            if known := self._hosts.get(registry):
                return known
            *mirrors, own = self._read(registry)
            hosts = (*limited(mirrors, MIRRORS_MAX, f"mirrors of {registry} are used"), own)
            return self._hosts.put(registry, hosts, READ_AGAIN_SECONDS)

    def _read(self, registry: str) -> tuple[Host, ...]:
        directory = self._directory(registry)
        if directory is None:
            return hosts_of(registry, self._settings.mirrors, Tls(), "", Path())
        try:
            text = _text(directory / HOSTS_FILE)
            tls = _certificates(directory)
        except (OSError, UnicodeDecodeError) as error:
            raise InvalidInputError(f"cannot read {directory}: {error}") from None
        return hosts_of(registry, self._settings.mirrors, tls, text, directory)

    def _directory(self, registry: str) -> Path | None:
        """Of a registry: by dockerd's name, by containerd's, or containerd's for all that have none."""
        if not _DIRECTORY.fullmatch(registry):
            return None
        host, colon, port = registry.rpartition(":")
        names = [registry, f"{host}_{port}_" if colon else registry, _DEFAULT]
        paths = (root / name for root in self._settings.config_path for name in names)
        return next((path for path in paths if path.is_dir()), None)

    def tls_of(self, registry: str) -> Tls:
        """The certificates for a host that a registry names, as its token server."""
        return self.hosts(registry)[-1].tls

    def context(self, tls: Tls) -> ssl.SSLContext:
        """The TLS context for a host; the same object while its files are the same, so that connections are kept.

        Raises:
            InvalidInputError: a certificate cannot be read.
        """
        files = (*tls.authorities, *(path for pair in tls.certificates for path in pair))
        try:
            key = tls, tuple(path.stat().st_mtime_ns for path in files)
            with self._lock:
                return self._contexts.get(key) or self._contexts.put(key, _context(tls))
        except (OSError, ValueError) as error:
            named = ", ".join(map(str, files))
            raise InvalidInputError(f"cannot read certificates ({named}): {error}") from None


def _context(tls: Tls) -> ssl.SSLContext:
    context = client_context()
    context.set_alpn_protocols(["http/1.1"])
    if tls.skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    for path in tls.authorities:
        context.load_verify_locations(path)
    for certificate, key in tls.certificates:
        context.load_cert_chain(certificate, key, password="")  # never ask on the terminal
    return context


def _text(path: Path) -> str:
    if not path.exists():
        return ""
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise InvalidInputError(f"{path} is larger than {FILE_BYTES_MAX} bytes")
    return data.decode()


def _files(directory: Path, pattern: str) -> tuple[Path, ...]:
    return limited(
        sorted(directory.glob(pattern)), FILES_MAX, f"files {directory / pattern} are used"
    )


def _certificates(directory: Path) -> Tls:
    """As dockerd has them: ``*.crt`` are authorities; each ``*.cert`` is shown, with the ``*.key`` of its name."""
    pairs = []
    for certificate in _files(directory, "*.cert"):
        key = certificate.with_suffix(".key")
        if not key.exists():
            raise InvalidInputError(
                f"missing key {key.name} for client certificate {certificate.name} in {directory}",
                hint="CA certificates must use the extension .crt",
            )
        pairs.append((certificate, key))
    return Tls(authorities=_files(directory, "*.crt"), certificates=tuple(pairs))
