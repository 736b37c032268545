"""The error of a part of the data path that could set up some networks, but not others."""

from collections.abc import Mapping

from common.errors import SystemFailureError


class NetworksError(SystemFailureError):
    """The node cannot serve the networks in ``causes``, which is keyed by their ids."""

    def __init__(self, message: str, causes: Mapping[str, str]) -> None:
        super().__init__(message)
        self.causes = dict(causes)
