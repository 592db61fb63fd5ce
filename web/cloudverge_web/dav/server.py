"""Answers one WebDAV request.

Contents are read and written by trio. The rest is for WsgiDAV, which runs in a thread: so a slow client never occupies
one. A file that is written is received first, and then goes through the checks of WsgiDAV, such as locks.
"""

import io
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final
from urllib.parse import quote, urlsplit

import trio
from cachetools import LRUCache
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send
from wsgidav.dav_error import HTTP_FORBIDDEN, DAVError
from wsgidav.error_printer import ErrorPrinter
from wsgidav.lock_man.lock_storage import LockStorageDict
from wsgidav.request_resolver import RequestResolver
from wsgidav.wsgidav_app import WsgiDAVApp

from cloudverge_client.api.files import Path, text_of
from cloudverge_client.api.upload import NewFile
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.typed import user_of
from cloudverge_web.dav.announced import Checksums, check_length, time_ns_of
from cloudverge_web.dav.checksumstore import ChecksumStore, key_of
from cloudverge_web.dav.errors import for_apps, message_in
from cloudverge_web.dav.facts import SIZES_MAX, Facts, Sizes
from cloudverge_web.dav.locking import check_locks, note_lock
from cloudverge_web.dav.propfind import answer_for, wanted_in
from cloudverge_web.dav.provider import Provider, sent_path_at
from cloudverge_web.dav.resources import (
    ADDED,
    DESTINATION,
    FACTS,
    FOUND,
    MTIME_NS,
    NEW_FILE,
    SENT,
    TREE,
    WANTED,
    Environ,
    hidden,
    plain_names,
)
from cloudverge_web.dav.tree import Tree
from cloudverge_web.dav.xmlbodies import xml_in
from cloudverge_web.download import Download, refusal, status_for
from cloudverge_web.views import path_in
from cloudverge_web.visits import body_of, pieces_of, visit_of
from cloudverge_wire.limits import Turns

THREADS: Final = 16
THREADS_EACH: Final = 4  # for each user
LOCK_BYTES_MAX: Final = 4096
LOCK_S: Final = 24 * 3600
LOCKS_MAX: Final = 1000  # of each user
KNOWN_TAG: Final = re.compile(r'\s*<[^<>]*>\s*\(\s*\[("[^"]*")\]\s*\)\s*')
REST_OF_BODY_S: Final = 60.0
USERS_MAX: Final = 1000  # whose locks are remembered


class Locks(LockStorageDict):  # type: ignore[misc]
    """The locks of one user, in memory."""

    def create(self, path: str, lock: dict[str, Any]) -> dict[str, Any]:
        """Add a lock. Raises DAVError if there are too many."""
        if len(self._dict) > 2 * LOCKS_MAX:  # each lock has two entries
            # Listing the locks deletes the expired ones.
            self.get_lock_list("/", include_root=True, include_children=True, token_only=True)
        if len(self._dict) > 2 * LOCKS_MAX:
            raise DAVError(HTTP_FORBIDDEN, "there are too many locks")
        lock["timeout"] = _limited(float(lock["timeout"]))
        return super().create(path, lock)  # type: ignore[no-any-return]

    def refresh(self, token: str, *, timeout: float) -> dict[str, Any]:
        """Prolong a lock."""
        return super().refresh(token, timeout=_limited(timeout))  # type: ignore[no-any-return]


def _limited(timeout_s: float) -> float:
    """The time for which a lock is valid. Clients can ask for one without an end."""
    return min(timeout_s, LOCK_S) if timeout_s > 0 else LOCK_S


class Dav:
    """An ASGI application for the tree below one address. ``is_for_apps``: for clients of Nextcloud.

    ``locking``: one turn for each space, in which a lock is checked and taken. All addresses share it.
    """

    def __init__(
        self,
        *,
        is_for_apps: bool = False,
        locking: Turns | None = None,
        checksums: ChecksumStore | None = None,
    ) -> None:
        self._is_for_apps = is_for_apps
        self._threads = trio.CapacityLimiter(THREADS)
        self._turns = Turns(THREADS_EACH, trio.Semaphore)
        self._apps: LRUCache[tuple[str, str], WsgiDAVApp] = LRUCache(USERS_MAX)
        self._sizes: Sizes = LRUCache(SIZES_MAX)
        self._checksums = checksums or ChecksumStore()
        self._locking = locking or Turns(1, trio.Semaphore)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        await answer(self._answer, scope, receive, send, is_for_apps=self._is_for_apps)

    async def _answer(self, request: Request) -> Response:
        prefix = request.scope["root_path"].rstrip("/")
        tree, path = Tree(visit_of(request)), path_below(request)
        if user_of(request.path_params.get("user", tree.visit.who.user)) != tree.visit.who.user:
            raise Refused(Code.NOT_FOUND, "these are the files of another user")
        sent = await tree.unescaped(path) if self._is_for_apps else path
        path = await tree.matched(sent)
        if request.method in ("GET", "HEAD"):
            files, inner = await tree.locate(path)
            inode = await files.find(inner)
            if inode.is_dir:
                return Response("this is a folder: open it with a WebDAV client", media_type="text/plain")
            if not inode.is_file:
                raise Refused(Code.NOT_FOUND, "this is not a file")
            return Download(files, inode, path[-1], request.headers, is_for_apps=self._is_for_apps)
        is_deep = request.method == "PROPFIND" and request.headers.get("depth") not in ("0", "1")
        if is_deep and (await (found := await tree.locate(path))[0].find(found[1])).is_dir:
            return Response("list one folder at a time, with the header Depth: 0 or 1", 403)
        if request.method != "PUT":
            body = await body_of(request)
            if request.method == "LOCK" and len(body) > LOCK_BYTES_MAX:
                raise Refused(Code.TOO_BIG, "this description of a lock is too long")
            environ = _environ_of(request, prefix, path, body) | ({"HTTP_DEPTH": "0"} if is_deep else {})
            if sent != path:
                environ[SENT] = sent
            if request.method == "PROPFIND":
                environ[WANTED] = wanted_in(body)
            elif request.method in ("PROPPATCH", "LOCK") and body:
                xml_in(body)  # before WsgiDAV reads it without limits
            if request.method in ("COPY", "MOVE") and "destination" in request.headers:
                address = request.headers["destination"]
                target = await sent_path_at(tree, prefix, address, is_for_apps=self._is_for_apps)
                is_rename = request.method == "MOVE" and target is not None and target[-1:] != sent[-1:]
                target = target and await _stored_target(tree, target, path if is_rename else None)
                if is_rename and target == path:  # the name has the wanted form already
                    return await _found_in_place(tree, path)
                environ |= _destination(prefix, address, target)
            return await self._run(prefix, environ, tree)
        return await self._put(request, prefix, path, tree)

    async def _put(self, request: Request, prefix: str, path: Path, tree: Tree) -> Response:
        checksums = Checksums(request.headers)
        async with begun(tree, path) as new:
            async for piece in pieces_of(request):
                checksums.update(piece)
                await new.write(piece)
            check_length(request.headers, "x-expected-entity-length", new.received)
            check_length(request.headers, "oc-total-length", new.received)
            checksums.check()
            await self.keep_checksums(new, checksums)
            return await self.store(request, prefix, path, tree, new)

    async def keep_checksums(self, new: NewFile, checksums: Checksums) -> None:
        """Store the checksums of all bytes of an upload, before the file gets a name and others can change it."""
        if computed := checksums.computed():
            await new.store()
            files = new.files
            key = await files.fs.runner.retry(lambda: key_of(files, files.fs.view.row(new.inode.ino)))
            await self._checksums.add(key, computed)

    async def store(self, request: Request, prefix: str, path: Path, tree: Tree, new: NewFile) -> Response:
        """Give a file that has arrived its name, if WsgiDAV finds that this is allowed."""
        mtime = request.headers.get("x-oc-mtime", "")
        await new.store()  # this takes long, so names, folders and locks are looked up after it
        path = await tree.matched(path)  # the name may have arrived in another form during the upload
        environ = _environ_of(request, prefix, path, b"") | {
            "REQUEST_METHOD": "PUT",
            NEW_FILE: new,
            MTIME_NS: time_ns_of(mtime) if mtime else None,
        }
        if request.method == "MOVE":  # the end of an upload in parts
            if known := KNOWN_TAG.fullmatch(request.headers.get("if", "")):
                environ.setdefault("HTTP_IF_MATCH", known[1])
                del environ["HTTP_IF"]
            if request.headers.get("overwrite", "").upper() == "F":
                environ["HTTP_IF_NONE_MATCH"] = "*"
        if "HTTP_IF_MATCH" not in environ and _names_what_it_replaces(request.headers):
            environ["HTTP_IF_NONE_MATCH"] = "*"
        return await self._run(prefix, environ, tree)

    async def _run(self, prefix: str, environ: Environ, tree: Tree) -> Response:
        visit = tree.visit
        app = self._apps.get((visit.who.key, prefix))
        if app is None:
            app = self._apps[visit.who.key, prefix] = _make_app(prefix, is_for_apps=self._is_for_apps)
        environ |= {TREE: tree, ADDED: [], "wsgidav.auth.user_name": visit.device.key}
        environ[FACTS] = Facts(visit, self._sizes, self._checksums)
        keeper, path = app.lock_manager.storage, plain_names(environ["PATH_INFO"])
        async with self._turns.of(visit.who.key), AsyncExitStack() as stack:
            if is_lock := environ["REQUEST_METHOD"] == "LOCK":
                await stack.enter_async_context(self._locking.of((await tree.locate(path))[0].session.space))
            await check_locks(tree, environ, keeper, environ["wsgi.input"].getvalue())
            response = await trio.to_thread.run_sync(_call, app, environ, limiter=self._threads)
            if is_lock and environ["CONTENT_LENGTH"] != "0" and "lock-token" in response.headers:
                await note_lock(tree, path, keeper, response.headers["lock-token"].strip("<>"))
        if FOUND in environ:
            top, own_entry = environ[FOUND]
            return await answer_for(top, own_entry, environ[WANTED])
        is_page = response.headers.get("content-type", "").startswith("text/html")
        if self._is_for_apps and response.status_code >= 400 and is_page:
            return for_apps(response.status_code, message_in(bytes(response.body)))
        return response


async def _stored_target(tree: Tree, sent: Path, renamed: Path | None) -> Path:
    """The path that a Destination stands for. If that is the file that is ``renamed``, it gets the sent form."""
    stored = await tree.matched(sent)
    return (*stored[:-1], sent[-1]) if stored == renamed else stored


async def _found_in_place(tree: Tree, path: Path) -> Response:
    files, inner = await tree.locate(path)
    await files.find(inner)
    return Response(status_code=201)


def _destination(prefix: str, address: str, path: Path | None) -> Environ:
    if path is None:
        return {"HTTP_DESTINATION": "/"}  # which WsgiDAV refuses
    target = urlsplit(address)
    host = f"{target.scheme}://{target.netloc}" * bool(target.netloc)
    return {DESTINATION: path, "HTTP_DESTINATION": host + quote(prefix + hidden(text_of(path)))}


def path_below(request: Request) -> Path:
    """The names after the address at which an application is mounted. A user's name there may have escapes."""
    parts = request.scope["raw_path"].split(b"/")
    return path_in(b"/".join(parts[request.scope["root_path"].rstrip("/").count("/") + 1 :]))


async def answer(
    respond: Callable[[Request], Awaitable[Response]],
    scope: Scope,
    receive: Receive,
    send: Send,
    *,
    is_for_apps: bool = False,
) -> None:
    """Send the response to a request. A refusal is sent as text, or for apps as XML."""
    has_more = scope["method"] == "PUT"

    async def take() -> Message:
        nonlocal has_more
        message = await receive()
        has_more = message.get("more_body", False)
        return message

    try:
        response = await respond(Request(scope, take))
    except CloudVergeError as error:
        response = for_apps(status_for(error), error.message) if is_for_apps else refusal(error)
        with trio.move_on_after(
            REST_OF_BODY_S
        ):  # an app that is still sending would show "connection closed"
            while is_for_apps and has_more:
                await take()
    except ClientDisconnect:
        return
    await response(scope, receive, send)


@asynccontextmanager
async def begun(tree: Tree, path: Path) -> AsyncIterator[NewFile]:
    """A new file for this path, which is deleted if it does not get its name."""
    files, inner = await tree.locate(path)
    if not inner:
        raise Refused(Code.INVALID, "this is a folder")
    try:
        folder = await files.folder_for_changes(inner)
    except Refused as error:
        raise Refused(Code.FENCED, f"the folder does not exist: {error.message}") from None  # status 409
    new = await NewFile.begin(files, folder)
    try:
        yield new
    finally:
        await new.close()


def _names_what_it_replaces(headers: Mapping[str, str]) -> bool:
    """Whether this is the sync engine of the desktop clients, which sends a tag unless it takes the file for new.

    Two devices can make the same new name, above all for their conflict copies. On macOS, the File Provider extension
    can have the same user agent, and saves without a tag.
    """
    agent = headers.get("user-agent", "")
    return "oc-conflict" in headers or (" mirall/" in agent and "Macintosh" not in agent)


def _make_app(prefix: str, *, is_for_apps: bool) -> WsgiDAVApp:
    return WsgiDAVApp(
        {
            "provider_mapping": {"/": Provider(prefix, is_for_apps=is_for_apps)},
            "mount_path": prefix,
            "middleware_stack": [ErrorPrinter, RequestResolver],
            "lock_storage": Locks(),
            "hotfixes": {"re_encode_path_info": False},
            "logging": {"enable": False},
            "verbose": 1,
        }
    )


def _environ_of(request: Request, prefix: str, path: Path, body: bytes) -> dict[str, Any]:
    """The request as WSGI describes it, but for the path, which is ``hidden``."""
    headers = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in request.headers.items()}
    return headers | {
        "REQUEST_METHOD": request.method,
        "SCRIPT_NAME": prefix,
        "PATH_INFO": hidden(text_of(path)),
        "QUERY_STRING": "",
        "CONTENT_TYPE": request.headers.get("content-type", ""),
        "CONTENT_LENGTH": str(len(body)),
        "SERVER_NAME": request.url.hostname or "",
        "SERVER_PORT": str(request.url.port or ""),
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.url_scheme": request.url.scheme,
        "wsgi.input": io.BytesIO(body),
        "wsgi.errors": sys.stderr,
    }


def _call(app: WsgiDAVApp, environ: Environ) -> Response:
    """Run WsgiDAV in a thread. Its answers are small."""
    started: list[tuple[str, list[tuple[str, str]]]] = []

    def start(status: str, headers: list[tuple[str, str]], _error: object = None) -> None:
        started.append((status, headers))

    body = b"".join(app(environ, start))
    status, headers = started[-1]
    code = int(status.split()[0])
    if code == 204 and environ.get("cloudverge.created"):
        code = 201
    response = Response(body, code)
    for name, value in (*headers, *environ[ADDED]):
        if name.lower() not in ("content-length", "date", "connection"):
            response.headers[name] = value
    return response
