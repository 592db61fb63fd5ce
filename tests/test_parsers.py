"""Each parser of ours gives a value or a clear error for any input, with bounded work and memory.

The inputs are valid samples after random edits, which include long runs and deep nesting. The quick form always has
the same seed. The long one takes a new seed, or that in ``CLOUDVERGE_TEST_SEED``.
"""

import contextlib
import gzip
import os
import random
import signal
import tempfile
import tracemalloc
from array import array
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from cloudverge_chunkserver.blockchecks import Span
from cloudverge_chunkserver.fetching import Piece
from cloudverge_chunkserver.gateway.objectformat import ObjectWriter, StoredChunk, TooShort
from cloudverge_client.journal import records
from cloudverge_client.journal.segments import Journal
from cloudverge_embedded.accesskeys import credentials_in
from cloudverge_offsite import formats, keeping
from cloudverge_offsite.encryptedtarget import EncryptedTarget, RecoveryKey
from cloudverge_protocol import codec, jsontext, messages, retention, sidecar, typed
from cloudverge_protocol.bucketfile import parse_bucket_file
from cloudverge_protocol.checksum import crc32c
from cloudverge_protocol.errors import CloudVergeError
from cloudverge_protocol.frames import FrameReader, encode_frame
from cloudverge_protocol.inodes import Extent
from cloudverge_protocol.operations import Entry, Write
from cloudverge_protocol.refusals import read_refusal
from cloudverge_protocol.s3answers import answer_in
from cloudverge_web.dav.announced import time_ns_of
from cloudverge_web.dav.propfind import wanted_in
from cloudverge_web.dav.xmlbodies import xml_in
from cloudverge_web.nextcloud import searchquery
from cloudverge_web.pages.forms import fields_in
from cloudverge_web.tus import metadata_of
from cloudverge_web.views import natural, where
from cloudverge_wire.dsn import for_asyncpg
from cloudverge_wire.httpranges import part_of
from tests.buckets.stores import ACCESS

INPUT_BYTES = 64 * 1024
MEMORY_BYTES = 64 * 1024 * 1024
HANGS_AFTER_S = 5.0  # of CPU; linear work takes a hundredth of that. Calls cannot be counted inside a regex
NOW_S = 1_800_000_000
WORDS = [
    *(each.encode() for each in "\0 \n\r\t,.:;=-+/%&\"'<>[]{}()\\09²٣ß\xa0\ufeff\x1b"),
    b"\xff", b"\xff" * 8, b"\x91", b"\x81\xa1x", b"\xdd\x7f\xff\xff\xff", b"1e999", b"nan", b"<a>", b'"x":[', b"9" * 20,
]  # fmt: skip
KEY, CONTENTS, HEADER = RecoveryKey(), bytes(range(256)) * 4, sidecar.Header(7, 1, 1, 1 << 20)
BATCH = messages.Batch(1, 1, 1, (), (Entry(1, 1, Write(1, (Extent(0, 1, 1, 0),), 1, 1, 1)),))
RECORDS = [codec.encode(records.HeaderRecord(1, "c", "h", 1, 1, 0)), codec.encode(BATCH.entries[0])]
HEAD = formats.Head(
    formats.FORMAT, "2026-01-01T000000Z", "c", 1.0, "0.2", (), (formats.Stored("a", 1),), 1, 1, 0
)
INDEX = next(formats.encode_index([formats.Piece("a", 1, 7, ((0, 5),))]))


def edited(data, chance):
    for _ in range(chance.randint(1, 4)):
        at = chance.randint(0, len(data))
        end = at + chance.choice((0, 0, 1, 1, 4, 30, len(data)))
        part = chance.choice(
            (b"", chance.randbytes(1), chance.choice(WORDS), data[at : at + chance.randint(1, 12)])
        )
        data = (data[:at] + part * chance.choice((1, 1, 1, 1, 2, 400, 30_000)) + data[end:])[:INPUT_BYTES]
    return data


def as_text(parse, *more):
    return lambda data: parse(os.fsdecode(data), *more)


def as_header(parse):
    return lambda data: parse(data.decode("latin-1"))


def frames(data):
    for frame in FrameReader().feed(data):
        codec.decode_request(frame)


def as_each(kinds):
    def parse(data):
        for kind in kinds:
            with contextlib.suppress(CloudVergeError):
                codec.decode(kind, data)

    return parse


def journal(data):
    with tempfile.TemporaryDirectory() as folder:
        Journal(Path(folder), Mock())._path(1).write_bytes(data)
        assert {bytes(each.payload) for each in Journal(Path(folder), Mock()).replay()} <= {*RECORDS}


def an_object():
    writer = ObjectWriter(HEADER, len(CONTENTS))
    writer.add(Span(0, len(CONTENTS)), Piece(memoryview(CONTENTS), [crc32c(CONTENTS)], []))
    return bytes(writer.finish(ACCESS))


def bucket_object(data):
    blocks = StoredChunk(ACCESS, 7, memoryview(data), len(data)).blocks(
        Span(0, len(CONTENTS)), memoryview(data), 0
    )
    assert blocks.bad or blocks.data == CONTENTS


def vault_with(stored):
    return EncryptedTarget(Mock(location="target", get=lambda path: stored), KEY)


def backup_index(data):
    stored = KEY.encrypt(data)
    list(vault_with(stored).index(Mock(index=[formats.Stored(formats.name_of(stored), len(stored))])))


def byte_range(text):
    for name in ("range", "if-range", "if-match", "if-none-match"):
        part = part_of({"range": "bytes=1-", name: text}, 100, '"1"')
        assert 0 <= part.start <= part.end <= 100


A_HEAD = jsontext.encode(jsontext.decode(jsontext.encode(HEAD), dict) | {"proof": KEY.proof})
SEARCH = b"""<s xmlns="DAV:"><where><gt><prop><getlastmodified/></prop><literal>2026-01-01T00:00:00Z</literal></gt>
    <like><prop><displayname/></prop><literal>%a%</literal></like></where><nresults>5</nresults></s>"""
TIMES = (
    b"2 hours ago",
    b"2025-01-01 18:00",
    b"29 feb",
    b"mon 9.30 UTC+2",
    b"1.2.2026",
    b"in 1h30m",
    b"1700000000.5",
)
PARSERS = {
    "frames": (frames, codec.encode_request(messages.FrameType.BATCH, 1, BATCH) * 2),
    "requests": (lambda data: frames(encode_frame(messages.FrameType.BATCH, 1, data)), codec.encode(BATCH)),
    "messages": (as_each({*messages.REQUESTS.values(), *messages.REPLIES.values()}), codec.encode(BATCH)),
    "journal": (journal, b"".join(records.frame(1, 1, each) for each in RECORDS)),
    "journal records": (as_each([Entry, *records.Record.__subclasses__()]), *RECORDS),
    "sidecar table": (sidecar.parse_table, sidecar.encode_table(sidecar.Table(HEADER, 1, array("I", [1]), array("I")))),
    "sidecar log": (
        sidecar.parse_log,
        sidecar.begin_log(HEADER)[0] + sidecar.encode_record(sidecar.begin_log(HEADER)[1], 5, 5, 1, [])[0],
    ),
    "bucket object": (bucket_object, an_object()),
    "bucket file": (lambda data: parse_bucket_file(data, "file"), jsontext.encode(ACCESS)),
    "encrypted head": (lambda data: vault_with(data).head(HEAD.name), KEY.encrypt(A_HEAD)),
    "head": (lambda data: vault_with(KEY.encrypt(data)).head(HEAD.name), A_HEAD),
    "packed index": (backup_index, INDEX),
    "index": (lambda data: backup_index(gzip.compress(data)), gzip.decompress(INDEX)),
    "recovery key": (as_text(RecoveryKey), KEY.text.encode()),
    "PROPFIND": (
        wanted_in, b'<?xml version="1.0" encoding="utf-8"?><propfind xmlns="DAV:"><prop><a b="c"/></prop></propfind>'
    ),
    "SEARCH": (lambda data: searchquery.query_of(xml_in(data, searchquery.NODES_MAX)), SEARCH),
    "form": (lambda data: trio.run(fields_in, data), b"do=delete&item=caf%25E9&to=%C3%BC"),
    "address": (lambda data: where(b"/files/" + data), b"g12/a%20b/c"),
    "order of names": (lambda data: natural(data[:255]), "Ärzte 10.jpg".encode()),
    "range": (as_header(byte_range), b"bytes=10-20", b"bytes=-5", b'W/"1", "2"'),
    "time of a file": (as_header(time_ns_of), b"1700000000.5", b"Tue, 14 Nov 2023 22:13:20 GMT"),
    "metadata of an upload": (as_header(metadata_of), b"path YS9i,mtime MQ=="),
    "size": (as_text(typed.parse_size), b"1,5 GiB", b"1 000 000"),
    "count": (as_text(typed.parse_count), b"100,000"),
    "percentage": (as_text(typed.parse_percent), b"2,5 %"),
    "coming time": (as_text(typed.parse_when, NOW_S), b"tomorrow 18:00", *TIMES),
    "past time": (as_text(typed.parse_past, NOW_S), *TIMES),
    "server": (as_text(typed.address_of), b"Files.example.org/files/3"),
    "invitation": (as_text(typed.invitation_in), b"https://a.example/sign-up?next=a&invite=b"),
    "retention": (as_text(retention.stored_form), b"Trash=2 weeks"),
    "kept backups": (as_text(lambda text: keeping.changed(keeping.DEFAULT, text)), b"daily=14,yearly=5"),
    "credentials": (
        as_text(credentials_in, "file"), b"[default]\naws_access_key_id = A\naws_secret_access_key = B\n", b"A:B",
        b'Access key ID,Secret access key\n"A",B', b'{"AccessKey": {"AccessKeyId": "A", "SecretAccessKey": "B"}}',
    ),
    "connection string": (as_text(for_asyncpg), b"host=h password='a b'", b"postgres://a:b@h/d?sslrootcert=system"),
    "refusal": (read_refusal, b'{"code": "BUSY", "message": "later"}'),
    "answer of S3": (as_text(answer_in), b"status code: 403 <Code>A</Code><Message>&#39;b</Message>"),
}  # fmt: skip


@pytest.fixture
def bounded():
    def hangs(*_):
        pytest.fail(f"it takes more than {HANGS_AFTER_S:g} s of CPU")

    def call(parse, data):
        tracemalloc.clear_traces()
        signal.setitimer(signal.ITIMER_PROF, HANGS_AFTER_S)
        with contextlib.suppress(CloudVergeError, sidecar.SidecarDamaged, TooShort):
            parse(data)
        assert tracemalloc.get_traced_memory()[1] < MEMORY_BYTES

    before = signal.signal(signal.SIGPROF, hangs)
    tracemalloc.start()
    yield call
    signal.setitimer(signal.ITIMER_PROF, 0)
    signal.signal(signal.SIGPROF, before)
    tracemalloc.stop()


@pytest.mark.parametrize(
    "rounds", [200, pytest.param(10_000, marks=[pytest.mark.soak, pytest.mark.timeout(1800)])]
)
@pytest.mark.parametrize("name", PARSERS)
def test_any_input_gives_a_value_or_a_clear_error(name, rounds, bounded):
    parse, *samples = PARSERS[name]
    parse(samples[0])
    seed = int(os.environ.get("CLOUDVERGE_TEST_SEED") or (1 if rounds == 200 else random.getrandbits(32)))
    chance = random.Random(seed)
    for _ in range(rounds):
        data = edited(chance.choice(samples), chance)
        try:
            bounded(parse, data)
        except BaseException as error:
            error.add_note(f"seed {seed}, {len(data)} bytes: {data[:200]!r}")
            raise


@pytest.mark.parametrize("name", ["head", "index", "bucket file", "credentials", "refusal"])
def test_deeply_nested_json_gives_a_clear_error(name, bounded):
    bounded(PARSERS[name][0], b'{"x":' * 10_000)
