"""Backups and gateways with a mock of what S3 services do in their own ways."""

import asyncio
import base64
import hashlib
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import pytest
from msgspec.structs import replace

from cloudverge_chunkserver.gateway import s3
from cloudverge_offsite import targets
from cloudverge_protocol.errors import CloudVergeError, NoRoom
from cloudverge_protocol.s3answers import answer_in
from tests.buckets.stores import ACCESS
from tests.fixtures.mockprovider import serving

LOCKED = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"


class Handler(BaseHTTPRequestHandler):
    """It has no POST, and so no bulk deletion. The server's ``refusal`` can answer instead."""

    def answer(self):
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        objects, (path, _, query) = self.server.objects, self.path.partition("?")
        status, data, headers = 200, b"", {"etag": '"1"', "last-modified": self.date_time_string()}
        if refusal := self.server.refusal(self):
            status, code, message = refusal
            data = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()
        elif query:
            data = self.listing(dict(parse_qsl(query)))
        elif self.command == "PUT":
            objects[path] = self.body
        elif self.command == "DELETE":
            del objects[path]
        else:
            data = objects[path]
            if "range" in self.headers:
                status, headers["content-range"] = 206, f"bytes 0-{len(data) - 1}/{len(data)}"
        self.send_response(status)
        for header in (headers | {"content-length": len(data)}).items():
            self.send_header(*header)
        self.end_headers()
        for at in range(0, len(data), s3.PROGRESS_BYTES):
            time.sleep(self.server.pause_s)
            self.wfile.write(data[at : at + s3.PROGRESS_BYTES])

    do_GET = do_PUT = do_DELETE = answer

    def listing(self, asked):
        after = asked.get("continuation-token") or asked.get("start-after", "")
        keys = [key for path in sorted(self.server.objects) if (key := path.removeprefix("/b/")) > after][
            :1000
        ]
        date = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
        listed = "".join(f"<Contents><Key>{key}</Key><Size>1</Size>{date}</Contents>" for key in keys)
        listed += f"<NextContinuationToken>{keys[-1]}</NextContinuationToken>" if len(keys) == 1000 else ""
        return f"<ListBucketResult>{listed}</ListBucketResult>".encode()

    def log_message(self, *words):
        pass


@pytest.fixture
def service(monkeypatch):
    monkeypatch.setattr(targets, "RETRIES", 0)
    monkeypatch.setattr(targets, "THROTTLED_PAUSE_S", 0)
    with serving(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        server.objects, server.refusal, server.pause_s = {}, lambda request: None, 0
        endpoint = f"http://127.0.0.1:{server.server_port}"
        server.target = targets.open_target(targets.Address("s3://b/cloud", endpoint, "", "id", "secret"))
        server.store = s3.open_store(replace(ACCESS, endpoint=endpoint))
        yield server


@pytest.mark.parametrize("has_lock", [True, False])
def test_only_a_bucket_with_object_lock_gets_checksums_and_none_needs_bulk_deletion(service, has_lock):
    def refusal(request):
        right = base64.b64encode(hashlib.sha256(request.body).digest()).decode() if has_lock else None
        is_wrong = request.command == "PUT" and request.headers.get("x-amz-checksum-sha256") != right
        return is_wrong and (400, "InvalidRequest", LOCKED)

    service.refusal = refusal
    service.target.put("a", b"1")
    asyncio.run(service.store.put("a", memoryview(b"2")))
    assert sorted(service.objects.values()) == [b"1", b"2"]
    service.target.delete("a")
    asyncio.run(service.store.delete("a"))
    assert not service.objects


def test_a_backup_outlasts_throttling_and_its_listing_lacks_nothing(service):
    turns = iter(range(1, 10_000))
    service.refusal = lambda request: (
        next(turns) % 10 and (503, "SlowDown", "Please reduce your request rate.")
    )
    names = [f"{number:04}" for number in range(2500)]
    service.objects.update((f"/b/cloud/data/{name}", b"x") for name in names[1:])
    service.target.put("data/0000", b"y")
    assert service.target.get("data/0000") == b"y"
    assert [name for name, _ in service.target.list("data")] == names


@pytest.mark.parametrize(
    ("refusal", "said"),
    [
        ((403, "AccessDenied", "Cannot upload files, storage cap exceeded."), "storage cap exceeded"),
        ((403, "AccessDenied", "Transaction cap exceeded"), "raise this limit"),
        ((403, "InvalidObjectState", "Not valid for the storage class"), "archived objects"),
        (
            (400, "AuthorizationHeaderMalformed", "expecting &apos;eu-west-1&apos;"),
            "'eu-west-1'.*check --region",
        ),
        ((301, "PermanentRedirect", "Use the specified endpoint."), "check --region"),
        ((400, "Odd", "a\x1b]0;title\a\nb"), r"a\?\]0;title\? b"),
    ],
)
def test_a_refusal_has_the_words_of_the_service_and_the_remedy(service, refusal, said):
    service.refusal = lambda request: refusal
    with pytest.raises(CloudVergeError, match=said) as raised:
        service.target.put("a", b"1")
    assert isinstance(raised.value, NoRoom) == ("storage cap" in said)
    with pytest.raises(CloudVergeError, match=said):
        asyncio.run(service.store.get("a", 0, 1))


def test_a_gateway_reads_on_while_bytes_arrive(service, monkeypatch):
    data = bytes(40 * s3.PROGRESS_BYTES)
    asyncio.run(service.store.put("a", memoryview(data)))
    monkeypatch.setattr(s3, "REQUEST_WITHIN_S", 3.0)
    service.pause_s = 0.1
    assert asyncio.run(service.store.get("a", 0, len(data))).data == data


@pytest.mark.parametrize(("status", "code"), [(429, "QuotaExceeded"), (403, "AccessDenied")])
def test_a_quota_of_requests_or_that_word_in_a_message_does_not_mean_a_full_bucket(status, code):
    answer = answer_in(
        f"status code: {status} <Code>{code}</Code><Message>for the bucket quotations</Message>"
    )
    assert (answer.is_full, answer.is_throttling) == (False, status == 429)
