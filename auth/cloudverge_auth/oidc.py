"""Speaks OpenID Connect with the provider: the code flow with PKCE, refreshes, and the checks of ID tokens.

Authlib makes the requests and checks the claims; httpx sends them. Each method raises Unavailable with the cause if the
provider is away or misconfigured, and ``Rejected`` only if it has said no to this user.
"""

import asyncio
import json
import re
import secrets
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import cache
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import httpx
import msgspec
from authlib.oauth2.auth import ClientAuth
from authlib.oauth2.rfc6749.parameters import prepare_grant_uri
from authlib.oauth2.rfc7636 import create_s256_code_challenge
from authlib.oidc.core import CodeIDToken
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from joserfc.jws import JWSRegistry

from cloudverge_auth.ssosettings import Person, Settings, person_of
from cloudverge_host import systemcas
from cloudverge_protocol.errors import Code, Denied, Unavailable
from cloudverge_wire.listen import is_loopback

WITHIN_S: Final = 6.0  # for each request
ANSWER_BYTES_MAX: Final = 1024 * 1024
LEEWAY_S: Final = 120
GOOGLE: Final = "accounts.google.com"
ENTRA: Final = ("login.microsoftonline.com", "sts.windows.net")
# Each is requested only if the provider offers it.
SCOPES: Final = ("profile", "email", "groups", "offline_access")
# Only asymmetric algorithms: with a symmetric one, anybody who knows the client's secret could sign ID tokens.
ALGORITHMS: Final = (
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA", "Ed25519",
)  # fmt: skip


class Rejected(Denied):
    """The provider does not accept this code or refresh token."""


class Tokens(msgspec.Struct, frozen=True):
    """The answer of the token endpoint."""

    access_token: str
    id_token: str | None = None
    refresh_token: str | None = None

    def __repr__(self) -> str:
        return "<tokens of the provider>"


class Metadata(msgspec.Struct, frozen=True):
    """The provider's description of itself."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    scopes_supported: tuple[str, ...] = ("profile", "email", "offline_access")
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)
    id_token_signing_alg_values_supported: tuple[str, ...] = ALGORITHMS
    msgraph_host: str = ""

    @property
    def is_google(self) -> bool:
        return urlsplit(self.issuer).hostname == GOOGLE

    @property
    def is_entra(self) -> bool:
        """Whether the provider is Entra ID, in any of Microsoft's clouds."""
        return bool(self.msgraph_host) or urlsplit(self.issuer).hostname in ENTRA


def _fault(issuer: str, cause: str) -> Unavailable:
    return Unavailable(Code.UNAVAILABLE, f"the sign-in provider {issuer} {cause}")


def _shown(value: object) -> str:
    """Text from the provider, cut short and reduced to printable ASCII for an error message."""
    return re.sub(r"[^ -~]", "?", str(value))[:200]


def _is_local(url: str) -> bool:
    return is_loopback(urlsplit(url).hostname or "")


@cache
def _system_trust() -> ssl.SSLContext:
    """Trust the system's CAs, because a company's provider often has a certificate from the company's own CA."""
    return systemcas.client_context()


@asynccontextmanager
async def discover(settings: Settings) -> AsyncIterator[Provider]:
    """Fetch and check the provider's description of itself, and yield a ``Provider`` for further requests."""
    try:
        is_local = _is_local(settings.issuer)
    except ValueError:
        raise _fault(settings.issuer, "has no valid address: correct it with cv admin sso set") from None
    async with httpx.AsyncClient(verify=_system_trust(), trust_env=not is_local, timeout=None) as http:  # noqa: S113
        line = _Line(http, settings.issuer)
        url = f"{settings.issuer.rstrip('/')}/.well-known/openid-configuration"
        metadata = line.converted(await line.get(url), Metadata)
        if metadata.issuer != settings.issuer:
            raise _fault(settings.issuer, f"calls itself {_shown(metadata.issuer)}: use exactly that address")
        line.check_address(metadata.authorization_endpoint)
        yield Provider(line, settings, metadata)


class _Line:
    """Requests JSON objects from the provider, with limits on time and size."""

    def __init__(self, http: httpx.AsyncClient, issuer: str) -> None:
        self._http, self._issuer = http, issuer

    def check_address(self, url: str) -> None:
        if not url.startswith("https://") and not (_is_local(self._issuer) and _is_local(url)):
            raise _fault(self._issuer, f"must use HTTPS, but has the address {_shown(url)}")

    async def get(self, url: str, token: str = "") -> dict[str, Any]:
        status, answer = await self.send("GET", url, {"authorization": f"Bearer {token}"} if token else {})
        if status != 200:
            raise _fault(self._issuer, f"answered {status} at {_shown(url)}: check its address and its log")
        return answer

    async def send(
        self, method: str, url: str, headers: dict[str, str], body: str | None = None
    ) -> tuple[int, dict[str, Any]]:
        content = bytearray()
        try:
            self.check_address(url)
            async with (
                asyncio.timeout(WITHIN_S),
                self._http.stream(
                    method, url, headers={"accept": "application/json"} | headers, content=body
                ) as got,
            ):
                async for piece in got.aiter_bytes():
                    content += piece
                    if len(content) > ANSWER_BYTES_MAX:
                        raise _fault(self._issuer, f"sent more than 1 MiB at {_shown(url)}")
        except TimeoutError:
            raise _fault(self._issuer, f"did not answer within {WITHIN_S:g} s: try again later") from None
        except (httpx.HTTPError, httpx.InvalidURL, ValueError) as error:
            why = _shown(str(error) or type(error).__name__)
            advice = (
                "check its certificate, and whether it speaks HTTPS" if "SSL" in why else "try again later"
            )
            raise _fault(self._issuer, f"cannot be reached ({why}): {advice}") from None
        try:
            answer = json.loads(content)
        except ValueError, RecursionError:
            answer = None
        if got.status_code == 200 and not isinstance(answer, dict):
            raise _fault(self._issuer, f"sent no JSON object at {_shown(url)}: check its address")
        return got.status_code, answer if isinstance(answer, dict) else {}

    def converted[Answer](self, answer: dict[str, Any], kind: type[Answer]) -> Answer:
        try:
            return msgspec.convert(answer, kind)
        except msgspec.ValidationError as error:
            raise _fault(self._issuer, f"sent an answer that cannot be used: {_shown(error)}") from None


class Provider:
    """One provider, for a few requests."""

    def __init__(self, line: _Line, settings: Settings, metadata: Metadata) -> None:
        self._line, self._settings, self._metadata = line, settings, metadata
        self._keys: KeySet | None = None

    def address(self, back: str, state: str, nonce: str, verifier: str, max_age_s: int) -> str:
        """The URL at the provider to which the browser is sent. ``back``: the URL to which it returns.

        The provider asks for the password again if its own sign-in is older than ``max_age_s``.
        """
        settings, metadata = self._settings, self._metadata
        known = settings.only_scopes or [each for each in SCOPES if each in metadata.scopes_supported]
        scopes = list(dict.fromkeys(("openid", *known, *settings.scopes)))
        # Google has a parameter instead of the scope offline_access.
        is_google = metadata.is_google or bool(settings.domains)
        # Google, and providers that follow the standard, give refresh tokens only with prompt=consent. At Entra ID,
        # that prompt blocks ordinary users.
        needs_consent = (is_google or "offline_access" in scopes) and not metadata.is_entra
        prompt = "consent" if settings.asks_consent and needs_consent else None
        return prepare_grant_uri(
            self._metadata.authorization_endpoint, self._settings.client_id, "code", back, scopes, state,
            nonce=nonce, code_challenge=create_s256_code_challenge(verifier), code_challenge_method="S256",
            max_age=str(max_age_s), prompt=prompt, access_type="offline" if is_google else None,
            hd=settings.domains[0] if len(settings.domains) == 1 else None,
        )  # fmt: skip

    async def check(self, back: str) -> list[str]:
        """Raise Unavailable if no sign-in could work. Returns warnings for the administrator."""
        settings, metadata = self._settings, self._metadata
        keys = await self._line.get(metadata.jwks_uri)
        if set(ALGORITHMS).isdisjoint(metadata.id_token_signing_alg_values_supported) or not keys.get("keys"):
            advice = "choose a signing key (RSA or EC) for this client there"
            raise _fault(settings.issuer, f"does not sign its ID tokens with a public key: {advice}")
        # Test the client's secret with an invalid code. Most providers check the secret first, so a rejected code is
        # the good outcome.
        with suppress(Rejected):
            await self.redeem("a-test-of-the-client-secret", back, secrets.token_urlsafe(48))
        warnings = {
            "Entra ID checks the client's secret only at a real sign-in: try one now. Its groups are object ids, "
            "not names": metadata.is_entra,
            "every Google account can sign in, unless the client is internal: add --allow-domain DOMAIN":
                metadata.is_google and not settings.domains and not settings.allowed,
            "Google sends no groups, so nobody can sign in: use --allow-domain DOMAIN instead of --allow-group":
                metadata.is_google and settings.allowed and settings.groups_claim == "groups",
            "Google does not say when a user last gave a password, so each sign-in there counts as recent: let "
            "administrators use accounts with a password": metadata.is_google,
            "--allow-domain needs the claim hd, which only Google sends by default":
                settings.domains and not metadata.is_google,
        }  # fmt: skip
        return [text for text, applies in warnings.items() if applies]

    async def redeem(self, code: str, back: str, verifier: str) -> Tokens:
        """The tokens for the code that a browser has brought."""
        return await self._tokens(
            grant_type="authorization_code", code=code, redirect_uri=back, code_verifier=verifier
        )

    async def refresh(self, token: str) -> Tokens:
        """New tokens. If they include a refresh token, the old one may not work again."""
        return await self._tokens(grant_type="refresh_token", refresh_token=token)

    async def _tokens(self, **form: str) -> Tokens:
        settings, known = self._settings, self._metadata.token_endpoint_auth_methods_supported
        method = "client_secret_basic" if "client_secret_basic" in known else "client_secret_post"
        url, headers, body = ClientAuth(settings.client_id, settings.secret, method).prepare(
            "POST", self._metadata.token_endpoint, {"content-type": "application/x-www-form-urlencoded"},
            urlencode(form),
        )  # fmt: skip
        status, answer = await self._line.send("POST", url, dict(headers), body)
        if status == 200:
            return self._line.converted(answer, Tokens)
        said = _shown(": ".join(str(answer[key]) for key in ("error", "error_description") if key in answer))
        if answer.get("error") == "invalid_grant":
            raise Rejected(Code.FORBIDDEN, f"the sign-in provider has refused this sign-in ({said})")
        if status == 401 or answer.get("error") == "invalid_client":
            advice = "an administrator must correct them with cv admin sso set"
            raise _fault(settings.issuer, f"refuses our client id or secret ({said or status}): {advice}")
        raise _fault(settings.issuer, f"answered {said or status}: try again later, or tell an administrator")

    async def person(self, tokens: Tokens, *, nonce: str = "", subject: str = "") -> Person:
        """The user to whom new tokens belong.

        Pass the ``nonce`` after a sign-in, or the expected ``subject`` after a refresh.
        """
        issuer = self._settings.issuer
        claims = await self._verified(tokens, nonce) if tokens.id_token or not subject else {"sub": subject}
        if subject and claims["sub"] != subject:
            raise _fault(issuer, "has answered for another user")
        more = None
        if self._metadata.userinfo_endpoint:  # some providers name the groups only there
            more = await self._line.get(self._metadata.userinfo_endpoint, tokens.access_token)
            if more.get("sub") != claims["sub"]:
                raise _fault(issuer, "has answered for another user")
            claims = claims | more | {"auth_time": claims.get("auth_time")}
        return person_of(claims, self._settings.groups_claim, more)

    async def _verified(self, tokens: Tokens, nonce: str) -> dict[str, Any]:
        settings = self._settings
        # Google writes its issuer both with and without https://.
        issuers = [settings.issuer, GOOGLE] if self._metadata.is_google else [settings.issuer]
        try:
            if self._keys is None:
                self._keys = KeySet.import_key_set(await self._line.get(self._metadata.jwks_uri))  # type: ignore[arg-type]
            registry = JWSRegistry(algorithms=ALGORITHMS, strict_check_header=False)
            token = jwt.decode(tokens.id_token or "", self._keys, registry=registry)
            CodeIDToken(
                token.claims,
                token.header,
                {"iss": {"values": issuers}, "aud": {"values": [settings.client_id]}},
                {"nonce": nonce, "client_id": settings.client_id, "access_token": tokens.access_token},
            ).validate(leeway=LEEWAY_S)
            if not re.fullmatch("[ -~]{1,255}", token.claims["sub"]):
                raise ValueError("invalid claim sub")
        except (JoseError, ValueError, TypeError, KeyError) as error:
            cause = f"sent an ID token that is not valid ({_shown(error)}): tell an administrator"
            raise _fault(settings.issuer, cause) from None
        return token.claims
