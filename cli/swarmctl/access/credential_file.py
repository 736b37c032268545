"""The credential file: a tar archive as ``docker context import`` reads it, or the base64 text of one.

No error message quotes its content, or a value that could be its content.
"""

import binascii
import codecs
import io
import json
import os
import re
import tarfile
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from common.errors import InvalidInputError

FILE_BYTES_MAX: Final = 1024 * 1024
"""Of the file, and of the archive after decompression. A real one has 10 kB."""
ADDRESSES_MAX: Final = 64
MEMBERS_MAX: Final = 32
METADATA_KEY: Final = "swarmd"
META: Final = "meta.json"
TLS_FILES: Final = ("ca.pem", "cert.pem", "key.pem")
_TLS_DIRECTORY: Final = "tls/docker/"
_ADDRESS: Final = re.compile(r"(?:[A-Za-z0-9_.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\]):([0-9]{1,5})")
_PORTS: Final = range(1, 65536)
_GZIP: Final = b"\x1f\x8b"
_SHOWN_PATH: Final = re.compile(r"[^\r\n]{1,200}")
_SHOWN_CHARACTERS_MAX: Final = 32
_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")
_COPY_AGAIN: Final = "copy the whole file again, or issue a new one with `swarmctl access renew`"


class CredentialFile(NamedTuple):
    """The content of a credential file. A connection file has no certificate and no key, and is not secret."""

    name: str
    addresses: tuple[str, ...]
    """``host:port``, in the order in which they are tried."""
    ca: bytes
    certificate: bytes = b""
    key: bytes = b""
    credential_id: str = ""
    expires_at: str = ""

    def __repr__(self) -> str:  # type: ignore[explicit-override]
        return f"CredentialFile({self.name!r})"


def from_response(issued: Mapping[str, Any], key: bytes) -> CredentialFile:
    """The file of a credential that the API has just issued for this key."""
    return CredentialFile(
        name=issued["Name"],
        addresses=tuple(issued["Addresses"]),
        ca=issued["TrustRoot"].encode(),
        certificate=issued["Certificate"].encode(),
        key=key,
        credential_id=issued["ID"],
        expires_at=issued["ExpiresAt"],
    )


def encode(file: CredentialFile) -> bytes:
    """The tar archive."""
    own = {
        "Addresses": file.addresses,
        "CredentialID": file.credential_id,
        "ExpiresAt": file.expires_at,
    }
    kind = "credential" if file.key else "connection"
    meta = {
        "Name": file.name,
        "Metadata": {"Description": f"swarmd {kind} {file.name}", METADATA_KEY: own},
        "Endpoints": {"docker": {"Host": f"tcp://{file.addresses[0]}", "SkipTLSVerify": False}},
    }
    members = {META: json.dumps(meta).encode()}
    for name, data in zip(TLS_FILES, (file.ca, file.certificate, file.key), strict=True):
        if data:
            members[_TLS_DIRECTORY + name] = data
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as archive:
        for name, data in members.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(data), 0o600
            archive.addfile(member, io.BytesIO(data))
        end = archive.offset + 2 * tarfile.BLOCKSIZE
    return buffer.getvalue()[:end]  # without the padding for tapes: CI variables are limited


def load(value: str, source: str) -> CredentialFile:
    """Reads a path, or base64 text. ``source`` names the flag or variable in errors.

    Raises:
        InvalidInputError: the file cannot be read, or is damaged.
    """
    is_path = _SHOWN_PATH.fullmatch(value) is not None and "PRIVATE KEY" not in value
    if is_path or os.path.exists(value):  # noqa: PTH110 - Path.exists fails for long names
        try:
            with Path(value).expanduser().open("rb") as opened:
                data = opened.read(FILE_BYTES_MAX + 1)
        except (OSError, RuntimeError) as error:
            # A piece of base64 text could hold the key. It has no dot, unlike most paths.
            shown = f" {value}" if "." in value or len(value) <= _SHOWN_CHARACTERS_MAX else ""
            reason = getattr(error, "strerror", None) or "invalid path"
            raise InvalidInputError(
                f"{source}: cannot read the credential file{shown}: {reason}",
                hint="give the path of the file, or all of its base64 text",
            ) from None
    else:
        data = value.encode(errors="replace")
    try:
        return decode(data)
    except ValueError as error:
        raise InvalidInputError(
            f"{source}: invalid credential file: {error}", hint=_COPY_AGAIN
        ) from None


def decode(data: bytes) -> CredentialFile:
    """Parses an archive, which may be compressed with gzip, encoded as base64, or both.

    Raises:
        ValueError: it is damaged.
    """
    if len(data) > FILE_BYTES_MAX:
        raise ValueError("it is larger than 1 MiB")
    if not data.strip():
        raise ValueError("it is empty")
    members = _members(_archive(data))
    if META not in members:
        raise ValueError(f"{META} is missing")
    meta = parse_meta(members[META])
    ca, certificate, key = (members.get(_TLS_DIRECTORY + name, b"") for name in TLS_FILES)
    if not ca:
        raise ValueError("ca.pem is missing")
    own = own_metadata(meta)
    if (certificate or key or own.get("CredentialID")) and not (certificate and key):
        raise ValueError(f"{'key.pem' if certificate else 'cert.pem'} is missing")
    return CredentialFile(
        name=str(meta.get("Name", "")),
        addresses=addresses_of(meta),
        ca=ca,
        certificate=certificate,
        key=key,
        credential_id=str(own.get("CredentialID", "")),
        expires_at=str(own.get("ExpiresAt", "")),
    )


def parse_meta(data: bytes) -> dict[str, Any]:
    """Parses ``meta.json``; the result has a string at ``Endpoints.docker.Host``.

    Raises:
        ValueError: it is damaged.
    """
    try:
        meta: dict[str, Any] = json.loads(data)
    except (ValueError, RecursionError):
        raise ValueError(f"{META} is not valid JSON") from None
    match meta:
        case {"Endpoints": {"docker": {"Host": str()}}}:
            return meta
    raise ValueError(f"{META} has no Docker endpoint")


def own_metadata(meta: Mapping[str, Any]) -> Mapping[str, Any]:
    """The part of ``Metadata`` that swarmctl writes; empty for any other context."""
    metadata = meta.get("Metadata")
    own = metadata.get(METADATA_KEY) if isinstance(metadata, dict) else None
    return own if isinstance(own, dict) else {}


def addresses_of(meta: Mapping[str, Any]) -> tuple[str, ...]:
    """The address of the endpoint, then the other ones of the metadata.

    Raises:
        ValueError: one is invalid.
    """
    scheme, _, first = meta["Endpoints"]["docker"]["Host"].partition("://")
    others = own_metadata(meta).get("Addresses", [])
    if scheme != "tcp":
        raise ValueError(f"the endpoint in {META} is not a tcp:// address")
    if not isinstance(others, list) or len(others) > ADDRESSES_MAX:
        raise ValueError(f"{META} must have a list of at most {ADDRESSES_MAX} addresses")
    addresses = [first.rstrip("/"), *others]
    for address in addresses:
        match = _ADDRESS.fullmatch(address) if isinstance(address, str) else None
        if match is None or int(match[1]) not in _PORTS:
            raise ValueError(f"an address in {META} is not of the form host:port")
    return tuple(dict.fromkeys(addresses))


def _archive(data: bytes) -> bytes:
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):  # PowerShell's `>`
        data = data.decode("utf-16", "replace").encode()
        if b"\0" in data:
            raise ValueError("it was saved as text; use --base64 when you redirect it")
    if b"\0" not in data and not data.startswith(_GZIP):
        data = _from_base64(data)
    if data.startswith(_GZIP):
        data = _decompressed(data)
    if data.startswith(b"PK\x03\x04"):
        raise ValueError("it is a zip archive; unpack it and use the tar archive inside")
    if data[257:262] != b"ustar":
        raise ValueError("it is not a tar archive")
    return data


def _from_base64(data: bytes) -> bytes:
    if b"-----BEGIN" in data and b"-----BEGIN CERTIFICATE" not in data[:32]:
        raise ValueError("it is a PEM file, not a tar archive")
    text = re.sub(rb"-----[A-Z ]+-----", b"", data)  # certutil -encode adds these lines
    text = "".join(text.decode("utf-8-sig", "replace").replace("\\n", "").split()).strip("\"'=")
    digits = text.encode().translate(_URL_SAFE)
    try:
        return binascii.a2b_base64(digits + b"=" * (-len(digits) % 4), strict_mode=True)
    except binascii.Error:
        raise ValueError("it is neither a tar archive nor complete base64 text") from None


def _decompressed(data: bytes) -> bytes:
    stream = zlib.decompressobj(wbits=zlib.MAX_WBITS | 16)
    try:
        archive = stream.decompress(data, FILE_BYTES_MAX + 1)
    except zlib.error:
        raise ValueError("its gzip data is damaged") from None
    if len(archive) > FILE_BYTES_MAX:
        raise ValueError("it is larger than 1 MiB after decompression")
    if not stream.eof:
        raise ValueError("it is truncated")
    return archive


def _members(data: bytes) -> dict[str, bytes]:
    """Walks the headers itself: ``TarFile`` would interpret sparse files and extended headers without bounds."""
    wanted = {META, *(_TLS_DIRECTORY + name for name in TLS_FILES)}
    found: dict[str, bytes] = {}
    offset = 0
    for _ in range(MEMBERS_MAX):
        header = data[offset : offset + tarfile.BLOCKSIZE]
        if not header.strip(b"\0"):  # `docker context export` may omit the end marker
            return found
        if len(header) < tarfile.BLOCKSIZE:
            raise ValueError("it is truncated")
        try:
            member = tarfile.TarInfo.frombuf(header, "utf-8", "replace")
        except tarfile.HeaderError:
            raise ValueError("its tar archive is damaged") from None
        name, start = member.name.removeprefix("./"), offset + tarfile.BLOCKSIZE
        if not 0 <= member.size <= len(data) - start:
            raise ValueError("it is truncated")
        if name in wanted:
            if name in found or member.type not in (tarfile.REGTYPE, tarfile.AREGTYPE):
                raise ValueError(f"{name} must occur once, as a regular file")
            found[name] = data[start : start + member.size]
        offset = start + member.size + -member.size % tarfile.BLOCKSIZE
    raise ValueError(f"its tar archive has more than {MEMBERS_MAX} entries")
