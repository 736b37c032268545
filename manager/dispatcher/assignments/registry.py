"""The assignment kinds that the dispatcher sends besides tasks."""

from typing import Final

from manager.dispatcher.assignments import volumes

KINDS: Final = (volumes.KIND,)
