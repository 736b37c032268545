"""Reads the provider's options from its secret. Pure.

No message quotes any part of the secret: what looks like a misspelled name may be a token.
"""

import re
from collections.abc import Mapping
from typing import Final

from common.errors import InvalidInputError
from common.text.assignments import QUOTED, decode_text, parse_value
from manager.routes.dns.interfaces import Account
from manager.routes.routers import routing_of
from manager.store.state import State

SECRET_BYTES_MAX: Final = 32 * 1024
_ASSIGNMENT: Final = re.compile(r"(?:export\s+)?(?:--)?([A-Za-z][\w-]*)\s*=(.*)", re.ASCII)
_TOKEN: Final = re.compile(r"(?!auth[_-]|lexicon_)[\w.:,+/~-]+={0,2}", re.ASCII | re.IGNORECASE)
"""It may end with the padding of Base64."""
_FORMAT_HINT: Final = "write one NAME=VALUE on each line, such as auth_token=TOKEN"


def account_of(state: State) -> Account | None:
    """The swarm's provider. If its secret is missing, it has no options, and every request is refused."""
    settings = routing_of(state).dns
    if not settings.provider:
        return None
    secret = state.secrets.get(settings.secret_id)
    options = parse_options(settings.provider, secret.spec.data) if secret else {}
    return Account(provider=settings.provider, options=options)


def parse_options(provider: str, data: bytes) -> Mapping[str, str]:
    """The options in lines of ``NAME=VALUE``, in their order and by lexicon's names. A token alone is ``auth_token``.

    Raises:
        InvalidInputError: the format is wrong. ``LexiconProvider.check_options`` checks the names.
    """
    text = decode_text(data, "the DNS secret", SECRET_BYTES_MAX)
    numbered = enumerate(map(str.strip, text.splitlines()), 1)
    lines = {number: line for number, line in numbered if line and not line.startswith("#")}
    if not lines:
        raise InvalidInputError("the DNS secret has no options", hint=_FORMAT_HINT)
    if len(lines) == 1 and _TOKEN.fullmatch(token := parse_value(*lines.values())):
        return {"auth_token": token}
    options: dict[str, str] = {}
    for number, line in lines.items():
        where = f"line {number} of the DNS secret"
        if (match := _ASSIGNMENT.fullmatch(line)) is None:
            raise InvalidInputError(f"{where} is not NAME=VALUE", hint=_FORMAT_HINT)
        name = match[1].lower().replace("-", "_").removeprefix(f"lexicon_{provider}_")
        value = parse_value(match[2])
        if fault := _fault(match[2].strip(), value):
            raise InvalidInputError(f"{where} {fault}")
        if options.setdefault(name, value) != value:
            raise InvalidInputError(f"{where} repeats an option with another value")
    return options


def _fault(written: str, value: str) -> str:
    if not value:
        return "has no value"
    if not value.isprintable():
        return "has an invisible character"
    if written[0] in "'\"“”„‘’" and not QUOTED.fullmatch(written):  # noqa: RUF001 - from a word processor
        return "has a quote that is not closed, or not a plain one"
    return ""
