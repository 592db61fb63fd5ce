"""Decodes the kernel's requests.

This runs for each request, so it must be fast. A table maps the opcode to a struct, which is unpacked without a copy.
Most unpacked structs are the arguments themselves. The result does not refer to the buffer, so the next request can be
read into it at once. The data of a WRITE is copied once.

A malformed request raises BadRequest, and never another exception. An unknown opcode is not an error: its body is None.
Newer kernels may send more. So bytes after the arguments and names of a request are ignored where extensions can occur.
"""

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Any, Final, NamedTuple, Protocol, cast

from cloudverge_mount.kernel.protocol import arguments, layouts
from cloudverge_mount.kernel.protocol.abi import FSYNC_FDATASYNC, GETATTR_FH, Opcode
from cloudverge_mount.kernel.protocol.abi import Init as InitFlag
from cloudverge_mount.kernel.protocol.arguments import Body
from cloudverge_mount.kernel.protocol.layouts import IN_BODY

Buffer = bytes | bytearray | memoryview  # a memoryview of single bytes

NAME_MAX: Final = 255  # longer names are decoded, too, but not by a prepared struct
SECOND_NS: Final = 1_000_000_000


class BadRequest(Exception):
    """A request is malformed. ``unique`` and ``opcode`` are None if it has no complete header."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        self.unique: int | None = None
        self.opcode: int | None = None


class Request(NamedTuple):
    """One request from the process ``pid`` of ``uid`` and ``gid``, about the inode ``node``.

    The reply contains ``unique``. ``body`` has the arguments, or None if the opcode is unknown.
    """

    opcode: int
    unique: int
    node: int
    uid: int
    gid: int
    pid: int
    body: Body | None


class _New(Protocol):
    def __call__[T](self, kind: type[T], fields: Iterable[Any], /) -> T: ...


_new: Final = cast("_New", tuple.__new__)  # twice as fast as the constructor of a NamedTuple
_header: Final = layouts.IN_HEADER.unpack_from
_getattr_in: Final = layouts.GETATTR_IN.unpack_from
_write_in: Final = layouts.WRITE_IN.unpack_from
_names: Final = [layouts.text(size).unpack_from for size in range(NAME_MAX + 1)]

# The minimum length of the request; then a struct and its NamedTuple, or None and a function(buffer, length)
_Entry = tuple[int, Callable[[Buffer, int], tuple[Any, ...]] | None, Any]


class Decoder:
    """Decodes the requests of one mount. ``setxattr_ext``: SETXATTR has its longer form."""

    __slots__ = ("_table",)

    def __init__(self, *, setxattr_ext: bool = False) -> None:
        kind = layouts.SETXATTR_EXT_IN if setxattr_ext else layouts.SETXATTR_IN
        form = _setxattr_ext if setxattr_ext else _setxattr
        self._table: dict[int, _Entry] = {**_TABLE, int(Opcode.SETXATTR): (IN_BODY + kind.size, None, form)}

    def decode(self, buffer: Buffer, length: int) -> Request:
        """The request in the first ``length`` bytes of ``buffer``. Raises BadRequest."""
        if not IN_BODY <= length <= len(buffer):
            raise BadRequest(f"{length} bytes in a buffer of {len(buffer)}")
        size, opcode, unique, node, uid, gid, pid, _ = _header(buffer)
        try:
            if size != length:
                raise BadRequest(f"{length} bytes, but the header says {size}")
            entry = self._table.get(opcode)
            if entry is None:
                body = None
            else:
                end, unpack, make = entry
                if length < end:
                    raise BadRequest(f"{length} bytes instead of {end}")
                body = make(buffer, length) if unpack is None else _new(make, unpack(buffer, IN_BODY))
        except BadRequest as error:
            error.unique, error.opcode = unique, opcode
            raise
        return _new(Request, (opcode, unique, node, uid, gid, pid, body))


def _copy(buffer: Buffer, start: int, end: int) -> bytes:
    return bytes(memoryview(buffer)[start:end])


def _name(buffer: Buffer, start: int, length: int) -> bytes:
    """The name that fills the request from ``start`` on."""
    name: bytes
    size = length - start - 1
    if 0 < size <= NAME_MAX:
        name, end = _names[size](buffer, start)
    elif size > NAME_MAX:
        name, end = _copy(buffer, start, length - 1), buffer[length - 1]
    else:
        raise BadRequest("no name")
    if end or b"\0" in name:
        raise BadRequest("a name does not end where its request ends")
    return name


def _texts(buffer: Buffer, start: int, length: int, count: int) -> list[bytes]:
    """The first ``count`` strings from ``start`` on, and the bytes after them."""
    parts = _copy(buffer, start, length).split(b"\0", count)
    if len(parts) <= count or not all(parts[:count]):
        raise BadRequest("a string is empty or does not end")
    return parts


def _only_texts(buffer: Buffer, start: int, length: int, count: int) -> list[bytes]:
    parts = _texts(buffer, start, length, count)
    if parts.pop():
        raise BadRequest("bytes after the last string")
    return parts


def _lookup(buffer: Buffer, length: int) -> arguments.Lookup:
    return _new(arguments.Lookup, (_name(buffer, IN_BODY, length),))


def _getattr(buffer: Buffer, length: int) -> arguments.Getattr:
    flags, fh = _getattr_in(buffer, IN_BODY)
    return _new(arguments.Getattr, (fh if flags & GETATTR_FH else None,))


def _write(buffer: Buffer, length: int) -> arguments.Write:
    fields = _write_in(buffer, IN_BODY)
    start = IN_BODY + layouts.WRITE_IN.size
    if start + fields[2] != length:
        raise BadRequest(f"{length - start} bytes to write instead of {fields[2]}")
    return _new(arguments.Write, (*fields, _copy(buffer, start, length)))


def _batch_forget(buffer: Buffer, length: int) -> arguments.BatchForget:
    (count,) = layouts.BATCH_FORGET_IN.unpack_from(buffer, IN_BODY)
    start = IN_BODY + layouts.BATCH_FORGET_IN.size
    end = start + count * layouts.FORGET_ONE.size
    if end > length:
        raise BadRequest(f"{count} inodes to forget in {length} bytes")
    return arguments.BatchForget(tuple(layouts.FORGET_ONE.iter_unpack(memoryview(buffer)[start:end])))


def _setattr(buffer: Buffer, length: int) -> arguments.Setattr:
    fields = layouts.SETATTR_IN.unpack_from(buffer, IN_BODY)
    valid, fh, size, owner, atime, mtime, ctime, atime_part, mtime_part, ctime_part, mode, uid, gid = fields
    times = atime * SECOND_NS + atime_part, mtime * SECOND_NS + mtime_part, ctime * SECOND_NS + ctime_part
    return _new(arguments.Setattr, (valid, fh, size, owner, *times, mode, uid, gid))


def _symlink(buffer: Buffer, length: int) -> arguments.Symlink:
    name, target, _ = _texts(buffer, IN_BODY, length, 2)
    return arguments.Symlink(name, target)


def _mknod(buffer: Buffer, length: int) -> arguments.Mknod:
    fields = layouts.MKNOD_IN.unpack_from(buffer, IN_BODY)
    return arguments.Mknod(_texts(buffer, IN_BODY + layouts.MKNOD_IN.size, length, 1)[0], *fields)


def _mkdir(buffer: Buffer, length: int) -> arguments.Mkdir:
    fields = layouts.MKDIR_IN.unpack_from(buffer, IN_BODY)
    return arguments.Mkdir(_texts(buffer, IN_BODY + layouts.MKDIR_IN.size, length, 1)[0], *fields)


def _create(buffer: Buffer, length: int) -> arguments.Create:
    fields = layouts.CREATE_IN.unpack_from(buffer, IN_BODY)
    return arguments.Create(_texts(buffer, IN_BODY + layouts.CREATE_IN.size, length, 1)[0], *fields)


def _unlink(buffer: Buffer, length: int) -> arguments.Unlink:
    return arguments.Unlink(_name(buffer, IN_BODY, length))


def _rmdir(buffer: Buffer, length: int) -> arguments.Rmdir:
    return arguments.Rmdir(_name(buffer, IN_BODY, length))


def _rename(buffer: Buffer, length: int) -> arguments.Rename:
    (new_parent,) = layouts.RENAME_IN.unpack_from(buffer, IN_BODY)
    name, new_name = _only_texts(buffer, IN_BODY + layouts.RENAME_IN.size, length, 2)
    return arguments.Rename(name, new_parent, new_name, 0)


def _rename2(buffer: Buffer, length: int) -> arguments.Rename:
    new_parent, flags = layouts.RENAME2_IN.unpack_from(buffer, IN_BODY)
    name, new_name = _only_texts(buffer, IN_BODY + layouts.RENAME2_IN.size, length, 2)
    return arguments.Rename(name, new_parent, new_name, flags)


def _link(buffer: Buffer, length: int) -> arguments.Link:
    (ino,) = layouts.LINK_IN.unpack_from(buffer, IN_BODY)
    return arguments.Link(ino, _name(buffer, IN_BODY + layouts.LINK_IN.size, length))


def _fsync(buffer: Buffer, length: int) -> arguments.Fsync:
    fh, flags = layouts.FSYNC_IN.unpack_from(buffer, IN_BODY)
    return arguments.Fsync(fh, bool(flags & FSYNC_FDATASYNC))


def _valued(buffer: Buffer, start: int, length: int, size: int) -> tuple[bytes, bytes]:
    """The name of an extended attribute and its value of ``size`` bytes."""
    name, value = _texts(buffer, start, length, 1)
    if len(value) != size:
        raise BadRequest(f"{len(value)} bytes of value instead of {size}")
    return name, value


def _setxattr(buffer: Buffer, length: int) -> arguments.Setxattr:
    size, flags = layouts.SETXATTR_IN.unpack_from(buffer, IN_BODY)
    name, value = _valued(buffer, IN_BODY + layouts.SETXATTR_IN.size, length, size)
    return arguments.Setxattr(name, value, flags, 0)


def _setxattr_ext(buffer: Buffer, length: int) -> arguments.Setxattr:
    size, flags, setxattr_flags = layouts.SETXATTR_EXT_IN.unpack_from(buffer, IN_BODY)
    name, value = _valued(buffer, IN_BODY + layouts.SETXATTR_EXT_IN.size, length, size)
    return arguments.Setxattr(name, value, flags, setxattr_flags)


def _getxattr(buffer: Buffer, length: int) -> arguments.Getxattr:
    (size,) = layouts.GETXATTR_IN.unpack_from(buffer, IN_BODY)
    return _new(arguments.Getxattr, (_name(buffer, IN_BODY + layouts.GETXATTR_IN.size, length), size))


def _removexattr(buffer: Buffer, length: int) -> arguments.Removexattr:
    return arguments.Removexattr(_name(buffer, IN_BODY, length))


def _init(buffer: Buffer, length: int) -> arguments.Init:
    major, minor, readahead, flags = layouts.INIT_IN.unpack_from(buffer, IN_BODY)
    if flags & InitFlag.INIT_EXT.value:
        if length < IN_BODY + layouts.INIT_EXT_IN.size:
            raise BadRequest("INIT is shorter than it says")
        flags |= layouts.INIT_EXT_IN.unpack_from(buffer, IN_BODY)[4] << 32
    return arguments.Init(major, minor, readahead, flags)


def _ioctl(buffer: Buffer, length: int) -> arguments.Ioctl:
    fh, flags, cmd, arg, in_size, out_size = layouts.IOCTL_IN.unpack_from(buffer, IN_BODY)
    start = IN_BODY + layouts.IOCTL_IN.size
    if start + in_size > length:
        raise BadRequest(f"{in_size} bytes for an ioctl in {length} bytes")
    return arguments.Ioctl(fh, flags, cmd, arg, out_size, _copy(buffer, start, start + in_size))


def _statx(buffer: Buffer, length: int) -> arguments.Statx:
    getattr_flags, fh, flags, mask = layouts.STATX_IN.unpack_from(buffer, IN_BODY)
    return arguments.Statx(fh if getattr_flags & GETATTR_FH else None, flags, mask)


def _always(body: Body) -> Callable[[Buffer, int], Body]:
    return lambda buffer, length: body


_PLAIN: Final[dict[Opcode, tuple[Struct, type[Any]]]] = {
    Opcode.FORGET: (layouts.FORGET_IN, arguments.Forget),
    Opcode.OPEN: (layouts.OPEN_IN, arguments.Open),
    Opcode.READ: (layouts.READ_IN, arguments.Read),
    Opcode.RELEASE: (layouts.RELEASE_IN, arguments.Release),
    Opcode.LISTXATTR: (layouts.GETXATTR_IN, arguments.Listxattr),
    Opcode.FLUSH: (layouts.FLUSH_IN, arguments.Flush),
    Opcode.OPENDIR: (layouts.OPEN_IN, arguments.Opendir),
    Opcode.READDIR: (layouts.READDIR_IN, arguments.Readdir),
    Opcode.RELEASEDIR: (layouts.RELEASE_IN, arguments.Release),
    Opcode.GETLK: (layouts.LK_IN, arguments.Lock),
    Opcode.SETLK: (layouts.LK_IN, arguments.Lock),
    Opcode.SETLKW: (layouts.LK_IN, arguments.Lock),
    Opcode.ACCESS: (layouts.ACCESS_IN, arguments.Access),
    Opcode.INTERRUPT: (layouts.INTERRUPT_IN, arguments.Interrupt),
    Opcode.POLL: (layouts.POLL_IN, arguments.Poll),
    Opcode.FALLOCATE: (layouts.FALLOCATE_IN, arguments.Fallocate),
    Opcode.READDIRPLUS: (layouts.READDIR_IN, arguments.Readdir),
    Opcode.LSEEK: (layouts.LSEEK_IN, arguments.Lseek),
    Opcode.COPY_FILE_RANGE: (layouts.COPY_FILE_RANGE_IN, arguments.CopyFileRange),
    Opcode.COPY_FILE_RANGE_64: (layouts.COPY_FILE_RANGE_IN, arguments.CopyFileRange),
}
_MADE: Final[
    dict[Opcode, tuple[int, Callable[[Buffer, int], Any]]]
] = {  # minimum length of the arguments, function
    Opcode.LOOKUP: (0, _lookup),
    Opcode.GETATTR: (layouts.GETATTR_IN.size, _getattr),
    Opcode.SETATTR: (layouts.SETATTR_IN.size, _setattr),
    Opcode.READLINK: (0, _always(arguments.Readlink())),
    Opcode.SYMLINK: (0, _symlink),
    Opcode.MKNOD: (layouts.MKNOD_IN.size, _mknod),
    Opcode.MKDIR: (layouts.MKDIR_IN.size, _mkdir),
    Opcode.UNLINK: (0, _unlink),
    Opcode.RMDIR: (0, _rmdir),
    Opcode.RENAME: (layouts.RENAME_IN.size, _rename),
    Opcode.LINK: (layouts.LINK_IN.size, _link),
    Opcode.WRITE: (layouts.WRITE_IN.size, _write),
    Opcode.STATFS: (0, _always(arguments.Statfs())),
    Opcode.FSYNC: (layouts.FSYNC_IN.size, _fsync),
    Opcode.GETXATTR: (layouts.GETXATTR_IN.size, _getxattr),
    Opcode.REMOVEXATTR: (0, _removexattr),
    Opcode.INIT: (layouts.INIT_IN.size, _init),
    Opcode.FSYNCDIR: (layouts.FSYNC_IN.size, _fsync),
    Opcode.CREATE: (layouts.CREATE_IN.size, _create),
    Opcode.DESTROY: (0, _always(arguments.Destroy())),
    Opcode.IOCTL: (layouts.IOCTL_IN.size, _ioctl),
    Opcode.BATCH_FORGET: (layouts.BATCH_FORGET_IN.size, _batch_forget),
    Opcode.RENAME2: (layouts.RENAME2_IN.size, _rename2),
    Opcode.SYNCFS: (0, _always(arguments.Syncfs())),
    Opcode.TMPFILE: (layouts.CREATE_IN.size, _create),
    Opcode.STATX: (layouts.STATX_IN.size, _statx),
}
_TABLE: Final[dict[int, _Entry]] = {
    **{int(op): (IN_BODY + form.size, form.unpack_from, kind) for op, (form, kind) in _PLAIN.items()},
    **{int(op): (IN_BODY + size, None, make) for op, (size, make) in _MADE.items()},
}
