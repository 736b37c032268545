"""The users of a route's basic authentication. Routers get digests or hashes, never the passwords. Pure."""

import base64
import codecs
import hashlib
import re
from typing import Final, NamedTuple

USERS_MAX: Final = 100
NAME_BYTES_MAX: Final = 255
"""Of a user with a hash, as in htpasswd."""
BCRYPT_COST_MAX: Final = 14
ROUNDS_MAX: Final = 1_000_000
"""Each of these two takes about a second."""
_LOOKS_HASHED: Final = rb"\$(?:apr1|2[abxy]?|[156]|y|argon2i?d?)\$.+|\{S?SHA\}.+"
_DIGEST: Final = "[./+=0-9A-Za-z_-]{20}"
_OTHER_HASHES: Final = (
    rf"^\$(?:apr1|2[abxy]|argon2i?d?)\$|\$(?:apr1|2[abxy]?|[156]|y|argon2i?d?)\$.*{_DIGEST}"
    rf"|^\$[\w=,-]{{1,40}}\$(?:.*\$)?{_DIGEST}"  # any scheme in the format of crypt
    rf"|^\{{[\w.-]{{2,30}}\}}.*{_DIGEST}|^(?i:\{{(?:crypt|s?sha[0-9]*|s?md5)\}})"  # LDAP, Dovecot
    rf"|^(?:pbkdf2|[bs]crypt|argon2|sha[0-9]|md5)[\w:-]*[$:].*{_DIGEST}"  # Django, Werkzeug
    r"|^[^:]+:[0-9a-f]{32}$|^\*[0-9A-F]{40}$"  # htdigest, MySQL
).encode()
"""Most need a long digest, so that a password such as ``$ecret$1`` stays one."""
_ESCAPE: Final = rb"(?:%(?:25)*|\\x|\\u00)([0-9A-Fa-f]{2})|&#x([0-9A-Fa-f]{2});"
_BCRYPT_IN_BASE64: Final = rb"JDJ[hi5]J[0-9A-Za-z+/]{75}"
"""As Caddy wrote it."""
_EXAMINED_BYTES_MAX: Final = 600
_DIGIT: Final = "[./0-9A-Za-z]"
_DES: Final = rf"{_DIGIT}{{12}}[.26AEIMQUYcgkosw]".encode()
_HASH: Final = (
    rf"\$2[aby]\$(?P<cost>0[4-9]|[1-3][0-9])\${_DIGIT}{{53}}"
    rf"|\$(?:apr1|1)\$[!-#%-9;-~]{{0,8}}\${_DIGIT}{{22}}"
    rf"|\$[56]\$(?:rounds=(?P<rounds>[1-9][0-9]{{3,8}})\$)?(?!rounds=)[!-#%-9;-~]{{0,16}}\$(?:{_DIGIT}{{43}}){{1,2}}"
    r"|\{SHA\}[0-9A-Za-z+/]{27}="
).encode()


class Users(NamedTuple):
    """The lines of a secret."""

    plain: tuple[bytes, ...] = ()
    """``USER:PASSWORD``"""
    hashed: tuple[bytes, ...] = ()
    """``USER:HASH``"""
    skipped: tuple[str, ...] = ()
    """Why lines admit no user. Releases up to 0.4.0 took them for passwords, so they must not lock the others out."""


def users_in(data: bytes) -> Users:
    """The users of a list of passwords or of an htpasswd file, without blank lines and comments.

    A hash of DES crypt looks like a password of 13 characters, so it counts as one only beside other hashes.

    Raises:
        ValueError: says what is wrong, without quoting the secret.
    """
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or b"\0" in data:
        raise ValueError("it is UTF-16 or binary: save it as UTF-8")
    stripped = (line.strip() for line in data.removeprefix(codecs.BOM_UTF8).splitlines())
    lines = {at: line for at, line in enumerate(stripped, 1) if line and not line.startswith(b"#")}
    if not 0 < len(lines) <= USERS_MAX:
        raise ValueError(f"it must have from 1 to {USERS_MAX} lines of USER:PASSWORD")
    hashes = {number: _hash_in(line.partition(b":")[2]) for number, line in lines.items()}
    plain, hashed, skipped = [], dict[bytes, bytes](), []
    for number, line in lines.items():
        user, _, password = line.partition(b":")
        if not (user and password.removeprefix(b"{PLAIN}")):
            raise ValueError(f"line {number} is not USER:PASSWORD")
        if not (hashes[number] or (any(hashes.values()) and re.fullmatch(_DES, password))):
            plain.append(user + b":" + password.removeprefix(b"{PLAIN}"))
            continue
        user = user.lstrip(b"\"'") if line.endswith((b'"', b"'")) else user
        # nginx allows a comment after it.
        entry = user + b":" + (hashes[number] or password).partition(b":")[0]
        if not (fault := "repeats a user" if user in hashed else hash_fault(entry)):
            hashed[user] = entry
        else:
            skipped.append(f"line {number} {fault}")
    if not (plain or hashed):
        raise ValueError(skipped[0])
    return Users(tuple(plain), tuple(hashed.values()), tuple(skipped))


def _hash_in(password: bytes) -> bytes:
    """The hash without the escapes of compose files, shells, URLs, JSON and HTML; empty if this is a password."""
    if password.startswith(b"{PLAIN}"):
        return b""
    # The salt of a valid hash may have characters that look like escapes.
    if re.fullmatch(_HASH, password.partition(b":")[0]):
        return password
    text = password[:_EXAMINED_BYTES_MAX].replace(b"&#36;", b"$").replace(b"&dollar;", b"$")
    text = re.sub(_ESCAPE, lambda found: bytes([int(found[1] or found[2], 16)]), text)
    text = re.sub(rb"\$+", b"$", text.translate(None, b"\\\"'`")).strip()
    if re.fullmatch(_BCRYPT_IN_BASE64, text):
        return base64.b64decode(text)
    return text if re.fullmatch(_LOOKS_HASHED, password) or re.search(_OTHER_HASHES, text) else b""


def hash_fault(entry: bytes) -> str:
    """Why a router would not verify ``USER:HASH``; "" if it would."""
    user, _, hashed = entry.partition(b":")
    if len(user) > NAME_BYTES_MAX:
        return f"has a user name of more than {NAME_BYTES_MAX} bytes"
    if (found := re.fullmatch(_HASH + b"|" + _DES, hashed)) is None:
        return (
            "has a hash that is damaged or of an unsupported kind: write it with htpasswd -B, "
            "or put {PLAIN} before a password that looks like a hash"
        )
    if int(found["cost"] or 0) > BCRYPT_COST_MAX or int(found["rounds"] or 0) > ROUNDS_MAX:
        return f"has a hash that is too slow: the limits are the cost {BCRYPT_COST_MAX}, and {ROUNDS_MAX} rounds"
    return ""


def salt_of(secret_id: str, route_name: str) -> str:
    """Makes a digest valid for one route only."""
    return hashlib.sha256(f"{secret_id} {route_name}".encode()).hexdigest()[:32]


def digest_of(user: bytes, salt: str) -> str:
    """What a router computes from the ``Authorization`` header of that user."""
    return hashlib.sha256(user + b":" + salt.encode()).hexdigest().upper()
