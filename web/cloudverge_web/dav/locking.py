"""Makes the locks of one user hold against the others: see ``cloudverge_web.locks``."""

from typing import Any

from wsgidav.lock_man.lock_storage import LockStorageDict

from cloudverge_client.api.files import Path, unless_gone
from cloudverge_protocol.ids import ROOT_INODE, InodeId
from cloudverge_web.dav.resources import DESTINATION, Environ, plain_names
from cloudverge_web.dav.tree import Tree
from cloudverge_web.locks import Lock


async def check_locks(tree: Tree, environ: Environ, keeper: LockStorageDict, body: bytes) -> None:
    """Raise Locked if the lock of another user, or at another address, forbids this request."""
    method, target = environ["REQUEST_METHOD"], plain_names(environ["PATH_INFO"])
    is_deep_lock = method == "LOCK" and environ.get("HTTP_DEPTH", "infinity") != "0"
    changed: list[tuple[Path, bool]] = []
    if method in ("PUT", "MKCOL", "PROPPATCH", "DELETE", "MOVE") or (method == "LOCK" and body):
        changed.append((target, is_deep_lock or method in ("DELETE", "MOVE")))
    if DESTINATION in environ:
        changed.append((environ[DESTINATION], True))
    for path, is_whole in changed:
        files, inner = await tree.locate(path)
        is_sharing = method == "LOCK" and b"exclusive" not in body
        await tree.visit.check_unlocked(files, inner, keeper, is_whole=is_whole, is_sharing=is_sharing)


async def note_lock(tree: Tree, path: Path, keeper: LockStorageDict, token: str) -> None:
    """Tell the other users of a new lock. The lock of a user who may only read does not restrict others."""
    visit, (files, inner) = tree.visit, await tree.locate(path)
    lock: dict[str, Any] | None = keeper.get(token)
    if lock is None or files.session.read_only:
        return

    def is_held() -> bool:
        return keeper.get(token) is not None

    with unless_gone():
        *above, inode = await files.chain(inner)
        folder, name = (inode.ino, b"") if inode.is_dir else (above[-1].ino, inner[-1])
        if folder == ROOT_INODE:
            folder = InodeId((await visit.ticket(visit.opened[files])).root or ROOT_INODE)
        is_deep, is_shared = lock["depth"] == "infinity", lock["scope"] == "shared"
        noted = Lock(folder, name, is_deep, is_shared, visit.who.user, visit.who.key, keeper, is_held)
        visit.locks.add(files.session.space, noted)
