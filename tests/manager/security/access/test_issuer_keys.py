"""The cache of signing keys, against a mock issuer that rotates them, fails or misbehaves."""

import asyncio
from dataclasses import replace

import pytest
from yarl import URL

from common.errors import UnauthorizedError, UnavailableError
from common.model.access import TrustSpec
from manager.security.access import issuer_keys
from manager.security.access.issuer_keys import IssuerKeys, proxy_for
from tests.support.fake_clock import FakeClock
from tests.support.mock_issuer import DISCOVERY, KEYS, jwk, mock_issuer, private_key
from tests.support.web_certificates import WebAuthority


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def issuer(clock):
    with mock_issuer(clock.now) as made:
        yield made


@pytest.fixture
def key(clock, issuer):
    keys = IssuerKeys(clock)
    return lambda name: keys.key(TrustSpec(issuer=issuer.url), name)


async def test_unknown_key_ids_reload_once_per_pause(clock, issuer, key):
    assert await key("one") == private_key("one").public_key()
    issuer.publish("two")
    with pytest.raises(UnauthorizedError, match="try again in a minute"):
        await key("two")
    clock.skip(issuer_keys.RELOAD_PAUSE_SECONDS)
    found = await asyncio.gather(*map(key, ["two", *"abcdef", "one"]), return_exceptions=True)
    assert found[0] == private_key("two").public_key()
    assert {type(one) for one in found[1:-1]} == {UnauthorizedError}
    assert issuer.requests == [DISCOVERY, KEYS] * 2


async def test_a_withdrawn_key_expires(clock, issuer, key):
    await key("one")
    issuer.publish()
    clock.skip(issuer_keys.FRESH_SECONDS + 1)
    with pytest.raises(UnauthorizedError):
        await key("one")


async def test_keys_outlast_an_outage_for_a_day(clock, issuer, key):
    known = await key("one")
    issuer.responses[DISCOVERY] = 500
    clock.skip(issuer_keys.STALE_SECONDS_MAX)
    assert await key("one") == known
    clock.skip(1)
    with pytest.raises(UnavailableError, match="status 500"):
        await key("one")
    assert len(issuer.requests) == 3


async def test_a_cancelled_login_does_not_abort_the_fetch(issuer, key):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(key("one"), 1e-6)
    await key("one")
    assert issuer.requests == [DISCOVERY, KEYS]


HOSTILE = {
    "a redirect": (DISCOVERY, 302, "status 302"),
    "another issuer": (DISCOVERY, {"issuer": "http://127.0.0.1"}, "names another issuer"),
    "a large response": (KEYS, b" " * 300_000, "too large"),
    "deep nesting": (KEYS, b"[" * 100_000, "not a JSON object"),
    "no list": (KEYS, {"keys": "one"}, "not a list"),
    "many keys": (KEYS, {"keys": [{}] * 65}, "at most 64"),
}


@pytest.mark.parametrize(("path", "response", "message"), HOSTILE.values(), ids=HOSTILE)
async def test_an_issuer_that_responds_with(issuer, key, path, response, message):
    issuer.responses[path] = response
    with pytest.raises(UnavailableError, match=message):
        await key("one")
    assert issuer.requests[-1] == path


async def test_keys_are_fetched_only_from_the_issuer(clock, issuer, key):
    with mock_issuer(clock.now) as other:
        issuer.responses[DISCOVERY]["jwks_uri"] = other.url + KEYS
        with pytest.raises(UnavailableError, match="own host and port"):
            await key("one")
    assert other.requests == []


async def test_a_silent_issuer_times_out(clock, issuer):
    issuer.responses[DISCOVERY] = None
    with pytest.raises(UnavailableError, match="timed out"):
        await IssuerKeys(clock, fetch_seconds=0.05).key(TrustSpec(issuer=issuer.url), "one")


async def test_unusable_keys_are_skipped(issuer, key):
    unusable = [
        jwk("weak"),
        jwk("one") | {"kid": "encryption", "use": "enc"},
        jwk("one") | {"kid": "damaged", "n": "!"},
        {"kty": "oct", "kid": "symmetric", "k": "AAAA"},
    ]
    issuer.responses[KEYS] = {"keys": [None, {"kid": []}, *unusable, jwk("one")]}
    assert await key("one") == private_key("one").public_key()
    for one in unusable:
        with pytest.raises(UnauthorizedError):
            await key(one["kid"])


async def test_a_ca_applies_only_to_its_own_rules(clock, tmp_path):
    authority, keys = WebAuthority(tmp_path), IssuerKeys(clock)
    with mock_issuer(clock.now, authority.serving("localhost")) as issuer:
        spec = TrustSpec(issuer=issuer.url, issuer_ca=authority.file.read_text())
        assert await keys.key(spec, "one") == private_key("one").public_key()
        with pytest.raises(UnavailableError, match="certificate verification failed"):
            await keys.key(replace(spec, issuer_ca=""), "one")


def test_the_proxy_comes_from_the_environment(monkeypatch):
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", ".corp.test")
    hosts = ("issuer.test", "gitlab.corp.test", "localhost")
    proxies = [proxy_for(URL(f"https://{host}")) for host in hosts]
    assert proxies == ["http://proxy.test:3128", None, None]
