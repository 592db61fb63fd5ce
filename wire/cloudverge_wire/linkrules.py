"""The rules of links to files and to folders: passwords, cookies, and what counts as a download. Pure.

Auth checks the secret and the password of each request, and counts the downloads. The metaserver and the web server use
this module to decide what to ask auth. The caller passes the time, and headers with names in lower case.

A download counts when it starts. A request for a later range resumes it without counting, if the same address has
recently started to download the same version. Any other range counts, or a client could avoid the limit by leaving out
the first byte.

For example, Ann's link to film.mp4 allows one download. Bob starts it, which uses the link up, and his connection
breaks. He can still resume, until the last byte has been sent. Nobody at another address gets anything.

Previews do not count as downloads, so a link with a limit has none.
"""

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Final, NamedTuple, Protocol
from urllib.parse import parse_qs

from cachetools import FIFOCache

from cloudverge_protocol.displaynames import person
from cloudverge_protocol.errors import Code, Refused
from cloudverge_protocol.translation import N_
from cloudverge_wire.httpranges import Part
from cloudverge_wire.linkcookie import LIFE_S
from cloudverge_wire.sharedfiles import grant_in

COOKIE: Final = "cv-link"
PASSWORD_MAX: Final = 1024
RESUMED_WITHIN_S: Final = 12 * 3600
BEGUN_MAX: Final = 10_000
ABSENT: Final = N_("This link does not exist or has ended. Ask the person who gave it to you for a new one.")
LIMITED: Final = N_("This link allows only a limited number of downloads, so there is no preview.")
_SECRET: Final = re.compile(r"[A-Za-z0-9_-]{16,128}")


def absent() -> Refused:
    """The one answer for links that do not exist or have ended."""
    return Refused(Code.NOT_FOUND, ABSENT)


def sender_of(user: str, display_name: str) -> str:
    """The name of a link's maker, as it is shown to visitors, who know no user names."""
    return person(user, display_name)


@dataclass(frozen=True)
class FileFacts:
    """What the metaserver tells the web server about the file of a link, for its page."""

    name: str
    sender: str
    is_limited: bool
    space: int
    ino: int
    size: int
    mtime_ns: int
    ctime_ns: int
    etag: str
    by: str = ""  # the user name of the sender


class Visitor(NamedTuple):
    """What a visitor shows, and from which address. ``wants_cookie``: the password came by a form or a cookie."""

    secret: str
    password: str
    address: str
    wants_cookie: bool = False

    def __repr__(self) -> str:
        return f"<a visitor from {self.address}>"


class Sealer(Protocol):
    """See ``LinkCookies``."""

    def seal(self, secret: str, password: str, now_s: float) -> str:
        """The value of a cookie."""

    def password_in(self, cookie: str, secret: str, now_s: float) -> str:
        """The password in a valid cookie; else ""."""


class Passwords:
    """Finds the password in a request, and keeps it in a cookie. ``is_secure``: browsers use HTTPS."""

    def __init__(self, sealer: Sealer, *, is_secure: bool) -> None:
        self._sealer, self._is_secure = sealer, is_secure

    def visitor(
        self, secret: str, address: str, headers: Mapping[str, str], cookie: str, form: bytes, now_s: float
    ) -> Visitor:
        """The password is from the form, from HTTP Basic with any user name, or from the cookie. Raises Refused."""
        if not _SECRET.fullmatch(secret):
            raise absent()
        typed = _in_form(form)
        basic = "" if typed else _in_header(headers.get("authorization", ""))
        # For a file that is shared with a user, the password is that user's access token. It must never be in a form or
        # a cookie.
        if grant_in(secret) and not basic:
            raise absent()
        password = typed or basic or self._sealer.password_in(cookie, secret, now_s)
        if len(password) > PASSWORD_MAX or not password.isprintable():
            password = ""
        return Visitor(secret, password, address, wants_cookie=bool(password) and not basic)

    def cookie(
        self, visitor: Visitor, path: str, now_s: float, *, is_for_contents: bool = False
    ) -> dict[str, str]:
        """The Set-Cookie header that keeps an accepted password for the URLs below ``path``.

        A film or a download can outlast the cookie of its page. So with ``is_for_contents``, the cookie lasts as long
        as a download can be resumed, or until the browser is closed.
        """
        if not visitor.wants_cookie:
            return {}
        longer_s, age = (RESUMED_WITHIN_S - LIFE_S, "") if is_for_contents else (0, f"; Max-Age={LIFE_S}")
        sealed = self._sealer.seal(visitor.secret, visitor.password, now_s + longer_s)
        secure = "; Secure" if self._is_secure else ""
        return {"set-cookie": f"{COOKIE}={sealed}; HttpOnly{age}; Path={path}; SameSite=strict{secure}"}


class PasswordForm(NamedTuple):
    """How to send the form for the password."""

    status: int
    complaint: str
    headers: dict[str, str]


def password_form(method: str, headers: Mapping[str, str], *, is_page: bool) -> PasswordForm:
    """The answer to a request whose password is missing or wrong."""
    if method == "POST":
        return PasswordForm(403, N_("This password is wrong. Try again."), {})
    if is_page:
        return PasswordForm(200, "", {})
    # Browsers get no WWW-Authenticate header, because they would open their own dialog for the password.
    is_browser = "sec-fetch-site" in headers
    return PasswordForm(401, "", {} if is_browser else {"www-authenticate": 'Basic realm="this link"'})


def is_download(method: str, part: Part, *, is_preview: bool, is_limited: bool) -> bool:
    """Whether an answer is a download, or the rest of one."""
    return method == "GET" and part.status in (200, 206) and (is_limited or not is_preview)


@dataclass
class _Begun:
    version: str
    at_s: float
    is_finished: bool = False


class Downloads:
    """The counted downloads that can be resumed. ``path``: of the file inside its link. ``now_s``: monotonic."""

    def __init__(self) -> None:
        self._begun: FIFOCache[bytes, _Begun] = FIFOCache(BEGUN_MAX)

    def may_resume(self, visitor: Visitor, path: bytes, headers: Mapping[str, str], now_s: float) -> bool:
        """Whether this request may open a link that has no downloads left.

        It gets bytes only if ``resumes`` agrees, too.
        """
        found = self._recent(visitor, path, now_s)
        return "range" in headers and found is not None and not found.is_finished

    def resumes(self, visitor: Visitor, path: bytes, version: str, part: Part, now_s: float) -> bool:
        """Whether this part belongs to a download that has been counted."""
        found = self._recent(visitor, path, now_s)
        return part.start > 0 and found is not None and found.version == version

    def counted(self, visitor: Visitor, path: bytes, version: str, now_s: float) -> None:
        """Remember a download that auth has counted, so that it can be resumed."""
        self._begun[_key(visitor, path)] = _Begun(version, now_s)

    def finished(self, visitor: Visitor, path: bytes) -> None:
        """Note that the last byte of the file was sent. A used-up link cannot be resumed after that."""
        if found := self._begun.get(_key(visitor, path)):
            found.is_finished = True

    def _recent(self, visitor: Visitor, path: bytes, now_s: float) -> _Begun | None:
        found = self._begun.get(_key(visitor, path))
        return found if found and now_s < found.at_s + RESUMED_WITHIN_S else None


def _key(visitor: Visitor, path: bytes) -> bytes:
    """The key of a download: a hash of link, address and path, because paths can be long."""
    return blake2b(f"{visitor.secret}\0{visitor.address}\0".encode() + path, digest_size=16).digest()


def _in_form(body: bytes) -> str:
    try:
        return parse_qs(body.decode(), max_num_fields=8).get("password", [""])[0]
    except ValueError:
        return ""


def _in_header(header: str) -> str:
    scheme, _, value = header.partition(" ")
    if scheme.lower() != "basic":
        return ""
    try:
        return base64.b64decode(value.strip(), validate=True).decode().partition(":")[2]
    except ValueError:
        return ""
