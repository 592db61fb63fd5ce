"""The media types of users' files, and which of them a browser may show. It must run no script in any of them."""

import mimetypes
import os
from typing import Final
from urllib.parse import quote

SHOWN_BY_BROWSERS: Final = frozenset(
    ("image/png", "image/jpeg", "image/gif", "image/webp", "image/avif", "image/bmp", "image/svg+xml",
     "image/x-icon", "image/vnd.microsoft.icon", "application/pdf", "text/plain")
)  # fmt: skip
FOR_MEDIA: Final = ("video/", "audio/")
_POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; img-src 'self'; media-src 'self'"


def type_of(name: bytes | str) -> str:
    """The media type of a file, by its name."""
    return mimetypes.guess_file_type(os.fsdecode(name).lower(), strict=False)[0] or "application/octet-stream"


def is_shown(kind: str) -> bool:
    """Whether browsers show this type without running scripts."""
    return kind in SHOWN_BY_BROWSERS or kind.startswith(FOR_MEDIA)


def headers_for(kind: str) -> dict[str, str]:
    """The type and the content security policy with which a file of this type is sent."""
    if not is_shown(kind):  # a page could use it as a script or a style
        kind = "application/octet-stream"
    return {
        "content-type": f"{kind}; charset=utf-8" if kind == "text/plain" else kind,
        # PDF viewers of browsers do not work in a sandbox. All others need no right at all.
        "content-security-policy": _POLICY if kind == "application/pdf" else f"{_POLICY}; sandbox",
    }


def disposition(name: str, *, is_inline: bool = False) -> str:
    """The header Content-Disposition, with a name in ASCII for ``curl -OJ`` and the exact one (RFC 6266, 8187)."""
    plain = "".join(each if " " <= each <= "~" and each not in '"\\%' else "_" for each in name)
    how = "inline" if is_inline else "attachment"
    return f"{how}; filename=\"{plain}\"; filename*=UTF-8''{quote(name, safe='', errors='replace')}"
