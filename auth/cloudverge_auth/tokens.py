"""Tokens: signed statements about the rights of their holder, valid for a short time (JWT, EdDSA over Ed25519).

Pure: keys, cluster and time are passed in. There are four kinds. The audience distinguishes them, so none is accepted
as another:

- access: for auth's own HTTP routes
- identity: one device of a user on one space, for metaservers
- chunk: a right to bytes, signed by the metaserver
- server: one server to another; no right to any chunk

A verifier accepts one algorithm and one type of key, and finds the key in the ring of the issuer by ``kid``. It
requires the cluster as issuer, the right audience, both times, and a life that is not too long for this kind. Every
error is the same Denied(UNAUTHORIZED), because the reason would help an attacker.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, Literal, Protocol

import jwt
import msgspec
from cachetools import LRUCache

from cloudverge_auth.keys import KeyRing, SigningKey
from cloudverge_protocol.errors import Code, Denied
from cloudverge_protocol.ids import (
    ROOT_INODE,
    ChunkId,
    DeviceId,
    Epoch,
    GrantId,
    Incarnation,
    InodeId,
    ServerId,
    SessionId,
    SpaceId,
    UserId,
)

ALGORITHM: Final = "EdDSA"
MAX_TOKEN_BYTES: Final = 4096
LEEWAY_S: Final = 5.0
INVALID_MESSAGE: Final = "a valid token is required"

ACCESS_LIFE_S: Final = 15 * 60
IDENTITY_LIFE_S: Final = 60
CHUNK_LIFE_S: Final = 60
SERVER_LIFE_S: Final = 300

Role = Literal["owner", "editor", "reader"]
Right = Literal["enter", "read", "append", "control"]  # "enter" allows only the frame HELLO

_jws = jwt.PyJWS(algorithms=[ALGORITHM])


class Access(msgspec.Struct, frozen=True, omit_defaults=True):
    """A signed-in device, for auth itself."""

    sub: str
    device: DeviceId = msgspec.field(name="dev")
    family: int = msgspec.field(name="fam", default=0)  # the id of its sign-in, which may have ended
    exp: int = 0

    @property
    def user(self) -> UserId:
        """The user of the device."""
        return UserId(int(self.sub))


class Identity(msgspec.Struct, frozen=True, omit_defaults=True):
    """One device of a user on one space, with the role at the time of signing.

    With a ``grant``, it is confined to the folder ``root``, and the role is editor or reader. The ticket of a machine
    has no device; ``sub`` is the user who made its token. Quotas of 0 mean no limit.
    """

    sub: str
    name: str
    device: DeviceId = msgspec.field(name="dev")
    device_name: str = msgspec.field(name="dname")
    space: SpaceId
    role: Role
    membership_epoch: Epoch = msgspec.field(name="mep")
    quota_bytes: int = 0  # of the space
    quota_inodes: int = 0
    owner: UserId = UserId(0)  # the owner for whose quota the space counts
    owner_quota_bytes: int = msgspec.field(name="oqb", default=0)
    owner_quota_inodes: int = msgspec.field(name="oqi", default=0)
    grant: GrantId = GrantId(0)  # 0: a member
    root: InodeId = ROOT_INODE
    until: int = 0  # Unix seconds at which the right itself ends; 0: never
    exp: int = 0
    since: float = 0.0  # Unix seconds at which a user got the grant; 0: no such grant
    admin: bool = False  # an administrator's ticket, which may read the usage of all spaces

    @property
    def user(self) -> UserId:
        """The user."""
        return UserId(int(self.sub))

    @property
    def may_write(self) -> bool:
        """Whether the role allows changes."""
        return self.role in ("owner", "editor")

    @property
    def is_confined(self) -> bool:
        """Whether the ticket is valid for one folder only."""
        return self.grant != 0 or self.root != ROOT_INODE

    @property
    def sees_past(self) -> bool:
        """Whether the holder may see deleted and replaced contents. Others get only the bytes that files have now."""
        return self.may_write and not self.is_confined

    @property
    def sees_own_past(self) -> bool:
        """Whether the holder is a guest who may see the states that lay in the granted folder since the grant."""
        return self.may_write and self.is_confined and self.since > 0


class ChunkTicket(msgspec.Struct, frozen=True, omit_defaults=True):
    """A right to a chunk, or with ``chunk`` 0, to read all chunks of a space.

    With ``ranges``, it allows reading exactly these bytes of the chunk.
    """

    right: Right
    space: SpaceId
    chunk: ChunkId = ChunkId(0)
    epoch: Epoch = Epoch(0)
    limit: int = 0  # bytes the chunk may grow to
    # The servers that may accept the ticket; empty: any.
    servers: tuple[ServerId, ...] = msgspec.field(name="srv", default=())
    session: SessionId = msgspec.field(name="ses", default=SessionId(0))
    incarnation: Incarnation = msgspec.field(name="inc", default=Incarnation(0))
    membership_epoch: Epoch = msgspec.field(name="mep", default=Epoch(0))
    ranges: tuple[tuple[int, int], ...] = msgspec.field(name="rng", default=())  # (offset, length), in order
    # The id, host and port of each server in the chain along which an append is forwarded.
    places: tuple[tuple[ServerId, str, int], ...] = msgspec.field(name="plc", default=())
    user: UserId = msgspec.field(name="usr", default=UserId(0))  # the user who asked for it; 0: a server
    grant: int = msgspec.field(name="gnt", default=0)  # the user's grant or machine token; 0: none
    exp: int = 0


class ServerTicket(msgspec.Struct, frozen=True, omit_defaults=True):
    """A ticket that one server shows to another. ``sub`` is "metaserver" or "chunkserver:<id>"."""

    sub: str
    exp: int = 0

    @property
    def is_metaserver(self) -> bool:
        """Whether the holder is a metaserver."""
        return self.sub == "metaserver"

    @property
    def server(self) -> ServerId:
        """The id of the chunkserver; 0 for a metaserver."""
        return ServerId(0 if self.is_metaserver else int(self.sub.removeprefix("chunkserver:")))


class _Frame(msgspec.Struct, frozen=True):
    """The fields that every token has in addition to its claims."""

    iss: str
    aud: str
    iat: int
    exp: int
    nbf: int = 0


_frames = msgspec.json.Decoder(_Frame)
_AUDIENCES: Final[dict[type, tuple[str, int]]] = {
    Access: ("cv-auth", ACCESS_LIFE_S),
    Identity: ("cv-identity", IDENTITY_LIFE_S),
    ChunkTicket: ("cv-chunk", CHUNK_LIFE_S),
    ServerTicket: ("cv-server", SERVER_LIFE_S),
}
_decoders: Final[dict[type, Any]] = {kind: msgspec.json.Decoder(kind) for kind in _AUDIENCES}


def _sign[Claims: (Access, Identity, ChunkTicket, ServerTicket)](
    key: SigningKey, cluster: str, claims: Claims, now_s: float, until: int = 0
) -> str:
    """Sign ``claims``, valid from ``now_s`` for the life of their kind, but not beyond ``until``.

    The field ``exp`` of the claims is ignored.
    """
    audience, life_s = _AUDIENCES[type(claims)]
    issued = int(now_s)
    end = min(issued + life_s, until) if until else issued + life_s
    payload = msgspec.to_builtins(claims)
    payload |= {"iss": cluster, "aud": audience, "iat": issued, "exp": end}
    signer = jwt.Key.load(key.private, ALGORITHM)
    return _jws.encode(msgspec.json.encode(payload), signer, ALGORITHM, headers={"kid": key.kid})


def _verify[Claims: (Access, Identity, ChunkTicket, ServerTicket)](
    kind: type[Claims], ring: KeyRing, token: str, cluster: str, now_s: float
) -> Claims:
    try:
        payload = _signed_payload(ring, token)
        _check_frame(kind, _frames.decode(payload), cluster, now_s)
        claims: Claims = _decoders[kind].decode(payload)
        _check_subject(claims)
    except jwt.PyJWTError, msgspec.DecodeError, ValueError, TypeError, KeyError, RecursionError:
        raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE) from None
    return claims


def _signed_payload(ring: KeyRing, token: str) -> bytes:
    if len(token) > MAX_TOKEN_BYTES or not token.isascii():
        raise ValueError
    key = jwt.Key.load(ring.keys[kid_of_token(token)], ALGORITHM)
    payload = _jws.decode(token, key, algorithms=[ALGORITHM])
    assert isinstance(payload, bytes)
    return payload


def _check_frame(kind: type, frame: _Frame, cluster: str, now_s: float) -> None:
    audience, life_s = _AUDIENCES[kind]
    timely = frame.iat - LEEWAY_S <= now_s < frame.exp + LEEWAY_S and frame.nbf - LEEWAY_S <= now_s
    short = 0 < frame.exp - frame.iat <= life_s
    if not cluster or frame.iss != cluster or frame.aud != audience or not timely or not short:
        raise ValueError


def _check_subject(claims: Access | Identity | ChunkTicket | ServerTicket) -> None:
    """Raise ValueError unless the subject has the format that our own servers write."""
    if isinstance(claims, ChunkTicket):
        return
    number = claims.sub
    if isinstance(claims, ServerTicket):
        if claims.is_metaserver:
            return
        kind, _, number = claims.sub.partition(":")
        if kind != "chunkserver":
            raise ValueError
    if not (number.isascii() and number.isdigit()) or len(number) > 19:
        raise ValueError


def sign_access(key: SigningKey, cluster: str, claims: Access, now_s: float) -> str:
    """A token for auth's own HTTP routes, valid for ACCESS_LIFE_S."""
    return _sign(key, cluster, claims, now_s)


def sign_identity(key: SigningKey, cluster: str, claims: Identity, now_s: float) -> str:
    """An identity ticket, valid for IDENTITY_LIFE_S or until its right ends."""
    return _sign(key, cluster, claims, now_s, claims.until)


def sign_chunk(key: SigningKey, cluster: str, claims: ChunkTicket, now_s: float, until: int = 0) -> str:
    """A chunk ticket, valid for CHUNK_LIFE_S or until the right behind it ends (Unix seconds)."""
    return _sign(key, cluster, claims, now_s, until)


def sign_server(key: SigningKey, cluster: str, claims: ServerTicket, now_s: float) -> str:
    """A server ticket, valid for SERVER_LIFE_S."""
    return _sign(key, cluster, claims, now_s)


def verify_access(ring: KeyRing, token: str, cluster: str, now_s: float) -> Access:
    """The claims of an access token; raises Denied(UNAUTHORIZED)."""
    return _verify(Access, ring, token, cluster, now_s)


def verify_identity(ring: KeyRing, token: str, cluster: str, now_s: float) -> Identity:
    """The claims of an identity ticket; raises Denied(UNAUTHORIZED)."""
    return _verify(Identity, ring, token, cluster, now_s)


def verify_chunk(ring: KeyRing, token: str, cluster: str, now_s: float) -> ChunkTicket:
    """The claims of a chunk ticket; raises Denied(UNAUTHORIZED)."""
    return _verify(ChunkTicket, ring, token, cluster, now_s)


def verify_server(ring: KeyRing, token: str, cluster: str, now_s: float) -> ServerTicket:
    """The claims of a server ticket; raises Denied(UNAUTHORIZED)."""
    return _verify(ServerTicket, ring, token, cluster, now_s)


def kid_of_token(token: str) -> str:
    """The key id in a token, unverified, to decide whether newer keys must be fetched; "" if there is none."""
    return _kid_in(token.partition(".")[0]) if len(token) <= MAX_TOKEN_BYTES else ""


@lru_cache(maxsize=16)  # all tokens of one key have the same header
def _kid_in(header: str) -> str:
    try:
        kid = _jws.get_unverified_header(f"{header}..")["kid"]
    except jwt.PyJWTError, KeyError, ValueError:
        return ""
    return kid if isinstance(kid, str) else ""


class _Expiring(Protocol):
    @property
    def exp(self) -> int: ...


class VerifiedTokens[Held: _Expiring]:
    """Remembers verified tokens, because a verification takes 170 us and every request about a chunk contains a
    ticket.

    ``verify(token, now_s)`` is called when a token is seen first. Later, only its end is checked. Call ``clear`` when
    the ring changes. At most ``entries`` tokens are remembered; the least recently used one is removed first.
    """

    def __init__(self, verify: Callable[[str, float], Held], entries: int = 4096) -> None:
        self._verify = verify
        self._known: LRUCache[str, Held] = LRUCache(entries)

    def verify(self, token: str, now_s: float) -> Held:
        """The token's claims; raises Denied(UNAUTHORIZED)."""
        claims = self._known.get(token)
        if claims is None:
            claims = self._known[token] = self._verify(token, now_s)
        elif now_s >= claims.exp + LEEWAY_S:
            del self._known[token]
            raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
        return claims

    def clear(self) -> None:
        """Forget all tokens, because the keys have changed."""
        self._known.clear()


class AccessTokens:
    """``verify_access`` with a cache, because an idle device shows each of its tokens about twenty times."""

    def __init__(self, cluster: str, entries: int = 16_384) -> None:
        self._ring = KeyRing({})
        self._known = VerifiedTokens(
            lambda token, now_s: verify_access(self._ring, token, cluster, now_s), entries
        )

    def verify(self, ring: KeyRing, token: str, now_s: float) -> Access:
        """The token's claims; raises Denied(UNAUTHORIZED)."""
        self._ring = ring
        access = self._known.verify(token, now_s)
        # A cached token is refused if its key has been dropped since, or if it was signed under a date in the future
        # that has been corrected since.
        if kid_of_token(token) not in ring or access.exp > now_s + ACCESS_LIFE_S + LEEWAY_S:
            raise Denied(Code.UNAUTHORIZED, INVALID_MESSAGE)
        return access
