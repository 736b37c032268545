"""Docker's credential helpers: programs named ``docker-credential-NAME`` that store passwords."""

import json
import shutil
from typing import Final

from common.errors import InvalidInputError, SystemFailureError
from common.images.registry_auth import ANONYMOUS, Credentials
from common.text.plain_text import plain

HELPER_SECONDS_MAX: Final = 15.0
"""Timeout of a helper; some prompt the user for a passphrase."""
TOKEN_USER: Final = "<token>"  # noqa: S105 - a user name
"""The user name that marks an identity token."""
SHOWN_CHARACTERS_MAX: Final = 500
_NOT_FOUND: Final = "credentials not found"


class CredentialHelper:
    """A credential helper."""

    def __init__(self, name: str, *, seconds_max: float = HELPER_SECONDS_MAX) -> None:
        if not name or "/" in name:
            raise InvalidInputError(f"invalid credential helper name: {name!r}")
        self.program = f"docker-credential-{name}"
        self._seconds_max = seconds_max

    def get(self, server: str) -> Credentials:
        """The credentials for a server; anonymous if it has none.

        Raises:
            SystemFailureError: the helper is not installed, fails or times out.
        """
        answer = self._ask("get", server)
        if answer is None:
            return ANONYMOUS
        try:
            found = json.loads(answer)
            user, secret = found.get("Username") or "", found["Secret"]
        except (ValueError, KeyError, TypeError, AttributeError):
            raise SystemFailureError(f"{self.program} get: unexpected output") from None
        if user == TOKEN_USER:
            return Credentials(identity_token=str(secret), server_address=server)
        return Credentials(username=str(user), password=str(secret), server_address=server)

    def store(self, credentials: Credentials) -> None:
        """Stores credentials.

        Raises:
            SystemFailureError: as ``get``.
        """
        token = credentials.identity_token
        given = {
            "ServerURL": credentials.server_address,
            "Username": TOKEN_USER if token else credentials.username,
            "Secret": token or credentials.password,
        }
        self._ask("store", json.dumps(given), secret=given["Secret"])

    def erase(self, server: str) -> None:
        """Erases the credentials for a server, if any.

        Raises:
            SystemFailureError: as ``get``.
        """
        self._ask("erase", server)

    def _ask(self, action: str, text: str, *, secret: str = "") -> str | None:
        """Runs the helper; None if it has no such credentials."""
        import subprocess  # noqa: PLC0415 - slow to load, rarely needed

        program = shutil.which(self.program)
        if program is None:
            raise SystemFailureError(
                f"the credential helper {self.program} is not installed",
                hint="install it, or remove it from Docker's config.json",
            )
        try:
            done = subprocess.run(
                [program, action],
                input=text.encode(),
                stdout=subprocess.PIPE,
                timeout=self._seconds_max,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise SystemFailureError(
                f"{self.program} {action} timed out after {self._seconds_max:g} seconds"
            ) from None
        except OSError as error:
            raise SystemFailureError(f"cannot run {program}: {error.strerror}") from None
        answer = done.stdout.decode(errors="replace")
        if done.returncode == 0:
            return answer
        if _NOT_FOUND in answer.lower():
            return None
        reason = plain(answer.strip())[:SHOWN_CHARACTERS_MAX] or f"exit code {done.returncode}"
        for shown in filter(None, (json.dumps(secret)[1:-1], secret)):
            reason = reason.replace(shown, "***")
        raise SystemFailureError(f"{self.program} {action} failed: {reason}")
