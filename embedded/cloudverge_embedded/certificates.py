"""The certificate authority (CA) of the cluster, and a certificate for each server.

The CA is created once. Its key stays in ``secrets``, and only auth uses it, to enrol storage nodes. A server keeps
its key. It gets a new certificate when the old one expires soon, has the wrong addresses, or is from another CA. So a
renewal replaces one file atomically, while the server is running.

If the key of the CA is lost, the CA is never replaced automatically, because clients and storage nodes have pinned
it.
"""

import datetime
import ipaddress
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from cloudverge_embedded.settings import LOOPBACK, Settings, server_names
from cloudverge_host.clusterfolder import Folder
from cloudverge_host.files import read_optional, write_atomically
from cloudverge_protocol.errors import Code, ProtocolFault, Refused

# Devices pin the CA, so it must outlast a wrong date on the day when it is made.
CA_FROM: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
CA_DAYS: Final = 200 * 365
CERTIFICATE_DAYS: Final = 365
RENEW_WITHIN_DAYS: Final = 30
CLOCK_SLACK: Final = datetime.timedelta(days=1)  # other machines' clocks may be behind

Key = ec.EllipticCurvePrivateKey
Certificate = x509.Certificate


def ensure_certificates(
    folder: Folder, settings: Settings, now: datetime.datetime | None = None
) -> list[str]:
    """Create the CA, and all server certificates that are missing or must be renewed; returns the names of these
    servers.
    """
    now = now or datetime.datetime.now(datetime.UTC)
    authority = _Authority.load(folder) or _Authority.make(folder, settings.cluster, now)
    names = {settings.host, LOOPBACK, "::1", "localhost", socket.gethostname()}
    # Inside a tunnel, clients know auth by the name of the one address.
    more = {"auth": {urlsplit(settings.public_url).hostname or settings.host}}
    wanted = {name: names | more.get(name, set()) for name in server_names(settings)}
    return [name for name, its_names in wanted.items() if _ensure(folder, name, authority, its_names, now)]


def fingerprint(certificate: bytes) -> str:
    """The SHA-256 fingerprint of a certificate in PEM, in hexadecimal."""
    return x509.load_pem_x509_certificate(certificate).fingerprint(hashes.SHA256()).hex()


class _Authority:
    def __init__(self, key: Key, certificate: Certificate) -> None:
        self.key, self.certificate = key, certificate

    @classmethod
    def load(cls, folder: Folder) -> _Authority | None:
        """The existing CA; None if there is none yet."""
        pem = read_optional(folder.ca_certificate)
        if pem is None:
            return None
        key = read_optional(folder.ca_key)
        if key is None:
            raise Refused(
                Code.NOT_FOUND,
                f"{folder.ca_key} is missing. It is the key of {folder.ca_certificate}. Restore it from a backup. "
                f"If there is none, delete {folder.ca_certificate}: cv up then makes a new CA, and every storage node "
                "must join again and every device must sign in again",
            )
        return cls(_load_key(folder.ca_key, key), _load_certificate(folder.ca_certificate, pem))

    @classmethod
    def make(cls, folder: Folder, cluster: str, now: datetime.datetime) -> _Authority:
        """Create a CA. A key without a certificate is from an interrupted start, and is used."""
        key = _ensure_key(folder.ca_key)
        certificate = make_authority(key, cluster, now)
        pem = certificate.public_bytes(serialization.Encoding.PEM)
        write_atomically(folder.ca_certificate, pem, 0o644)
        return cls(key, certificate)


def make_authority(key: Key, cluster: str, now: datetime.datetime) -> Certificate:
    """A CA certificate for ``key`` that can sign servers, but no other CA."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"CloudVerge cluster {cluster}")])
    usage = x509.KeyUsage(
        digital_signature=False, content_commitment=False, key_encipherment=False, data_encipherment=False,
        key_agreement=False, key_cert_sign=True, crl_sign=True, encipher_only=False, decipher_only=False,
    )  # fmt: skip
    builder = _builder(name, name, key.public_key(), CA_FROM, now + datetime.timedelta(days=CA_DAYS))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(usage, critical=True)
    return builder.sign(key, hashes.SHA256())


def issue(
    authority: Certificate,
    authority_key: Key,
    public_key: ec.EllipticCurvePublicKey,
    names: Iterable[str],
    now: datetime.datetime,
) -> Certificate:
    """A certificate for a server with these addresses and host names."""
    wanted = sorted(names)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, wanted[0][:64])])
    purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    by = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key())
    end = now + datetime.timedelta(days=CERTIFICATE_DAYS)
    builder = _builder(subject, authority.subject, public_key, now - CLOCK_SLACK, end)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName(map(general_name, wanted)), critical=False)
    builder = builder.add_extension(purposes, critical=False)
    return builder.add_extension(by, critical=False).sign(authority_key, hashes.SHA256())


def general_name(name: str) -> x509.GeneralName:
    """The name as an IP address if it is one, otherwise as a host name."""
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def is_good(
    certificate: Certificate, authority: Certificate, key: Key, names: Iterable[str], now: datetime.datetime
) -> bool:
    """Whether a server may keep its certificate. Pure."""
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature:
        return False
    left = certificate.not_valid_after_utc - now
    if left < datetime.timedelta(days=RENEW_WITHIN_DAYS) or now < certificate.not_valid_before_utc:
        return False
    if certificate.public_key() != key.public_key():
        return False
    held = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return set(map(general_name, names)) <= set(held)


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    public_key: ec.EllipticCurvePublicKey,
    start: datetime.datetime,
    end: datetime.datetime,
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder().subject_name(subject).issuer_name(issuer).public_key(public_key)
    builder = builder.serial_number(x509.random_serial_number())
    builder = builder.not_valid_before(start)
    builder = builder.not_valid_after(end)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)


def _ensure(
    folder: Folder, name: str, authority: _Authority, names: set[str], now: datetime.datetime
) -> bool:
    key = _ensure_key(folder.certificate_key(name))
    path = folder.certificate(name)
    pem = read_optional(path)
    if pem is not None and is_good(_load_certificate(path, pem), authority.certificate, key, names, now):
        return False
    made = issue(authority.certificate, authority.key, key.public_key(), names, now)
    write_atomically(path, made.public_bytes(serialization.Encoding.PEM))
    return True


def _ensure_key(path: Path) -> Key:
    content = read_optional(path)
    if content is not None:
        return _load_key(path, content)
    key = ec.generate_private_key(ec.SECP256R1())
    plain = serialization.NoEncryption()  # the file's mode protects it
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
    write_atomically(path, pem)
    return key


def _load_key(path: Path, content: bytes) -> Key:
    try:
        key = serialization.load_pem_private_key(content, password=None)
    except ValueError, TypeError:
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ProtocolFault(
            Code.BAD_REQUEST, f"{path} is damaged: it does not contain a private key made by CloudVerge"
        )
    return key


def _load_certificate(path: Path, content: bytes) -> Certificate:
    try:
        return x509.load_pem_x509_certificate(content)
    except ValueError:
        raise ProtocolFault(
            Code.BAD_REQUEST, f"{path} is damaged: it does not contain a certificate"
        ) from None
