"""The CAs that this system trusts, also in a Python that brings its own OpenSSL.

Such a Python, for example that of conda-forge, reads only its own list of CAs. It would refuse a company's server whose
CA the operator has added with ``update-ca-certificates``.
"""

import os
import ssl
from typing import Final

FOLDER: Final = "/etc/ssl/certs"


def add_to(context: ssl.SSLContext) -> None:
    """Trust the system's CAs in addition. SSL_CERT_FILE adds a file, and SSL_CERT_DIR replaces the system's folder."""
    context.load_default_certs()
    _add_folder(context)


def client_context() -> ssl.SSLContext:
    """TLS settings that trust only the CAs of ``add_to``."""
    context = ssl.create_default_context()
    _add_folder(context)
    return context


def bundle() -> str:
    """The path of one file with these CAs, for programs that read no folder."""
    paths, of_system = ssl.get_default_verify_paths(), f"{FOLDER}/ca-certificates.crt"
    if "SSL_CERT_FILE" not in os.environ and os.path.isfile(of_system):
        return of_system
    return paths.cafile or paths.openssl_cafile


def _add_folder(context: ssl.SSLContext) -> None:
    if "SSL_CERT_DIR" not in os.environ:
        context.load_verify_locations(capath=FOLDER)  # OpenSSL reads it only on demand, so it may be missing
