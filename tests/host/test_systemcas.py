"""A CA that the operator has added to the system counts, whatever list of CAs Python brings."""

import ssl
import subprocess
from contextlib import suppress

import pytest
import trustme

from cloudverge_host import systemcas


@pytest.fixture
def company(tmp_path, monkeypatch):
    ca = trustme.CA()
    ca.cert_pem.write_to_path(tmp_path / "ca-certificates.crt")
    subprocess.run(["openssl", "rehash", tmp_path], check=True)
    monkeypatch.setattr(systemcas, "FOLDER", str(tmp_path))
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    return ca


def shake_hands(client, ca):
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("files.example.org").configure_cert(server)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ours = client.wrap_bio(down, up, server_hostname="files.example.org")
    for side in (ours, server.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    ours.do_handshake()
    return ours.getpeercert()["subjectAltName"]


def test_a_ca_of_the_system_is_trusted_and_another_one_is_not(company, tmp_path):
    systemcas.add_to(extended := ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    for context in (systemcas.client_context(), extended):
        assert shake_hands(context, company) == (("DNS", "files.example.org"),)
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(context, trustme.CA())
    assert systemcas.bundle() == str(tmp_path / "ca-certificates.crt")


def test_the_variables_of_openssl_come_first(company, tmp_path, monkeypatch):
    trustme.CA().cert_pem.write_to_path(own := tmp_path / "own.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(own))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "empty"))
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(systemcas.client_context(), company)
    assert systemcas.bundle() == str(own)
