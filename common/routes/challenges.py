"""What the leader and the routers agree on about HTTP-01 challenges (RFC 8555)."""

from typing import Final

CHALLENGE_PATH: Final = "/.well-known/acme-challenge/"
TOKEN_PATTERN: Final = "[A-Za-z0-9_-]+"  # noqa: S105 - no secret
CHECK_PREFIX: Final = "swarmd-check-"
"""Starts the tokens with which the leader checks a name. Routers answer them all, so a check needs no write."""
