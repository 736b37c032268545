"""The hashes of htpasswd files, and the order and the bounds of their checks."""

import asyncio
import base64
from urllib.parse import quote

import pytest

from common.protocol.network_records import HostRecord, ServedRoute
from common.routes.labels import Route
from common.routes.passwords import users_in
from common.system.clock import SystemClock
from worker.router import password_checks
from worker.router.password_checks import CHECKS_MAX, PasswordChecks
from worker.router.password_hashes import matches
from worker.router.rules.auth_script import BUSY, RIGHT, WRONG

PASSWORD = "sésame: a long password, 33 bytes".encode()
HASHES = [
    b"$2y$04$aMqcVRv9XfPey0nZ4hOsv.gslfph8uTZAyvOjiiXlXBVGbh8Ub.3S",
    b"$apr1$e1oasEvJ$a4rSzU.5jPYFMkj0npRBd0",
    b"{SHA}63zsbrTZfZm9TgQCXNCVeZL0dzE=",
    b"$5$K5TfKPqBIkblmgEA$5tcEOSRIgcPABJZ0ORrMt10HyLcGeH88ss7J/ZaG4q.",
    b"$6$rounds=1000$DxLq2pWu2LZqliQ1$VKKekEhfuC.rNhGE/l6hRg.QCqD0G5LQMycyxjXIbREr7LToXHRfaNnu.g9smbyBK.TzcNsDm4Ra9TwB9VCXW1",
    b"U5tJD1DWyFH7k",
    b"$1$CKFsPgbv$YN/ncnw0EaG7vmacL2MGI/",
]
"""Written by htpasswd, and the last one by openssl."""


def test_each_kind_of_hash_in_one_file():
    lines = (b"u%d:%s\r\n" % one for one in enumerate(HASHES))
    users = users_in(b"\xef\xbb\xbf" + b"".join(lines) + b"bob:x\nnginx:" + HASHES[1] + b":comment")
    assert users.plain == (b"bob:x",)
    assert [one.partition(b":")[2] for one in users.hashed] == [*HASHES, HASHES[1]]
    for hashed in HASHES:
        tried = (PASSWORD, b"x" + PASSWORD, PASSWORD + b"\0", b"", hashed)
        assert [matches(one, hashed) for one in tried] == [True, False, False, False, False], hashed


def test_a_plain_list_keeps_a_password_that_looks_like_des():
    assert users_in(b"ann:" + HASHES[5]).plain == (b"ann:" + HASHES[5],)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"a:" + HASHES[0].replace(b"$04", b"$15"), "too slow"),
        (b"a:" + HASHES[4].replace(b"=1000", b"=1000001"), "too slow"),
        (b"a:" + HASHES[4].replace(b"=1000", b"=09999999"), "damaged"),
        (b"a:$y$j9T$salt$hash", "unsupported"),
    ],
)
def test_unusable_hashes(data, message):
    with pytest.raises(ValueError, match=message):
        users_in(data)


ESCAPINGS = {
    "compose": lambda text: text.replace(b"$", b"$$"),
    "compose twice": lambda text: text.replace(b"$", b"$$$$"),
    "shell": lambda text: text.replace(b"$", rb"\$"),
    "compose in a shell": lambda text: text.replace(b"$", rb"\$\$"),
    "PowerShell": lambda text: text.replace(b"$", b"`$"),
    "YAML": lambda text: b" '%s'" % text,
    "JSON": lambda text: b'"%s"' % text.replace(b"/", rb"\/").replace(b"$", rb"\u0024"),
    "URL": lambda text: quote(text, safe="").encode(),
    "URL twice": lambda text: quote(quote(text)).encode(),
    "HTML": lambda text: text.replace(b"$", b"&#36;"),
}


@pytest.mark.parametrize("escaping", ESCAPINGS)
def test_an_escaped_hash_is_restored(escaping):
    for hashed in (*HASHES[:5], HASHES[6]):
        text = ESCAPINGS[escaping](hashed)
        for line in (b"ann:%s" % text, b'"ann:%s"' % text):
            assert users_in(line) == ((), (b"ann:" + hashed,), ())


def test_bcrypt_in_base64_is_restored():
    assert users_in(b"ann:" + base64.b64encode(HASHES[0])).hashed == (b"ann:" + HASHES[0],)


@pytest.mark.parametrize(
    "text",
    ["$7$salt$D", "$P$D", "$pbkdf2-sha256$29000$salt$D", "$md5,rounds=5$salt$$D", "$argon2id$v=19$x", "{SSHA512}D",
     "{CRYPT}U5tJD1DWyFH7k", "{bcrypt}$2a$05$D", "pbkdf2_sha256$1$salt$D", "scrypt:32768:8:1$salt$D", "realm:D",
     "!$6$salt$D", "$2y$05$cut", "$apr1$salt$D,bob:$apr1$salt$D"],
)  # fmt: skip
def test_any_other_hash_admits_no_user(text):
    hashed = text.replace("$D", "$" + "0f" * 16).encode()
    hashed = hashed[:-1] + b"0f" * 16 if hashed.endswith(b"D") else hashed
    for escape in (bytes, *ESCAPINGS.values()):
        plain, usable, (fault,) = users_in(b"bob:x\nann:" + escape(hashed))
        assert (plain, usable, fault[:17]) == ((b"bob:x",), (), "line 2 has a hash")


@pytest.mark.parametrize(
    "password",
    [b"$ecret$1", b"$$1$$abc", b"pa$$word", b"{abc}def", b'"100%24"', rb"a\$b", b"0f" * 16],
)
def test_a_password_stays_as_it_is_written(password):
    assert users_in(b"ann:" + password).plain == (b"ann:" + password,)


def test_plain_marks_a_password():
    assert users_in(b"ann:{PLAIN}" + HASHES[0]) == ((b"ann:" + HASHES[0],), (), ())


def checks_of(directory, *routes, hashed=HASHES[2]):
    """Each route is ``SERVICE/SALT``."""
    served = tuple(
        ServedRoute(
            route=Route(host="a.test", port=80),
            service_id=service,
            salt=salt,
            hashes=(b"ann:" + hashed,),
        )
        for service, salt in (one.split("/") for one in routes)
    )
    checks = PasswordChecks(directory, SystemClock(), lambda: None)
    checks.logins.update({"a.test": HostRecord(host="a.test", routes=served)}, ["a.test"])
    return checks


async def test_a_flood_waits_for_other_services_routes_and_clients(tmp_path, monkeypatch):
    order = []
    monkeypatch.setattr(password_checks, "matches", lambda password, _: order.append(password))
    checks = checks_of(tmp_path, "s/one", "s/two", "t/three")
    asked = [("one", "flood", b"ann:%d" % at) for at in range(20)]
    asked += [
        ("one", "192.0.2.1", b"ann:client"),
        ("two", "", b"ann:route"),
        ("three", "", b"ann:service"),
    ]
    results = await asyncio.gather(*(checks.result(*one) for one in asked))
    assert order[:5] == [b"0", b"service", b"route", b"client", b"1"]
    assert results.count(BUSY) == 20 - CHECKS_MAX[-1]


async def test_a_login_is_known_until_its_hash_changes(tmp_path):
    checks, login = checks_of(tmp_path, "s/one", "s/two"), b"ann:" + PASSWORD
    assert await checks.result("one", "", b"bob:" + PASSWORD) == WRONG
    assert await checks.result("one", "", login) == RIGHT
    assert len(checks_of(tmp_path, "s/one", "s/two").logins.entries_of("a.test")) == 1
    assert checks_of(tmp_path, "s/one", hashed=HASHES[1]).logins.entries_of("a.test") == {}


async def test_a_router_checks_the_cost_again(tmp_path):
    checks = checks_of(tmp_path, "s/one", hashed=HASHES[0].replace(b"$04", b"$31"))
    assert await checks.result("one", "", b"ann:x") == WRONG
