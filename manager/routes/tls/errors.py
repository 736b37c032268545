"""The error of a request to an ACME CA."""


class AcmeError(Exception):
    """Its text is for users, and has no key in it."""

    def __init__(
        self, reason: str, retry_seconds: float = 0.0, *, may_be_issued: bool = False
    ) -> None:
        """``retry_seconds`` is the CA's ``Retry-After``; ``may_be_issued`` says that the CA got the signing request."""
        super().__init__(reason)
        self.retry_seconds, self.may_be_issued = retry_seconds, may_be_issued


class TxtRecordError(AcmeError):
    """The record of a DNS-01 challenge was not written, or did not reach the name servers."""
