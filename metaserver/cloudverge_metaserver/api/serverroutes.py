"""HTTP routes for chunkservers: registration and heartbeats."""

import binascii
from base64 import b64decode
from dataclasses import dataclass
from typing import Final

import structlog
from fastapi import APIRouter, Request

from cloudverge_metaserver.api.bodies import Bytes64, Greeting, HeartbeatBody, RegisterBody, Registered
from cloudverge_metaserver.api.cluster import Cluster
from cloudverge_metaserver.chunks.servers import Heartbeat, Registration
from cloudverge_protocol.errors import CloudVergeError, Code, Denied, ProtocolFault
from cloudverge_protocol.ids import PROTOCOL_VERSION, UNNAMED_VERSION, ChunkId, ServerId
from cloudverge_protocol.receipts import HEARTBEAT_HEADER
from cloudverge_protocol.servertokens import CHUNKSERVER, GATEWAY, OwnServer
from cloudverge_protocol.versions import HEADER, mismatch
from cloudverge_wire.openapi import problems

DAMAGED_MAX: Final = 1000  # the most damage reports that are taken from one heartbeat
JOINED: Final = "join"  # the claims of a caller with the join token
REGISTER: Final = "/v1/servers/register"
_log = structlog.get_logger("cloudverge.metaserver")
_REFUSALS: Final = problems(400, 401, 413, 500, 503, 504)


@dataclass(frozen=True)
class StorageNode:
    """The claims of a storage node that joined from another machine."""

    name: str


def make_server_routes(cluster: Cluster) -> APIRouter:
    """The routes below /v1/servers/."""
    router = APIRouter(tags=["servers"])

    @router.post(REGISTER, response_model=Registered, responses=_REFUSALS | problems(403))
    async def register(request: Request, body: RegisterBody) -> object:
        _check_version(request)
        node = _node_of(request)
        _check_own(request.state.claims, body)
        if body.cluster and body.cluster != cluster.ids.cluster:
            raise ProtocolFault(Code.WRONG_CLUSTER, f"this is cluster {cluster.ids.cluster}")
        await cluster.continuity.check_server(_key_of(body.receipt_key), body.seen, body.last_chunk)
        server = await cluster.servers.register(
            Registration(
                body.server_uuid,
                body.host,
                body.frame_port,
                body.http_url,
                body.rack,
                _key_of(body.receipt_key),
                body.capacity_bytes,
                body.free_bytes,
                node,
                body.folder if not node and body.folder.startswith(("chunkserver-", "gateway-")) else "",
                body.bucket.name if body.bucket else None,
                body.bucket.proof if body.bucket else "",
            )
        )
        cluster.servers.admit(server)
        cluster.activity.note()  # the list of hosts has changed
        cluster.registered()
        certificate = await _certified(cluster, node, body)
        return {**await cluster.greeting(server), "certificate": certificate}

    @router.post(
        "/v1/servers/{server}/heartbeat", response_model=Greeting, responses=_REFUSALS | problems(403, 404)
    )
    async def heartbeat(request: Request, server: Bytes64, body: HeartbeatBody) -> object:
        _check_version(request)
        if node := _node_of(request):
            await cluster.servers.check_node(node)
        proof = request.headers.get(HEARTBEAT_HEADER, "")
        await cluster.servers.check_heartbeat(ServerId(server), await request.body(), proof)
        await _take_heartbeat(cluster, ServerId(server), body)
        return await cluster.greeting(ServerId(server), body.hosts_version)

    return router


def _check_version(request: Request) -> None:
    """Unlike a script, a chunkserver must name the version. Otherwise it would get chunks that no mount can write."""
    if HEADER not in request.headers:
        address = request.client.host if request.client else "?"
        _log.warning("a storage server is too old: upgrade CloudVerge on its machine", address=address)
        raise mismatch(UNNAMED_VERSION, PROTOCOL_VERSION)


async def _take_heartbeat(cluster: Cluster, server: ServerId, body: HeartbeatBody) -> None:
    if not cluster.servers.is_admitted(server):
        await cluster.continuity.check_server(cluster.servers.receipt_key(server), body.seen, body.last_chunk)
    said = Heartbeat(
        body.free_bytes,
        body.capacity_bytes,
        body.open_bytes,
        body.chunks,
        body.full,
        body.disk,
        body.disk_free_bytes,
        body.stored_bytes,
        body.bucket.owner if body.bucket else "",
        body.bucket.trouble if body.bucket else "",
    )
    await cluster.servers.beat(server, said)
    cluster.servers.admit(server, body.clock_ahead_s)
    for chunk in body.damaged[:DAMAGED_MAX]:
        cluster.suspect(server, ChunkId(chunk))


async def _certified(cluster: Cluster, node: str, body: RegisterBody) -> str:
    """A new certificate for a storage node that has asked for one, or "". After a failure, it asks again tomorrow."""
    # A node may get certificates only for the host in its name (ID@HOST). Without one there, it gets none.
    if not body.csr or "@" not in node:
        return ""
    try:
        return await cluster.certify(body.csr, body.host)
    except CloudVergeError as error:
        _log.warning("a storage node gets no new certificate", host=body.host, reason=error.message)
        return ""


def _check_own(claims: object, body: RegisterBody) -> None:
    """Refuse a registration whose host or kind differs from that in the token of one of the cluster's own servers.

    An intruder in such a server must not be able to add another machine, or to pose as a gateway.
    """
    wanted = OwnServer(GATEWAY if body.bucket else CHUNKSERVER, body.host)
    if isinstance(claims, OwnServer) and claims != wanted:
        raise Denied(
            Code.FORBIDDEN,
            f"this token is only for a {claims.kind} at {claims.host}: get a code with cv add-node",
        )


def _node_of(request: Request) -> str:
    """The storage node that sent the request; "" for one of the cluster's own servers."""
    claims = request.state.claims
    return claims.name if isinstance(claims, StorageNode) else ""


def _key_of(text: str) -> bytes:
    """A key in base64, in either alphabet, with or without padding."""
    padded = text + "=" * (-len(text) % 4)
    try:
        return b64decode(padded.replace("-", "+").replace("_", "/"), validate=True)
    except binascii.Error, ValueError:
        raise ProtocolFault(Code.BAD_REQUEST, "the receipt key is not base64") from None
