"""Unix sockets between the chunkservers of one machine, which save them the CPU time of TLS.

Such a socket has no certificate, so both ends need another proof of who is at the other end. For example, server 1
forwards an append to server 2:

1. Server 1 connects with TLS. The answer to its HELLO has the name of the socket of server 2. The name is random, and
   new at each start, so a server on another machine, or in a copy of this machine, never has the same one.
2. Server 1 connects to that name. Each end asks the kernel for the user of the other end, and closes the connection
   before the first byte unless that is its own user. Programs of that user can read the chunks and keys anyway.
3. Server 1 sends HELLO again, and every request has its ticket, as with TLS.

The socket is abstract: it leaves no file in a data folder, and it exists only in the server's network namespace.
"""

import os
import secrets
import socket
import struct
from typing import Final

from cloudverge_wire.listen import BACKLOG

# A name from another server cannot lead to the socket of some other program, because this prefix is always added.
PREFIX: Final = "\0cloudverge-frames-"
# The kernel reports this id for each user that a user namespace does not map, so the id proves nothing.
UNMAPPED_USER: Final = 65534
_CREDENTIALS: Final = struct.Struct("iII")  # process, user, group


def open_local_listener() -> tuple[socket.socket, str]:
    """A listening socket, and its name for ``connect_locally``. Raises OSError."""
    name, listener = secrets.token_hex(16), socket.socket(socket.AF_UNIX)
    try:
        listener.bind(PREFIX + name)
        listener.listen(BACKLOG)
    except OSError:
        listener.close()
        raise
    listener.setblocking(False)
    return listener, name


def connect_locally(name: str) -> socket.socket:
    """A connection to a listener of this user. It never waits, and raises OSError if there is no such listener."""
    sock = socket.socket(socket.AF_UNIX)
    try:
        sock.setblocking(False)
        sock.connect(PREFIX + name)
        check_user(sock)
    except OSError:
        sock.close()
        raise
    return sock


def check_user(sock: socket.socket) -> None:
    """Raise PermissionError unless the other end of a Unix socket belongs to the user of this process."""
    _, user, _ = _CREDENTIALS.unpack(
        sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    )
    if user != os.geteuid() or user == UNMAPPED_USER:
        raise PermissionError(f"the other end of the socket belongs to the user {user}")
