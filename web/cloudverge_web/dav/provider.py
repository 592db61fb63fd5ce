"""Finds the files and folders that WsgiDAV asks for."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final
from urllib.parse import quote, urlsplit

from wsgidav import util
from wsgidav.dav_error import HTTP_BAD_REQUEST, HTTP_NOT_FOUND, HTTP_PRECONDITION_FAILED, DAVError
from wsgidav.dav_provider import DAVProvider

from cloudverge_client.api.files import Path, is_earlier_states, text_of
from cloudverge_protocol.errors import Code, Refused
from cloudverge_web.dav.conditions import Conditions, Guard, Test
from cloudverge_web.dav.propfind import entry_of
from cloudverge_web.dav.resources import (
    CHECK,
    DESTINATION,
    FOUND,
    LISTED,
    TREE,
    WANTED,
    Environ,
    Resource,
    call,
    hidden,
    plain_names,
)
from cloudverge_web.dav.tree import Tree
from cloudverge_web.views import path_in

CONDITIONS: Final = ("HTTP_IF", "HTTP_IF_MATCH", "HTTP_IF_NONE_MATCH", "HTTP_IF_UNMODIFIED_SINCE")
ADDRESSES_MAX: Final = 1000  # in one If header


async def path_at(tree: Tree, prefix: str, address: str, *, is_for_apps: bool) -> Path | None:
    """The stored path for an address in a header; None if it is not below ``prefix``."""
    sent = await sent_path_at(tree, prefix, address, is_for_apps=is_for_apps)
    return None if sent is None else await tree.matched(sent)


async def sent_path_at(tree: Tree, prefix: str, address: str, *, is_for_apps: bool) -> Path | None:
    """The same, with the names in the Unicode form that the client has sent."""
    try:
        names = path_in(urlsplit(address).path.encode("latin-1"))
    except ValueError:
        raise Refused(Code.INVALID, f"{address!r} is not an address") from None
    top = path_in(prefix.encode())
    if names[: len(top)] != top:
        return None
    return await tree.unescaped(names[len(top) :]) if is_for_apps else names[len(top) :]


def _creates(environ: Environ, path: Path) -> bool:
    """Whether the request puts something at this path. The folder of earlier states then gives way."""
    if environ["REQUEST_METHOD"] in ("PUT", "MKCOL"):
        return path == plain_names(environ["PATH_INFO"])
    return bool(path == environ.get(DESTINATION))


class Provider(DAVProvider):  # type: ignore[misc]
    """The files of one user. ``prefix``: the beginning of the addresses."""

    def __init__(self, prefix: str, *, is_for_apps: bool) -> None:
        super().__init__()
        self.is_for_apps = is_for_apps
        self.set_mount_path(prefix)

    def get_resource_inst(self, path: str, environ: Environ) -> Resource | None:
        """The file or folder at a path, or None."""
        listed: Resource | None = environ.get(LISTED)
        if listed is not None:  # WsgiDAV looks it up again for its locks, here on the event loop
            return listed

        async def find() -> Resource | None:
            tree: Tree = environ[TREE]
            names = plain_names(path)
            try:
                files, inner = await tree.locate(names)
                inode = await files.find(inner)
            except Refused as error:
                if error.code in (Code.NOT_FOUND, Code.NOT_DIR):
                    return None
                raise
            if not (inode.is_dir or inode.is_file) or (is_earlier_states(inode) and _creates(environ, names)):
                return None
            tag = ""
            if environ["REQUEST_METHOD"] == "PROPFIND":
                inode, tag = await tree.tagged(files, inode, is_root=not names)
            return Resource(path, environ, files, inner, inode, tag=tag)

        return call(find)

    def custom_request_handler(
        self,
        environ: Environ,
        start_response: Callable[..., object],
        default_handler: Callable[..., Iterable[bytes]],
    ) -> Iterable[bytes]:
        """Take the conditions of a request away from WsgiDAV (see ``conditions``). It still checks locks."""
        util.parse_if_header_dict(environ)
        if any(name in environ for name in CONDITIONS):
            exists = self.exists(environ["PATH_INFO"], environ)
            if exists or environ["REQUEST_METHOD"] in ("PUT", "MKCOL", "LOCK"):  # else the answer is 404
                guard = Guard(self._conditions(environ, exists=exists))
                call(guard.prepare, environ[TREE])
                environ[CHECK] = guard.check
        for name in (*CONDITIONS, "HTTP_IF_MODIFIED_SINCE"):
            environ.pop(name, None)
        if WANTED not in environ:
            return default_handler(environ, start_response)
        if (top := self.get_resource_inst(environ["PATH_INFO"], environ)) is None:
            raise DAVError(HTTP_NOT_FOUND)
        environ[FOUND] = top, entry_of(top, environ[WANTED]) if environ["HTTP_DEPTH"] == "0" else ""
        start_response("207 Multi-Status", [])  # ``propfind`` makes the answer
        return [b""]

    def _conditions(self, environ: Environ, *, exists: bool) -> Conditions:
        target, parsed = plain_names(environ["PATH_INFO"]), environ["wsgidav.conditions.if"] or {}
        if environ.get("HTTP_IF") and not 0 < len(parsed) <= ADDRESSES_MAX:
            raise DAVError(HTTP_BAD_REQUEST, "the If header has no condition, or too many")
        find = partial(path_at, environ[TREE], self.mount_path, is_for_apps=self.is_for_apps)
        lists: dict[Path, list[list[Test]]] = {}
        for address, tests in parsed.items():
            path = target if address == "*" else call(find, address)
            if path is None:
                raise DAVError(
                    HTTP_PRECONDITION_FAILED, "the If header names an address outside of this tree"
                )
            lists.setdefault(path, []).extend(tests)
        tokens = {path: self._tokens(path, environ) for path in lists}
        if not exists and target in tokens:  # a new name needs the lock of its folder
            tokens[target] += self._tokens(target[:-1], environ)
        since = environ.get("HTTP_IF_UNMODIFIED_SINCE")
        return Conditions(
            target, environ.get(DESTINATION), environ.get("HTTP_IF_MATCH"), environ.get("HTTP_IF_NONE_MATCH"),
            util.parse_time_string(since) if since else None, lists, tokens,
        )  # fmt: skip

    def _tokens(self, path: Path, environ: Environ) -> list[str]:
        locks = self.lock_manager.get_indirect_url_lock_list(
            quote(hidden(text_of(path))), principal=environ["wsgidav.user_name"]
        )
        return [lock["token"] for lock in locks]
