"""What WsgiDAV asks for: one ``Resource`` for each file or folder. Its methods run in a thread, and call trio.

The properties that clients set themselves are extended attributes of the file. They are given only for a single file,
because each file of a list would need a request to the metaserver.
"""

import os
import secrets
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from email.utils import formatdate
from functools import partial
from itertools import chain, starmap
from typing import Any, Final
from urllib.parse import quote, unquote
from xml.etree.ElementTree import register_namespace

import trio
from wsgidav import util
from wsgidav.dav_error import (
    HTTP_CONFLICT,
    HTTP_FORBIDDEN,
    HTTP_NOT_FOUND,
    DAVError,
)
from wsgidav.dav_provider import _DAVResource
from wsgidav.util import etree

from cloudverge_client.api.files import (
    Check,
    Files,
    Path,
    check_ordinary,
    checked_name,
    is_earlier_states,
    names_in,
    unconditional,
)
from cloudverge_client.api.transfer import Destination, move_between
from cloudverge_client.api.upload import NewFile, name_taken
from cloudverge_client.pacing import paced
from cloudverge_client.words.utf8names import for_apps
from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.ids import ROOT_INODE
from cloudverge_protocol.inodes import Inode
from cloudverge_protocol.jsontext import readable
from cloudverge_web.dav.announced import time_ns_of
from cloudverge_web.dav.facts import Facts, file_id
from cloudverge_web.dav.tree import Tree
from cloudverge_web.dav.xmlbodies import xml_in
from cloudverge_web.download import modified_s, status_for
from cloudverge_web.favourites import set_favourite
from cloudverge_web.views import shown, shown_in_xml
from cloudverge_web.wholefolders import holding
from cloudverge_wire.mediatypes import type_of

Environ = dict[str, Any]

TREE: Final = "cloudverge.tree"
FACTS: Final = "cloudverge.facts"
NEW_FILE: Final = "cloudverge.file"  # the body of a PUT, already received
MTIME_NS: Final = "cloudverge.mtime"
ADDED: Final = "cloudverge.headers"  # of the answer
CHECK: Final = "cloudverge.check"  # of the conditions
WANTED: Final = "cloudverge.wanted"  # by a PROPFIND
FOUND: Final = "cloudverge.found"  # for it
LISTED: Final = "cloudverge.listed"  # the entry of its list whose properties are being read
DESTINATION: Final = "cloudverge.destination"
SENT: Final = "cloudverge.sent"  # the path of the request, in the Unicode form that the client has sent
ATTRIBUTE: Final = b"user.dav."
ATTRIBUTE_MAX: Final = 255
STORED_NODES_MAX: Final = 20_000  # more than an attribute can hold
SAFE: Final = "/!*'(),$-_|."
OC: Final = "{http://owncloud.org/ns}"
NC: Final = "{http://nextcloud.org/ns}"
FAVOURITE: Final = OC + "favorite"
CHECKSUMS: Final = OC + "checksums"
WINDOWS_TIME: Final = "{urn:schemas-microsoft-com:}Win32LastModifiedTime"
TIMES: Final = (WINDOWS_TIME, "{DAV:}lastmodified")  # with which clients set the time of a file

# The apps for macOS and iOS find elements by these prefixes.
register_namespace("d", "DAV:")
register_namespace("oc", OC.strip("{}"))
register_namespace("nc", NC.strip("{}"))


def hidden(path: str) -> str:
    """A path for WsgiDAV, which knows only UTF-8."""
    return quote(os.fsencode(path))


def plain_names(path: str) -> Path:
    """The names in a path that WsgiDAV has passed on."""
    return names_in(unquote(path, errors="surrogateescape"))


def call[T](action: Callable[..., Awaitable[T]], *arguments: object) -> T:
    """Run ``action`` in the loop of trio, from the thread of a request. Raises DAVError."""
    try:
        return trio.from_thread.run(action, *arguments)
    except CloudVergeError as error:
        raise DAVError(status_for(error), shown_in_xml(readable(error.message))) from None


class Resource(_DAVResource):  # type: ignore[misc]
    """A file or folder. ``inner``: its path in its space. ``tag``: its ETag, if the answer has that."""

    def __init__(
        self,
        path: str,
        environ: Environ,
        files: Files,
        inner: Path,
        inode: Inode,
        version: int = 0,
        *,
        tag: str = "",
    ) -> None:
        super().__init__(path, inode.is_dir, environ)
        self._tag = tag or f"{inode.ino:x}-{version:x}"
        self._names = plain_names(path)
        self._free_bytes: int | None = None
        self._check: Check = environ.get(CHECK, unconditional)
        self.files, self.inner, self.inode = files, inner, inode
        self._tree: Tree = environ[TREE]
        self._facts: Facts = environ[FACTS]
        self._facts.expect(files, inode, self._tag)

    def get_href(self) -> str:
        """The address. Names need not be UTF-8. Clients skip entries that are not below the address they asked for."""
        sent: Path = self.environ.get(SENT, ())
        path = self._names
        if sent and path[: len(sent)] == plain_names(self.environ["PATH_INFO"]):
            path = (*sent, *path[len(sent) :])
        names = map(for_apps, path) if self.provider.is_for_apps else path
        address = b"/".join((self.provider.mount_path.encode(), *names))
        return quote(address + b"/" * self.is_collection, safe=SAFE)

    def get_ref_url(self) -> str:
        """The name for locks."""
        return quote(os.fsencode(self.get_preferred_path()))

    def get_display_name(self) -> str:
        """The name for people."""
        name = b"".join(self._names[-1:])
        return shown_in_xml(shown(for_apps(name) if self.provider.is_for_apps else name))

    # --- properties --------------------------------------------------------------------------------------

    def get_content_length(self) -> int | None:
        """The size of a file."""
        return None if self.is_collection else self.inode.size

    def get_content_type(self) -> str | None:
        """The media type of a file."""
        return None if self.is_collection else type_of(os.fsencode(self.name))

    def get_creation_date(self) -> float:
        """The time at which the file was made."""
        return self.inode.btime_ns / 1e9

    def get_last_modified(self) -> float:
        """The time of the last change."""
        return modified_s(self.inode, is_for_apps=self.provider.is_for_apps)

    def support_ranges(self) -> bool:
        """``Download`` sends them."""
        return not self.is_collection

    def support_etag(self) -> bool:
        """All have one."""
        return True

    def get_etag(self) -> str:
        """A tag that changes with the contents; for a folder, with all that is below it."""
        return self._tag

    def get_used_bytes(self) -> int | None:
        """The used space of the root."""
        return None if self.inner else int(self.files.session.used_bytes)

    def get_available_bytes(self) -> int | None:
        """The free space of the root."""
        if not self.inner and self._is_alone:
            call(self._load_free_bytes)
        return self._free_bytes

    async def _load_free_bytes(self) -> None:
        free = await self.files.fs.statfs()
        self._free_bytes = free.blocks_free * free.block_bytes

    @property
    def _is_alone(self) -> bool:
        return bool(self.environ["REQUEST_METHOD"] != "PROPFIND" or self.environ.get("HTTP_DEPTH") == "0")

    def get_properties(self, mode: str, *, name_list: list[str] | None = None) -> list[tuple[str, Any]]:
        """Those that exist come first: the apps for macOS and iOS read only the first block of an answer."""
        found = super().get_properties(mode, name_list=name_list)
        return sorted(found, key=lambda each: isinstance(each[1], DAVError))

    def get_property_names(self, *, is_allprop: bool) -> list[str]:
        """The standard properties, and those that clients have set."""
        names = list[str](super().get_property_names(is_allprop=is_allprop))
        if self._is_alone:
            own = call(self.files.fs.listxattr, self.inode.ino)
            names += filter(None, map(_property_named, own))
        return names

    def get_property_value(self, name: str) -> Any:  # noqa: ANN401  # text or an XML element
        """The value of a property. Raises DAVError(HTTP_NOT_FOUND)."""
        if name == "{DAV:}getcontentlength" and self.is_collection and self.provider.is_for_apps:
            return "0"  # apps insist on it
        if name == WINDOWS_TIME:
            return formatdate(self.get_last_modified(), usegmt=True)
        if name.startswith("{DAV:}"):
            return super().get_property_value(name)
        if name == CHECKSUMS:
            return self._checksums()
        if name.startswith((OC, NC)) and (value := self._of_apps(name)) is not None:
            return value
        if not self._is_alone:
            raise DAVError(HTTP_NOT_FOUND)
        return self._stored(name)

    def _checksums(self) -> Any:  # noqa: ANN401  # an XML element
        """Only what the server has verified, and never an attribute of the file, which any client can set."""
        if self._facts.checksums(self.files, self.inode, self._tag) is None:
            call(self._facts.load_checksums, self.files)
        if not (text := self._facts.checksums(self.files, self.inode, self._tag)):
            raise DAVError(HTTP_NOT_FOUND)
        element = etree.Element(CHECKSUMS)
        etree.SubElement(element, OC + "checksum").text = text
        return element

    def _stored(self, name: str) -> Any:  # noqa: ANN401  # an XML element
        """A mount can put anything into the attribute, such as the XML of another property."""
        with suppress(DAVError, Refused):
            value = xml_in(call(self.files.fs.getxattr, self.inode.ino, _attribute(name)), STORED_NODES_MAX)
            if value.tag == name:
                return value
        raise DAVError(HTTP_NOT_FOUND)

    def _of_apps(self, name: str) -> Any:  # noqa: ANN401  # text or an XML element
        """A property of the Nextcloud client protocol; None if there is no such one."""
        facts, files, inode = self._facts, self.files, self.inode
        if name == OC + "size":
            if facts.size(files, inode) is None:
                call(facts.load_sizes, files)
            return str(facts.size(files, inode) or 0)
        if not facts.is_loaded:
            call(facts.load)
        if name == OC + "share-types":
            types = etree.Element(name)
            for each in facts.share_types(files, inode):
                etree.SubElement(types, OC + "share-type").text = str(each)
            return types
        value = facts.value(name.replace(OC, "oc:").replace(NC, "nc:"), files, inode, self.inner)
        if name == FAVOURITE and value == "0" and self._is_alone:
            with suppress(DAVError):  # releases stored it with the file, like any other property
                return self._stored(name)
        return value

    def _set_favourite(self, value: Any) -> None:  # noqa: ANN401
        visit = self._tree.visit
        is_favourite = value is not None and (value.text or "").strip() in ("1", "true")
        call(
            partial(set_favourite, visit, visit.opened[self.files], self.inode.ino, is_favourite=is_favourite)
        )
        with suppress(DAVError):
            call(self.files.fs.getxattr, self.inode.ino, _attribute(FAVOURITE))
            call(self.files.fs.removexattr, self.inode.ino, _attribute(FAVOURITE))

    def set_property_value(self, name: str, value: Any, *, dry_run: bool = False) -> None:  # noqa: ANN401
        """Set or remove a property."""
        if name in TIMES and value is not None:
            return self._set_time(value.text or "", dry_run=dry_run)
        if name.startswith("{DAV:}"):
            raise DAVError(HTTP_FORBIDDEN)
        if dry_run or name == CHECKSUMS:  # rclone sends the checksum with each new time, and needs a success
            return
        if name == FAVOURITE:
            return self._set_favourite(value)
        fs, ino = self.files.fs, self.inode.ino
        if value is not None:
            call(fs.setxattr, ino, _attribute(name), etree.tostring(value), 0)
        else:
            try:
                call(fs.removexattr, ino, _attribute(name))
            except DAVError:  # removing what does not exist is no error
                pass
        call(self.files.store, self.inode)

    def _set_time(self, text: str, *, dry_run: bool) -> None:
        try:
            time_ns = time_ns_of(text)
        except Refused as error:
            raise DAVError(HTTP_CONFLICT, error.message) from None
        if not dry_run:
            call(self.files.store, call(self.files.touch, self.inode, time_ns))

    def remove_all_properties(self, *, recursive: bool) -> None:
        """They vanish with the file."""

    # --- members -----------------------------------------------------------------------------------------

    def get_member_list(self) -> list[Resource]:
        """All that is in this folder."""

        async def members() -> list[Resource]:
            async with holding(self.files, self.inode):
                return [each async for each in paced(await self.with_members())]

        return call(members)[1:]

    async def with_members(self) -> Iterator[Resource]:
        """This one and the same. Each is made when it is due, because they are large."""
        found = []
        below = await self._tree.children(self.files, self.inode, self._names) if self.is_collection else ()
        async for name, files, seen in paced(below):
            inode, tag = await self._tree.tagged(files, seen)
            self._facts.expect(files, inode, tag)
            found.append((name, files, seen if seen == inode else inode, tag))

        def member(name: bytes, files: Files, inode: Inode, tag: str) -> Resource:
            inner = (*self.inner, name) if files is self.files else ()
            return Resource(util.join_uri(self.path, quote(name)), self.environ, files, inner, inode, tag=tag)

        return chain((self,), starmap(member, found))

    async def prepare(self, names: Sequence[str] | None) -> None:
        """For an entry of a list: load what these properties need, so that they can be read without a thread."""
        facts = self._facts
        if not self.inner and (names is None or "{DAV:}quota-available-bytes" in names):
            with suppress(CloudVergeError):  # the list matters more
                await self._load_free_bytes()
        if not facts.is_loaded:
            await facts.load()
        if names and OC + "size" in names and facts.size(self.files, self.inode) is None:
            await facts.load_sizes(self.files)
        if names and CHECKSUMS in names and facts.checksums(self.files, self.inode, self._tag) is None:
            await facts.load_checksums(self.files)

    def get_member_names(self) -> list[str]:
        """Their names."""
        return [each.name for each in self.get_member_list()]

    # --- changes -----------------------------------------------------------------------------------------

    def create_collection(self, name: str) -> None:
        """Make a folder."""

        async def make() -> None:
            inner = await self._below(name)
            folder = (
                await self.files.folder_for_changes(inner) if is_earlier_states(self.inode) else self.inode
            )
            check_ordinary(inner[-1], await self.files.hold(folder.ino, inner[-1]))
            made = await self.files.make_folder(folder, inner[-1])
            await self.files.store(made)
            self.environ[ADDED].append(("OC-FileId", file_id(self.files, made)))

        call(make)

    async def _below(self, name: str) -> Path:
        """The path in this space for a new member."""
        files, inner = await self._tree.locate((*self._names, *plain_names(name)))
        if files is not self.files:
            raise Refused(Code.EXISTS, "a shared folder has this name: choose another one")
        checked_name(inner[-1])
        return inner

    def create_empty_resource(self, name: str) -> Resource:
        """Make a file. That of a PUT gets its name only when it is complete."""
        path, inner = util.join_uri(self.path, name), call(self._below, name)
        if NEW_FILE in self.environ:
            return Resource(path, self.environ, self.files, inner, self.environ[NEW_FILE].inode)

        async def make() -> Inode:
            new = await NewFile.begin(self.files, self.inode)
            try:
                return await new.finish(inner[-1], must_be_new=True)
            finally:
                await new.close()

        return Resource(path, self.environ, self.files, inner, call(make))

    def begin_write(self, *, content_type: str | None = None) -> Resource:
        """The bytes of a PUT have arrived already: ``close`` gives them their name."""
        return self

    def write(self, data: bytes) -> None:
        """See ``begin_write``."""

    def close(self) -> None:
        """Store the file, and replace the old one."""
        new: NewFile = self.environ[NEW_FILE]

        async def finish() -> Inode:
            new.belong_to(self.files, await self.files.find_folder(self.inner[:-1]))
            return await new.finish(self.inner[-1], self.environ[MTIME_NS], check=self._check)

        self.inode = call(finish)
        self._tag = new.tag
        self.environ[ADDED] += [
            ("OC-ETag", f'"{self.get_etag()}"'),
            ("OC-FileId", file_id(self.files, self.inode)),
            *([("X-OC-MTime", "accepted")] if self.environ[MTIME_NS] is not None else []),
        ]

    def support_recursive_delete(self) -> bool:
        """The trash takes whole folders."""
        return True

    def handle_delete(self) -> bool:
        """Delete everything at once. If something is locked, WsgiDAV checks the right to each file first."""
        if self.provider.lock_manager.get_url_lock_list(self.get_ref_url(), recursive=True):
            return False
        self.delete()
        return True

    def delete(self) -> list[Any]:
        """Move the file or folder to the trash."""

        async def remove() -> None:
            is_target = self._names == plain_names(self.environ["PATH_INFO"])
            deleter, now_ns = self._tree.visit.device.deleter, self.files.fs.ledger.clock_ns()
            with self.files.noticing_refusals(), deleter.deleting(self.inode.btime_ns, now_ns) as number:
                await self.files.delete(
                    self.inner, self._check if is_target else unconditional, number=number
                )
                await self.files.store(await self.files.find(self.inner[:-1]))

        call(remove)
        self.remove_all_locks(recursive=True)
        return []

    def handle_move(self, dest_path: str) -> bool:
        """Move or rename."""
        call(self._transfer, plain_names(dest_path), True, True)
        self.remove_all_locks(recursive=True)
        return True

    def handle_copy(self, dest_path: str, *, depth_infinity: bool) -> bool:
        """Copy, without moving bytes."""
        call(self._transfer, plain_names(dest_path), False, depth_infinity)
        return True

    async def _transfer(self, path: Path, is_move: bool, is_whole: bool) -> None:
        files, inner = await self._tree.locate(path)
        if not inner or not self.inner:
            raise Refused(
                Code.NOT_SUPPORTED,
                "a team or a shared folder cannot be moved, copied or replaced: choose the files in it",
            )
        if files.space is not self.files.space:
            if not is_move:
                raise Refused(
                    Code.NOT_SUPPORTED, "apps cannot copy files between spaces: use Move or copy on the page"
                )
            await self._move_to_space(files, inner)
            return
        if self.inner[: len(inner)] == inner:
            raise Refused(Code.INVALID, "a file cannot replace the folder that it is in")
        folder, name = await files.find(inner[:-1]), checked_name(inner[-1])
        if folder.is_dir:
            folder = await files.folder_for_changes(inner)

        def check() -> None:
            there = files.held(folder.ino, name)
            self._check()
            check_ordinary(name, there)
            if there is not None and self.environ["HTTP_OVERWRITE"] == "F":
                raise name_taken(name)
            self.environ["cloudverge.created"] = there is None

        with files.noticing_refusals():
            if is_move:
                await self._put_at(self.inner, inner, folder, check)
                made = self.inode
            else:
                made = await self._copy_to(inner, folder, check, is_whole=is_whole)
            await files.store(made)
        self.environ[ADDED].append(("OC-FileId", file_id(files, made)))

    async def _move_to_space(self, files: Files, inner: Path) -> None:
        """It replaces nothing, because a shared folder can be another way to the source itself."""
        visit, name = self._tree.visit, checked_name(inner[-1])
        folder = await files.folder_for_changes(inner)
        if await files.hold(folder.ino, name) is not None:
            raise name_taken(name)
        to = Destination(files, inner[:-1], (await visit.ticket(visit.opened[files])).root or ROOT_INODE)
        made = await move_between(self.files, self.inner, to, name, self._check)
        self.environ["cloudverge.created"] = True
        self.environ[ADDED].append(("OC-FileId", file_id(files, made)))

    async def _put_at(self, source: Path, inner: Path, folder: Inode, check: Check) -> None:
        """Move ``source``. The history keeps what it replaces."""
        files = self.files
        there = await files.hold(folder.ino, inner[-1])
        # A rename does not replace folders, and does nothing to two names of one file.
        if there is not None and (there.is_dir or self.is_collection or there.ino == self.inode.ino):
            await files.delete(inner, check)
            await files.move(source, folder, inner[-1])
        else:
            await files.move(source, folder, inner[-1], replaces=True, check=check)

    async def _copy_to(self, inner: Path, folder: Inode, check: Check, *, is_whole: bool) -> Inode:
        """Copy, and then replace what is there: so a copy that fails loses nothing."""
        files, own = self.files, b".cv-copy-%s" % secrets.token_hex(8).encode()
        try:
            if is_whole or not self.is_collection:
                made = await files.copy(self.inode, folder, own)
            else:
                made = await files.make_folder(folder, own)
            await self._copy_properties(made)
            await self._put_at((*inner[:-1], own), inner, folder, check)
        except BaseException:
            with trio.CancelScope(shield=True), suppress(Refused):
                await files.remove(folder, own)
            raise
        return made

    async def _copy_properties(self, made: Inode) -> None:
        fs = self.files.fs
        for name in await fs.listxattr(self.inode.ino):
            if name.startswith(ATTRIBUTE):
                await fs.setxattr(made.ino, name, await fs.getxattr(self.inode.ino, name), 0)


def _property_named(attribute: bytes) -> str:
    """Empty unless XML can have the name, and it is not one of the server's own."""
    name = attribute.removeprefix(ATTRIBUTE).decode(errors="replace")
    if attribute.startswith(ATTRIBUTE) and not name.startswith("{DAV:}"):
        with suppress(Refused, ValueError):
            return name if xml_in(etree.tostring(etree.Element(name), encoding="utf-8")).tag == name else ""
    return ""


def _attribute(name: str) -> bytes:
    attribute = ATTRIBUTE + name.encode()
    if len(attribute) > ATTRIBUTE_MAX:
        raise DAVError(HTTP_FORBIDDEN, "the name of this property is too long")
    return attribute
