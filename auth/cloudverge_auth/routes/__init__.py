"""Auth's HTTP routes, one module per subject. Each only converts a body to a call, and a result to a body.

``app`` checks the caller before any of this runs. ``PUBLIC`` contains the routes without a token, ``is_for_servers``
recognizes those that need the join token, and ``ADMIN`` is the beginning of the paths for administrators.
"""

import re
from typing import Final

PUBLIC: Final = (
    "/healthz",
    "/v1/keys",
    "/v1/ca",
    "/v1/signup",
    "/v1/login",
    "/v1/login/methods",
    "/v1/login/totp",
    "/v1/login/passkey/begin",
    "/v1/login/passkey",
    "/v1/login/sso/begin",
    "/v1/login/sso",
    "/v1/login/browser/begin",
    "/v1/login/browser",
    "/v1/refresh",
    "/v1/machine",
    "/v1/enrol",
    "/docs",
    "/openapi.json",
)
ADMIN: Final = "/v1/admin/"
_FOR_SERVERS: Final = re.compile(
    r"/metrics|/v1/(revocations|links/(open|ticket)|invites/open|log/check|nodes(/certificate)?|spaces/[^/]+/(purged|replaced))",
    re.DOTALL,
)


def is_for_servers(path: str) -> bool:
    """Whether the route at this path needs the join token."""
    return _FOR_SERVERS.fullmatch(path) is not None
