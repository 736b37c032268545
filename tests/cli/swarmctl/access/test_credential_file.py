"""Reading credential files as they arrive, and refusing damaged or hostile ones."""

import base64
import gzip
import io
import json
import tarfile
from pathlib import Path

import pytest

from cli.swarmctl.access.credential_file import CredentialFile, decode, encode, load
from cli.swarmctl.access.rights_flags import lifetime
from common.errors import InvalidInputError

KEY = b"-----BEGIN PRIVATE KEY-----\nTOPSECRET\n-----END PRIVATE KEY-----\n"
FILE = CredentialFile("ci", ("a.test:2376", "[fd00::1]:2376"), b"ca", b"cert", KEY, "id", "then")
TAR = encode(FILE)
TEXT = base64.encodebytes(TAR)
with tarfile.open(fileobj=io.BytesIO(TAR)) as _archive:
    MEMBERS = {one.name: _archive.extractfile(one).read() for one in _archive}


def tar(members: dict[str, bytes | None], *extra: tarfile.TarInfo, prefix: str = "") -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in (MEMBERS | members).items():
            if data is not None:
                member = tarfile.TarInfo(prefix + name)
                member.size, member.mtime = len(data), 1.5  # needs an extended header
                archive.addfile(member, io.BytesIO(data))
        for member in extra:
            archive.addfile(member)
    return buffer.getvalue()


def link(name: str) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.type, member.linkname = tarfile.SYMTYPE, "elsewhere"
    return member


def meta(host: object = "tcp://a:1", addresses: object = ()) -> bytes:
    own = {"swarmd": {"Addresses": addresses}}
    text = json.dumps({"Endpoints": {"docker": {"Host": host}}, "Metadata": own})
    return tar({"meta.json": text.encode()})


FORMS = {
    "tar": TAR,
    "exported by docker, without an end marker": TAR[:-1024],
    "gzip": gzip.compress(TAR),
    "one line": base64.b64encode(TAR),
    "wrapped with CRLF and a BOM": b"\xef\xbb\xbf" + TEXT.replace(b"\n", b"\r\n"),
    "line breaks that became spaces": TEXT.replace(b"\n", b" "),
    "quoted, with escaped line breaks": json.dumps(TEXT.decode()).encode(),
    "UTF-16": TEXT.decode().encode("utf-16"),
    "certutil": b"-----BEGIN CERTIFICATE-----\n" + TEXT + b"-----END CERTIFICATE-----\n",
    "URL-safe gzip without padding": base64.urlsafe_b64encode(gzip.compress(TAR)).rstrip(b"="),
    "packed again": tar({"../other": b"ignored"}, prefix="./"),
}


@pytest.mark.parametrize("form", FORMS)
def test_reads_each_form(form: str, tmp_path: Path) -> None:
    (path := tmp_path / "file").write_bytes(FORMS[form])
    assert load(str(path), "--access") == FILE


def test_reads_text_and_connection_files() -> None:
    assert load(TEXT.decode(), "SWARM_ACCESS") == FILE
    connection = CredentialFile("prod", ("a.test:1",), b"ca")
    assert decode(encode(connection)) == connection
    assert "TOPSECRET" not in repr(FILE)


DAMAGE = {
    "empty": (b"\n", "it is empty"),
    "huge": (TAR + bytes(2**20), "larger than 1 MiB"),
    "gzip bomb": (gzip.compress(TAR + bytes(2**21)), "after decompression"),
    "cut gzip": (gzip.compress(TAR)[:-9], "truncated"),
    "bad gzip": (b"\x1f\x8b" + TAR, "gzip data is damaged"),
    "cut in a file": (TAR[:600], "truncated"),
    "cut between files": (TAR[:2048], "cert.pem is missing"),
    "cut text": (TEXT[:770], "truncated"),
    "bad header": (b"x" + TAR[1:], "tar archive is damaged"),
    "masked text": (TEXT[:500] + b"***" + TEXT[500:], "neither a tar archive nor"),
    "only the key": (KEY, "PEM file"),
    "zip": (b"PK\x03\x04\0", "zip archive"),
    "redirected by PowerShell": (TAR.decode().encode("utf-16"), "use --base64"),
    "no meta.json": (tar({"meta.json": None}), "meta.json is missing"),
    "no CA": (tar({"tls/docker/ca.pem": None}), "ca.pem is missing"),
    "no key": (tar({"tls/docker/key.pem": None}), "key.pem is missing"),
    "a link": (tar({"tls/docker/key.pem": None}, link("tls/docker/key.pem")), "regular file"),
    "a duplicate": (tar({}, tarfile.TarInfo("meta.json")), "must occur once"),
    "many entries": (tar({str(n): b"" for n in range(40)}), "more than 32 entries"),
    "deep JSON": (tar({"meta.json": b"[" * 100_000}), "not valid JSON"),
    "no endpoint": (meta(host=1), "no Docker endpoint"),
    "a socket": (meta(host="unix:///x.sock"), "not a tcp:// address"),
    "a header in an address": (meta(addresses=["a\r\nX: TOPSECRET:1"]), "host:port"),
    "a port out of range": (meta(addresses=["a:65536"]), "host:port"),
    "many addresses": (meta(addresses=["a:1"] * 65), "at most 64"),
}


@pytest.mark.parametrize("case", DAMAGE)
def test_names_the_damage_and_quotes_nothing(case: str, tmp_path: Path) -> None:
    data, message = DAMAGE[case]
    (path := tmp_path / "file").write_bytes(data)
    with pytest.raises(InvalidInputError, match=message) as raised:
        load(str(path), "--access")
    assert "TOPSECRET" not in str(raised.value)


@pytest.mark.parametrize("value", [KEY.decode(), TEXT[:76].decode(), TEXT[:901].decode()])
def test_a_value_that_may_be_secret_is_not_shown(value: str) -> None:
    with pytest.raises(InvalidInputError, match="SWARM_ACCESS: ") as raised:
        load(value, "SWARM_ACCESS")
    assert value[:20] not in str(raised.value)


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match=r"ci\.tar: No such file"):
        load(str(tmp_path / "ci.tar"), "--access")


def test_lifetimes() -> None:
    assert [lifetime(text) // 10**9 for text in ("90d", "1d12h", "30m")] == [7776000, 129600, 1800]
    for text in ("0", "0d", "-1h", "90", "d", "1w", "", "2d-1h"):
        with pytest.raises(ValueError, match="invalid lifetime"):
            lifetime(text)
