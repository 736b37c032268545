"""Limits how far a project may expand.

Aliases, variables, ``extends``, ``include``, ``env_file``, ``volumes_from`` and port ranges each multiply what a file
says, so a limit on the size of files does not bound memory or time.
"""

from typing import Any, Final

VALUES_MAX: Final = 300_000
CHARACTERS_MAX: Final = 16 * 1024 * 1024


class BudgetError(Exception):
    """The project is too large."""


class Budget:
    """What one stage of loading may still produce."""

    def __init__(self) -> None:
        self._values, self._characters = VALUES_MAX, CHARACTERS_MAX

    def spend(self, values: int = 0, characters: int = 0) -> None:
        """Accounts for values and text, if possible before they are created.

        Raises:
            BudgetError: the budget is used up.
        """
        self._values -= values
        self._characters -= characters
        if self._values < 0:
            raise BudgetError(f"the project expands to more than {VALUES_MAX} values")
        if self._characters < 0:
            raise BudgetError(f"the project expands to more than {CHARACTERS_MAX} characters")

    def spend_on(self, value: Any) -> None:  # noqa: ANN401 - JSON
        """Accounts for a JSON value, in which shared parts count each time.

        Raises:
            BudgetError: the budget is used up.
        """
        if isinstance(value, dict):
            self.spend(1, sum(map(len, value)))
            value = list(value.values())
        if isinstance(value, list):
            for item in value:
                self.spend_on(item)
        else:
            self.spend(1, len(value) if isinstance(value, str) else 0)
