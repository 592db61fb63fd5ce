"""The HTML pages of public links, and their headers. Pure.

The pages work in any browser, without scripts and external resources, and are readable without styles and by screen
readers. All links that do not open a file get ``ABSENT``, byte for byte the same. The headers forbid caches, frames
and search engines, and keep browsers from sending the page's address, which contains the link's secret, to other sites.
"""

import base64
import hashlib
from html import escape
from typing import Final
from urllib.parse import quote

from humanize import naturalsize

from cloudverge_wire import linkrules
from cloudverge_wire.mediatypes import is_shown, type_of

# The colours and the logo are copied from the web server's page, because a cluster may run without a web server.
_STYLE: Final = """
:root{color-scheme:light dark;font:16px/1.5 system-ui,sans-serif;--ink:#1d2733;--faint:#566575;--paper:#fff;
--raised:#f5f7fa;--line:#e2e7ed;--accent:#0b5cd5;--on-accent:#fff;--bad:#a4262c}
@media(prefers-color-scheme:dark){:root{--ink:#e4e9ee;--faint:#a3b0bd;--paper:#161b21;
--raised:#1e252d;--line:#323c47;--accent:#86b9ff;--on-accent:#10202e;--bad:#ffa8a3}}
*{box-sizing:border-box}body{margin:0;color:var(--ink);background:var(--paper);overflow-wrap:anywhere}
header{display:flex;gap:.5rem;align-items:center;padding:.8rem 1.5rem;font-weight:650;
border-bottom:1px solid var(--line)}
header img{margin:0}main{max-width:64rem;margin:auto;padding:1.5rem}h1{font-size:1.35rem;margin:0}
.head{display:flex;flex-wrap:wrap;gap:1rem;justify-content:space-between;align-items:center;margin-bottom:1.25rem}
.head p{margin:0;color:var(--faint)}[role=alert]{color:var(--bad)}
.card{max-width:26rem;margin:8vh auto;padding:1.5rem;border:1px solid var(--line);border-radius:12px}
.empty{padding:4rem 1rem;text-align:center;color:var(--faint);background:var(--raised);border-radius:12px}
a,button{font:inherit;padding:.5rem 1rem;border:0;border-radius:8px;background:var(--accent);color:var(--on-accent);
text-decoration:none;cursor:pointer}:focus-visible{outline:3px solid var(--accent);outline-offset:2px}
input{font:inherit;margin-top:.3rem;padding:.5rem;border:1px solid var(--faint);border-radius:8px;background:none}
input,button,audio,video,iframe{width:100%}
img,video{display:block;margin:auto;max-width:100%;max-height:75vh;border-radius:8px}
iframe{height:75vh;border:1px solid var(--line);border-radius:8px}
"""
_LOGO: Final = (
    "data:image/svg+xml;base64,"
    + base64.b64encode(
        b'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 24 24">'
        b'<path d="M7 19a5 5 0 0 1-.7-9.95 6 6 0 0 1 11.6-.9A5.5 5.5 0 0 1 17.5 19z" fill="#0b5cd5"/></svg>'
    ).decode()
)
TEXT_BYTES_MAX: Final = 1024 * 1024  # larger texts get no preview, because an iframe loads all of it
_HASH: Final = base64.b64encode(hashlib.sha256(_STYLE.encode()).digest()).decode()

HEADERS: Final = {
    "content-security-policy": (
        f"default-src 'none'; style-src 'sha256-{_HASH}'; img-src 'self' data:; form-action 'self'; base-uri 'none'; "
        "media-src 'self'; frame-src 'self'; frame-ancestors 'none'"
    ),
    "referrer-policy": "no-referrer",
    "x-robots-tag": "noindex, nofollow",
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-store, no-transform",
}


def _page(title: str, body: str) -> bytes:
    return (
        '<!DOCTYPE html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f'<link rel="icon" href="{_LOGO}">\n'
        f"<title>{escape(title)} · CloudVerge</title>\n<style>{_STYLE}</style>\n</head>\n"
        f'<body>\n<header><img src="{_LOGO}" alt="" width="30">CloudVerge</header>\n'
        f"<main>\n{body}\n</main>\n</body>\n</html>\n"
    ).encode(errors="replace")


def file_page(secret: str, file: linkrules.FileFacts) -> bytes:
    """The page of a link: the file's name, sender and size, the download button, and a preview."""
    url, sender = f"/l/{quote(secret)}/file", f"Shared by {escape(file.sender)} · " if file.sender else ""
    return _page(
        file.name,
        f'<div class="head"><div><h1>{escape(file.name)}</h1>\n<p>{sender}{size_text(file.size)}</p></div>\n'
        f'<a href="{url}" download>Download</a></div>\n{_preview(f"{url}?shown", file)}',
    )


def _preview(url: str, file: linkrules.FileFacts) -> str:
    """The HTML of the preview. Only types that browsers can show get one, because the metaserver parses no file."""
    kind, name = type_of(file.name), escape(file.name)
    if file.is_limited:
        return f'<p class="empty">{linkrules.LIMITED}</p>'
    if not file.size or not is_shown(kind) or (kind == "text/plain" and file.size > TEXT_BYTES_MAX):
        return '<p class="empty">There is no preview of this file. Download it to open it.</p>'
    family = kind.partition("/")[0]
    if family == "image":
        return f'<img src="{url}" alt="{name}">'
    if family in ("video", "audio"):
        return f'<{family} src="{url}" controls preload="metadata"></{family}>'
    return f'<iframe src="{url}" title="{name}"></iframe>'


def password_page(secret: str, complaint: str = "") -> bytes:
    """The form for a link's password. ``complaint``: the error of the last attempt."""
    said = f'<p role="alert"><strong>{escape(complaint)}</strong></p>\n' if complaint else ""
    return _page(
        "Password needed",
        f'<div class="card"><h1>This link needs a password</h1>\n{said}'
        f'<form method="post" action="/l/{quote(secret)}">\n'
        '<p><label for="password">Password</label>\n'
        '<input id="password" name="password" type="password" autocomplete="off" required autofocus></p>\n'
        "<p><button>Open</button></p>\n</form></div>",
    )


def trouble_page(title: str, text: str) -> bytes:
    """A page that explains an error and the next step."""
    return _page(title, f'<div class="card"><h1>{escape(title)}</h1>\n<p>{escape(text)}</p></div>')


ABSENT: Final = trouble_page("Link not found", linkrules.ABSENT)


def size_text(size_bytes: int) -> str:
    """A size for users, with the exact number of bytes."""
    exact = f"{size_bytes:,} bytes" if size_bytes != 1 else "1 byte"
    return f"{naturalsize(size_bytes, binary=True)} ({exact})" if size_bytes >= 1024 else exact


def shown_name(name: str) -> str:
    """The name of a file without folders, control characters and direction marks, which could mislead."""
    last = name.rpartition("/")[2]
    return "".join(letter for letter in last if letter.isprintable())[:255] or "file"
