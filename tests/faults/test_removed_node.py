"""What a storage node still has after ``cv remove-node`` is of no use."""

import base64
import secrets

import httpx

from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.errors import Code
from cloudverge_protocol.ids import PROTOCOL_VERSION
from cloudverge_protocol.messages import Append, ErrorReply, FrameType, Hello
from cloudverge_protocol.receipts import HEARTBEAT_HEADER, heartbeat_proof
from cloudverge_protocol.versions import HEADERS
from cloudverge_wire.jointoken import new_node_token
from tests.fixtures.accounts import settle
from tests.fixtures.cluster import program, wait_until
from tests.fixtures.framecaller import calling


def is_refused(answer):
    return isinstance(answer, ErrorReply) and answer.code == Code.UNAUTHORIZED


def test_the_token_and_the_server_ticket_of_a_removed_node_are_refused_everywhere(make_cluster):
    cluster = make_cluster(1, 1)
    cluster.up()
    grant = settle(cluster, "ann").grant
    token = new_node_token((cluster.home / "secrets" / "join-token").read_text().strip(), "127.0.0.1")
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json", **HEADERS}
    key, servers = secrets.token_bytes(32), cluster.server("metaserver-1")["url"] + "/v1/servers"

    def post(url, **options):
        return httpx.post(url, headers=headers, timeout=30, **options)

    def register(uuid):
        body = {
            "server_uuid": uuid, "host": "127.0.0.1", "frame_port": cluster.address("chunkserver-1")[1],
            "http_url": "", "capacity_bytes": 0, "free_bytes": 0, "receipt_key": base64.b64encode(key).decode(),
        }  # fmt: skip
        return post(f"{servers}/register", json=body)

    told = register("the first folder").json()
    number, beat = told["server_id"], b'{"free_bytes": 0, "capacity_bytes": 0}'
    headers[HEARTBEAT_HEADER] = heartbeat_proof(key, number, beat)
    assert post(f"{servers}/{number}/heartbeat", content=beat).status_code == 200
    append = Append(grant.ticket, grant.chunk, grant.epoch, 0, (crc32c(b"a"),), False, ())
    with calling(cluster.address("chunkserver-1"), told["server_ticket"]) as other:
        assert not is_refused(other.ask(FrameType.APPEND, append, b"a"))
        program("cv", "remove-node", number, "--dead", "--dir", cluster.home)
        hello = Hello(PROTOCOL_VERSION, told["server_ticket"])
        wait_until(lambda: is_refused(other.ask(FrameType.APPEND, append, b"a")), 30, "it is refused")
        assert is_refused(other.ask(FrameType.HELLO, hello))
    assert post(f"{servers}/{number}/heartbeat", content=beat).status_code == 401
    assert [register(uuid).status_code for uuid in ("the first folder", "another folder")] == [403, 403]
    assert post(f"{servers}/{number}/keep").status_code == 401
    for route in ("/v1/nodes", "/v1/nodes/certificate"):
        assert post(cluster.report["auth_url"] + route, json={}).status_code == 401
