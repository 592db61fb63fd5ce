"""What every message is, what may answer any request, and how two servers greet."""

import msgspec


class Message(msgspec.Struct, frozen=True, array_like=True):
    """Base of all messages."""


class ErrorReply(Message, frozen=True):
    """Why a request was refused; ``code`` is an ``errors.Code``."""

    code: int
    message: str
    retry_after_s: float = 0.0


class Empty(Message, frozen=True):
    """Nothing to say but yes."""


class Hello(Message, frozen=True):
    """First frame of a connection, and again with a fresher token whenever the old one nears its end.

    ``cluster`` and ``history`` may be empty when the client does not know them yet; a known one that differs
    from the server's is refused (WRONG_CLUSTER, WRONG_HISTORY). ``token`` is for a metaserver an identity ticket,
    for a chunkserver a chunk ticket that is good there, or a server ticket (from another server).
    ``follows``: a metaserver that is not the home of the space shall answer NOT_HOME, instead of forwarding requests.
    ``mark``: the last one in a ``SessionRenewed``. A metaserver whose database lacks it answers OLDER_STATE.
    """

    version: int
    token: str
    cluster: str = ""
    history: str = ""
    software: str = ""
    follows: bool = False
    mark: str = ""


class HelloReply(Message, frozen=True):
    """What this server is. ``now_ns`` is its clock, for diagnosis only.

    ``metaservers``: HOST:PORT of each active metaserver, if this is one of several.
    ``local_socket``: the name of a chunkserver's Unix socket, for the other chunkservers of its machine.
    """

    version: int
    cluster: str
    history: str
    server: str
    now_ns: int
    metaservers: tuple[str, ...] = ()
    local_socket: str = ""
