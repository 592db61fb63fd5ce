"""The certificate of a storage node: how a machine enrols with auth to get it, and how it is renewed.

``Renewal`` renews the certificate of a running node. If it expires within 30 days, or has expired, the node registers
again, with a request for a new one. Auth signs it for the host with which the node joined. The listeners load the new
file by themselves (``wire.listen``). Servers on the machine of the cluster get no answer to their requests, because the
supervisor renews their certificates.

In an enrolment, everything depends on the fingerprint that the operator has given. The CA certificate must have this
fingerprint. Auth must prove its identity with this CA before the one-time code is sent. Its answer must contain a
certificate of the same CA for the key that was made here. The key never leaves this machine.
"""

import socket
import ssl
import time
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from urllib.parse import urlsplit

import httpx
import msgspec
import structlog
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from cloudverge_host.files import write_atomically
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, ProtocolFault, Unavailable
from cloudverge_protocol.refusals import read_answer
from cloudverge_protocol.versions import HEADERS, check_answer
from cloudverge_wire.certificatenames import general_name, names_in
from cloudverge_wire.listen import TlsFiles

TIMEOUT_S: Final = 20.0
RENEW_WITHIN: Final = timedelta(days=30)
LOOK_EVERY_S: Final = 24 * 3600.0

log = structlog.get_logger("cloudverge.enrolment")

Key = ec.EllipticCurvePrivateKey


class Enrolled(msgspec.Struct, frozen=True):
    """The answer of auth to a new storage node. The join token is secret."""

    certificate: str
    ca: str
    join_token: str
    metaserver_url: str
    cluster: str

    def __repr__(self) -> str:
        return f"Enrolled(cluster={self.cluster!r})"


class _Authority(msgspec.Struct):
    ca: str = ""


def fetch_authority(url: str, fingerprint: str) -> str:
    """The cluster's CA certificate in PEM, if it has this fingerprint."""
    if urlsplit(url).scheme != "https":
        raise ProtocolFault(Code.BAD_REQUEST, f"{url}: a storage node can join over https only")
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE  # the fingerprint is what counts
    pem = ask(unverified, f"{url}/v1/ca", _Authority).ca
    found = _load(pem, url).fingerprint(hashes.SHA256()).hex()
    if found != fingerprint.replace(":", "").strip().lower():
        raise Denied(
            Code.FORBIDDEN,
            f"{url} has a different fingerprint ({found}). Either it is another cluster, or "
            "somebody is intercepting the connection. Nothing was sent",
        )
    return pem


def enrol(url: str, authority: str, code: str, key: Key, host: str, name: str) -> Enrolled:
    """Exchange the one-time code for a certificate and a token for this machine."""
    trusted = ssl.create_default_context(cadata=authority)
    body = {"code": code, "csr": make_request(key, host, name), "host": host, "name": name}
    enrolled = ask(trusted, f"{url}/v1/enrol", Enrolled, body)
    check_certificate(enrolled.certificate, authority, key, host)
    if urlsplit(enrolled.metaserver_url).scheme != "https":
        raise ProtocolFault(
            Code.BAD_REQUEST, f"{url} gave the address of a metaserver without TLS: {enrolled.metaserver_url}"
        )
    return enrolled


def make_request(key: Key, host: str, name: str) -> str:
    """A certificate signing request (PEM)."""
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64] or host[:64])])
    names = x509.SubjectAlternativeName([general_name(host)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(subject)
    request = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM).decode()


def check_certificate(certificate: str, authority: str, key: Key, host: str) -> None:
    """Raise ProtocolFault unless ``certificate`` is from this CA, for our key and our address."""
    ours, by = _load(certificate, "the certificate"), _load(authority, "the CA certificate")
    try:
        ours.verify_directly_issued_by(by)
    except ValueError, TypeError, InvalidSignature:
        raise ProtocolFault(Code.WRONG_CLUSTER, "the certificate is not from this cluster's CA") from None
    if ours.public_key() != key.public_key():
        raise ProtocolFault(Code.BAD_REQUEST, "the certificate is for another key than this machine's")
    if general_name(host) not in names_in(ours):
        raise ProtocolFault(Code.BAD_REQUEST, f"the certificate does not name this machine's address {host}")


def ask[T](
    tls: ssl.SSLContext, url: str, reply: type[T], body: dict[str, Any] | None = None, token: str = ""
) -> T:
    """A node's request to its cluster: a POST if it has a body. It has no ``token`` before its enrolment."""
    headers = {"authorization": f"Bearer {token}"} if token else {}
    try:
        with httpx.Client(headers=HEADERS, verify=tls, timeout=TIMEOUT_S, trust_env=False) as http:
            answer = http.request("POST" if body else "GET", url, headers=headers, json=body)
    except httpx.HTTPError as error:
        raise Unavailable(Code.UNREACHABLE, f"{url} cannot be reached: {error}") from None
    check_answer(url, answer.headers)
    if answer.status_code == httpx.codes.UNAUTHORIZED and not token:
        raise Denied(
            Code.UNAUTHORIZED,
            "this code is not valid. A code works once, for 30 minutes: run cv add-node for a new one",
        )
    return read_answer(url, answer.status_code, answer.content, reply)


def _load(pem: str, whose: str) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(pem.encode())
    except ValueError:
        raise ProtocolFault(
            Code.BAD_REQUEST, f"{whose} did not send a certificate: the cluster does not use TLS"
        ) from None


class Renewal:
    """The certificate of one server. ``host``: its address for others; ``files`` None: it has no certificate."""

    def __init__(self, files: TlsFiles | None, host: str) -> None:
        self._files, self._host = files, host
        self._looked_at_s = time.monotonic()

    def is_due(self) -> bool:
        """Whether to register again, for a new certificate. At most once a day."""
        if time.monotonic() < self._looked_at_s + LOOK_EVERY_S:
            return False
        self._looked_at_s = time.monotonic()
        return bool(self.request())

    def request(self) -> str:
        """The request for a new certificate in PEM; "" if the current one lasts."""
        if self._files is None:
            return ""
        try:
            current = x509.load_pem_x509_certificate(self._files.certificate.read_bytes())
            if current.not_valid_after_utc - datetime.now(UTC) > RENEW_WITHIN:
                return ""
            return make_request(self._key(self._files), self._host, socket.gethostname())
        except (OSError, ValueError) as error:
            log.error("the certificate cannot be renewed", file=str(self._files.certificate), why=str(error))
            return ""

    def store(self, certificate: str) -> None:
        """Use the new certificate, if there is one."""
        if not certificate or self._files is None or self._files.ca is None:
            return
        try:
            check_certificate(certificate, self._files.ca.read_text(), self._key(self._files), self._host)
            write_atomically(self._files.certificate, certificate.encode())
        except (CloudVergeError, OSError, ValueError) as error:
            log.error("the new certificate cannot be used", why=str(error))
        else:
            log.info("the certificate was renewed", file=str(self._files.certificate))

    def _key(self, files: TlsFiles) -> Key:
        key = serialization.load_pem_private_key(files.key.read_bytes(), password=None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError(f"{files.key} is not a key made by CloudVerge")
        return key
