"""Commands that the daemon's release does not have."""

import pytest

from tests.support.unix_api import Answer


@pytest.mark.parametrize(
    ("endpoint", "words"),
    [
        ("POST /swarmd/addresses", "swarm set-address --advertise-addr eth0"),
        ("DELETE /swarmd/access/credentials/ci", "access revoke ci"),
    ],
)
def test_the_error_says_to_upgrade(api, run, endpoint, words):
    api.answer(endpoint, Answer(status=404, body={"message": "page not found"}))
    code, _, errors = run(*words.split())
    assert (code, "upgrade swarmd" in errors) == (1, True)
