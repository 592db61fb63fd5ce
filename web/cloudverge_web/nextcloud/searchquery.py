"""Reads the SEARCH requests of Nextcloud's apps (RFC 5323). Pure.

They ask for few things: names, pictures and videos, recent files, favourites, or one file by its number.
"""

import mimetypes
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple
from xml.etree.ElementTree import Element

from cloudverge_protocol.errors import Code, Refused

NODES_MAX: Final = 300  # of a request
USUAL_LIMIT: Final = 500  # if a request names none; Nextcloud's own server has such a default, too
FOUND_MAX: Final = 10_000  # in each space; the metaserver refuses more
TIME_MAX_S: Final = 9_000_000_000
ENDINGS_MAX: Final = 200


class Query(NamedTuple):
    """``scope``: the address of a folder, from /files on. Times are from ``after_s`` until before ``before_s``."""

    scope: str
    words: str = ""
    types: tuple[str, ...] = ()  # beginnings of media types
    is_favourite: bool = False
    number: str = ""
    only_folders: bool = False
    after_s: int = 0
    before_s: int = TIME_MAX_S
    limit: int = USUAL_LIMIT

    @property
    def endings(self) -> list[str]:
        """Those of the files with these types."""
        mimetypes.guess_file_type("")  # loads the tables of the system
        known = mimetypes.types_map | mimetypes.common_types
        found = {end[1:].lower() for end, kind in known.items() if kind.startswith(self.types)}
        return sorted((end for end in found if end.isalnum() and len(end) <= 10), key=len)[:ENDINGS_MAX]


def _name(element: Element) -> str:
    return element.tag.rpartition("}")[2]


def query_of(request: Element) -> Query:
    """Raises Refused for a request that asks for something else."""
    count = (request.findtext(".//{DAV:}nresults") or "").strip()[:9]
    query = Query(request.findtext(".//{DAV:}scope/{DAV:}href") or "")
    where = request.find(".//{DAV:}where")
    for each in () if where is None else where.iterfind(".//*"):
        if _name(each) in ("like", "eq", "gt", "gte", "lt", "lte"):
            names = [_name(child) for child in each.iter() if _name(child) not in ("prop", "literal")]
            query = _with(query, names[0], names[-1], each.findtext(".//{DAV:}literal") or "")
        elif _name(each) == "is-collection":
            query = query._replace(only_folders=True)
        elif _name(each) == "not":
            raise Refused(Code.INVALID, "a search cannot leave files out with 'not'")
    default = FOUND_MAX if query.is_favourite else USUAL_LIMIT  # apps remove the marks that an answer lacks
    return query._replace(limit=(int(count) if count.isdecimal() else 0) or default)


def _with(query: Query, operator: str, name: str, value: str) -> Query:
    if operator in (
        "gt",
        "gte",
    ):  # the time of a photo, of an upload and of the last change are all the same here
        return query._replace(after_s=min(TIME_MAX_S, _seconds(value) + (operator == "gt")))
    if operator in ("lt", "lte"):
        return query._replace(before_s=min(TIME_MAX_S, _seconds(value) + (operator == "lte")))
    match name:
        case "displayname":
            return query._replace(words=value.replace("%", " ").strip())
        case "getcontenttype":
            return query._replace(types=(*query.types, value.rstrip("%")))
        case "favorite":
            return query._replace(is_favourite=True)
        case "fileid":
            return query._replace(number=value.strip())
        case "owner-id":
            return query
    raise Refused(Code.INVALID, f"files cannot be searched by {name}")


def _seconds(text: str) -> int:
    with suppress(ValueError, OverflowError):
        return max(
            0,
            int(text)
            if text.strip().lstrip("-").isdecimal()
            else int(datetime.fromisoformat(text).timestamp()),
        )
    raise Refused(Code.INVALID, f"{text!r} is not a time")
