"""Orders certificates (RFC 8555) and asks for renewal windows (RFC 9773) with the ``acme`` library.

The library is synchronous, so each call has a thread. Polling is done here: the library's cannot be cancelled, and
drops ``Retry-After`` from errors.
"""

import asyncio
import concurrent.futures
import logging
import ssl
import threading
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, Final, TypeVar

import requests
from acme import challenges, client, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from josepy.errors import Error as JoseError
from josepy.interfaces import JSONDeSerializable
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from requests.adapters import HTTPAdapter
from typing_extensions import override
from yarl import URL

from common.errors import InvalidInputError
from common.model.routes import AcmeSettings, Certificate, Source
from common.network.http_proxy import proxy_for
from common.pki.web_tls import client_context
from common.system.clock import SystemClock
from common.version import VERSION
from manager.routes.acme_steps import RENEWAL_INFO_SECONDS, RenewalInfo
from manager.routes.tls.errors import AcmeError
from manager.routes.tls.keys import base64url, new_key, pem_of
from manager.routes.tls.pem_files import read_certificate

REQUEST_SECONDS_MAX: Final = 20
ORDER_SECONDS_MAX: Final = 180.0
NONCE_ATTEMPTS_MAX: Final = 10
"""The library sends each of them twice."""
POLL_SECONDS: Final = (0.25, 5.0)
"""The first and the longest pause without a ``Retry-After``."""
_BROKEN: Final = (errors.Error, JoseError, ValueError, KeyError, TypeError, AttributeError)
"""What the library raises for a response that is not as RFC 8555 says."""
_CLOCK: Final = SystemClock()
"""A CA's dates are in real time."""
T = TypeVar("T")
logging.getLogger("acme").setLevel(logging.INFO)  # at DEBUG it logs whole requests


async def order(settings: AcmeSettings, host: str, replaces: Certificate | None) -> Certificate:
    """A certificate for one name, with a new key; raises ``AcmeError``."""
    return await _in_thread(settings, lambda session: session.order(host, replaces))


async def renewal_info(settings: AcmeSettings, certificate: Certificate) -> RenewalInfo:
    """The CA's renewal window, if it has any; raises ``AcmeError``."""
    return await _in_thread(settings, lambda session: session.renewal_info(certificate))


async def _in_thread(settings: AcmeSettings, work: Callable[["_Session"], T]) -> T:
    """A daemon thread, so that a silent CA does not delay a shutdown. Once cancelled, it sends no more requests."""
    session, outcome = _Session(settings), concurrent.futures.Future[T]()

    def run() -> None:
        if outcome.set_running_or_notify_cancel():
            try:
                outcome.set_result(session.run(work))
            except Exception as error:  # noqa: BLE001 - handed to the caller
                outcome.set_exception(error)

    threading.Thread(target=run, name="acme", daemon=True).start()
    try:
        async with asyncio.timeout(ORDER_SECONDS_MAX):
            return await asyncio.wrap_future(outcome)
    except TimeoutError:
        raise session.error(f"the CA has not finished within {ORDER_SECONDS_MAX:g} s") from None
    finally:
        session.cancelled.set()


class _NewOrder(messages.NewOrder):
    replaces: str | None = field("replaces", omitempty=True)


class _Adapter(HTTPAdapter):
    """Trusts the CAs of our TLS context, and not those that ``requests`` brings."""

    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__()
        self._context = context

    @override
    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> Any:
        host, _ = super().build_connection_pool_key_attributes(*args, **kwargs)
        return host, {"ssl_context": self._context, "cert_reqs": "CERT_REQUIRED"}

    @override
    def cert_verify(self, *args: Any, **kwargs: Any) -> None:
        """Would add the bundle of ``requests`` to the context."""

    @override
    def close(self) -> None:
        """urllib3 would leave the connections to the garbage collector."""
        for pools in (one.pools for one in (self.poolmanager, *self.proxy_manager.values())):
            for key in pools.keys():  # noqa: SIM118 - it cannot be iterated
                pools[key].close()
        super().close()


class _Session:
    """The requests of one call."""

    def __init__(self, settings: AcmeSettings) -> None:
        self._settings = settings
        self.cancelled = threading.Event()
        self._retry_seconds = 0.0
        """Of the last response."""
        self._last_status = 0
        self._is_finalized = False
        key = serialization.load_pem_private_key(settings.account_key, password=None)
        self._key = JWKEC(key=key)
        self._net = client.ClientNetwork(
            self._key, alg=ES256, user_agent=f"swarmd/{VERSION}", timeout=REQUEST_SECONDS_MAX
        )
        self._directory = messages.Directory({})

    def run(self, work: Callable[["_Session"], T]) -> T:
        """Reads the directory, does the work, and explains its errors."""
        url = URL(self._settings.directory)
        with self._net.session as http:
            http.trust_env = False  # it would send ~/.netrc
            http.proxies = {"https": proxy} if (proxy := proxy_for(url)) else {}
            http.adapters.clear()  # RFC 8555 allows only HTTPS
            http.mount("https://", _Adapter(client_context(cadata=self._settings.ca or None)))
            http.hooks["response"].append(self._note)
            try:
                self._directory = client.ClientV2.get_directory(str(url), self._net)
                return work(self)
            except messages.Error as error:
                raise self.error(f"the CA refused the request: {_explained(error)}") from None
            except requests.RequestException as error:
                raise self.error(_unreachable(url, error)) from None
            except _BROKEN as error:
                raise self.error(
                    f"unexpected response from {url.host} (status {self._last_status}, "
                    f"{type(error).__name__}): is {url} an ACME directory that is up?"
                ) from None

    def error(self, reason: str) -> AcmeError:
        """The error of this session."""
        return AcmeError(reason, self._retry_seconds, may_be_issued=self._is_finalized)

    def renewal_info(self, certificate: Certificate) -> RenewalInfo:
        """As the module's function."""
        if not (identifier := self._renewal_id(certificate)):
            return RenewalInfo()
        response = self._net.get(f"{self._directory['renewalInfo'].rstrip('/')}/{identifier}")
        window = messages.RenewalInfo.from_json(response.json()).suggested_window
        if window.end <= window.start:
            raise self.error("the CA's renewal window ends before it starts")
        moments = window.start.timestamp(), window.end.timestamp()
        return RenewalInfo(moments, self._retry_seconds or RENEWAL_INFO_SECONDS)

    def order(self, host: str, replaces: Certificate | None) -> Certificate:
        """As the module's function. Routers answer the challenge without knowing of the order."""
        self._register()
        response = self._new_order(host, self._renewal_id(replaces) if replaces else "")
        url, placed = response.headers["Location"], messages.Order.from_json(response.json())
        for authorization in placed.authorizations:
            self._authorize(authorization)
        self._poll(url, "pending")
        key, names = new_key(), x509.SubjectAlternativeName([x509.DNSName(host)])
        request = x509.CertificateSigningRequestBuilder(x509.Name([]))
        signed = request.add_extension(names, critical=True).sign(key, hashes.SHA256())
        files = self._post(self._finalize(url, placed.finalize, signed), None).content, pem_of(key)
        try:
            new, hosts = read_certificate(
                files, Source.ACME, self._settings.directory, _CLOCK.now()
            )
        except InvalidInputError as error:
            raise self.error(f"cannot use the CA's certificate: {error.message}") from None
        if host not in hosts:
            raise self.error("the CA's certificate is for another name")
        return new

    def _register(self) -> None:
        """The CA returns the account of a key that it knows, so the key is all that has to be stored."""
        settings, binding = self._settings, None
        if settings.eab_key_id:
            binding = messages.ExternalAccountBinding.from_data(
                self._key.public_key(), settings.eab_key_id, settings.eab_hmac, self._directory
            )
        wanted = messages.NewRegistration.from_data(
            email=settings.email, terms_of_service_agreed=True, external_account_binding=binding
        )
        response = self._post(self._directory["newAccount"], wanted)
        url, account = (
            response.headers["Location"],
            messages.Registration.from_json(response.json()),
        )
        self._net.account = messages.RegistrationResource(uri=url, body=account)
        if account.contact and account.contact != wanted.contact:  # some CAs store none
            self._post(url, messages.UpdateRegistration(contact=wanted.contact))

    def _new_order(self, host: str, replaces: str) -> requests.Response:
        names = [messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=host)]
        wanted = _NewOrder(identifiers=names, replaces=replaces or None)
        try:
            return self._post(self._directory["newOrder"], wanted)
        except (messages.Error, errors.ConflictError):
            # After a restore or an interrupted order, the certificate may be replaced already.
            if not replaces or self._last_status not in (400, 403, 404, 409):
                raise
        return self._new_order(host, "")

    def _authorize(self, url: str) -> None:
        found = messages.Authorization.from_json(self._post(url, None).json())
        if found.status == messages.STATUS_PENDING:
            offered = [one for one in found.challenges if isinstance(one.chall, challenges.HTTP01)]
            if not offered:
                raise self.error("the CA offers no HTTP-01 challenge for this name")
            self._post(offered[0].uri, offered[0].chall.response(self._key))
            found = messages.Authorization.from_json(self._poll(url, "pending"))
        if found.status != messages.STATUS_VALID:
            cause = next((one.error for one in found.challenges or () if one.error), None)
            raise self.error(f"the CA could not validate the name: {_explained(cause)}")

    def _finalize(self, url: str, at: str, request: x509.CertificateSigningRequest) -> str:
        """Returns the URL of the certificate."""
        self._is_finalized = True
        try:
            self._post(at, messages.CertificateRequest(csr=request))
        except messages.Error:
            self._is_finalized = self._last_status >= HTTPStatus.INTERNAL_SERVER_ERROR
            raise
        done: messages.Order = messages.Order.from_json(self._poll(url, "ready", "processing"))
        if done.status != messages.STATUS_VALID:
            self._is_finalized = False
            raise self.error(f"the CA has issued no certificate: {_explained(done.error)}")
        if not done.certificate:
            raise self.error("the CA's valid order has no certificate")
        return done.certificate

    def _poll(self, url: str, *waiting: str) -> Any:  # noqa: ANN401 - JSON
        """Gets an object until it has another status. The call's timeout ends it."""
        pause, longest = POLL_SECONDS
        while (found := self._post(url, None).json())["status"] in waiting:
            self.cancelled.wait(min(max(self._retry_seconds, pause), ORDER_SECONDS_MAX))
            pause = min(2 * pause, longest)
        return found

    def _post(self, url: str, body: JSONDeSerializable | None) -> requests.Response:
        for _ in range(NONCE_ATTEMPTS_MAX):
            if self.cancelled.is_set():
                raise self.error("the order was cancelled")
            try:
                return self._net.post(url, body, new_nonce_url=self._directory["newNonce"])
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        raise self.error("the CA has rejected every nonce")

    def _note(self, response: requests.Response, **_: object) -> None:
        self._last_status = response.status_code
        self._retry_seconds = retry_seconds(response.headers.get("Retry-After", ""), _CLOCK.now())

    def _renewal_id(self, certificate: Certificate) -> str:
        """Identifies a certificate as RFC 9773 says; "" if the CA does not support that."""
        leaf = x509.load_pem_x509_certificate(certificate.chain)
        try:
            self._directory["renewalInfo"]
            issuer = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
        except (KeyError, x509.ExtensionNotFound):
            return ""
        serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
        return f"{base64url(issuer.key_identifier or b'')}.{base64url(serial)}"


def retry_seconds(header: str, now: float) -> float:
    """The delay in a ``Retry-After`` header, which has seconds or a date; 0.0 if it has neither."""
    try:
        if header.strip().isdecimal():
            return float(header)
        return max(parsedate_to_datetime(header).timestamp() - now, 0.0)
    except (ValueError, OverflowError):
        return 0.0


def _explained(error: messages.Error | None) -> str:
    if error is None:
        return "it gave no reason"
    kind = str(error.typ).rpartition(":")[2]
    advice = ": set --acme-eab-kid and --acme-eab-hmac-file" * (kind == "externalAccountRequired")
    return f"{error.detail or error.description} ({kind}){advice}"


def _unreachable(url: URL, error: requests.RequestException) -> str:
    cause: BaseException = error
    while cause.__context__ is not None:
        cause = cause.__context__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return (
            f"certificate verification failed for {url.host} ({cause.verify_message}): "
            "for a private CA, set --acme-ca"
        )
    if isinstance(error, requests.Timeout):
        return f"no response from the CA at {url.host} within {REQUEST_SECONDS_MAX} s"
    reason = cause.strerror if isinstance(cause, OSError) else None
    return f"cannot reach the CA at {url.host}: {(reason or type(error).__name__).lower()}"
