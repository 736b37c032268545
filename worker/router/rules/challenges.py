"""Answers the swarm's own HTTP-01 challenges (RFC 8555). Those of an application reach its tasks. Pure."""

from typing import Final

from common.routes.challenges import CHALLENGE_PATH, TOKEN_PATTERN
from worker.router import maps

_LAST_SEGMENT: Final = "path,field(-1,/)"
_THUMBPRINT: Final = f"var(txn.host),concat(/,txn.token,/),map_beg({maps.CHALLENGES})"
CHALLENGE_RULE: Final = (
    f'return status 200 content-type text/plain lf-string "%[{_LAST_SEGMENT}].%[{_THUMBPRINT}]" '
    f"hdr cache-control no-store if {{ path_reg '^{CHALLENGE_PATH}{TOKEN_PATTERN}$' }} "
    f"{{ {_LAST_SEGMENT},set-var(txn.token) -m found }} {{ {_THUMBPRINT} -m found }}"
)
"""Needs ``txn.host``. It sets its variable in a condition, so that other requests pay for the first condition only."""
