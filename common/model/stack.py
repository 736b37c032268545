"""The releases of a stack."""

from dataclasses import dataclass

from common.model.meta import Stored


@dataclass(frozen=True, slots=True, kw_only=True)
class Stack(Stored):
    """A stack; its id is its name."""
