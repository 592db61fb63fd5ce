"""The process of a chunkserver: registration, heartbeats, HTTP, cached keys, and a clean stop."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from cloudverge_auth.keys import SigningKey
from cloudverge_wire.rights import CHUNKSERVER
from tests.fixtures.chunkprocess import JOIN_TOKEN, ChunkProcess, Registrar
from tests.fixtures.waiting import wait_until


@pytest.fixture
def registrar() -> Iterator[Registrar]:
    with Registrar() as made:
        yield made


@pytest.fixture
def process(tmp_path: Path, registrar: Registrar) -> Iterator[ChunkProcess]:
    made = ChunkProcess(tmp_path, registrar)
    yield made
    made.stop()


def test_a_chunkserver_registers_sends_heartbeats_and_stops_cleanly(process, registrar):
    process.start()
    (known,) = registrar.registered
    assert (known["frame_port"], known["http_url"]) == (process.frames[1], process.http)
    assert len(registrar.receipt_key(1)) == 32
    wait_until(lambda: len(registrar.beats) > 1)
    number, report = registrar.beats[-1]
    assert number == 1
    assert report["damaged"] == []
    assert not report["full"]
    assert 0 < report["free_bytes"] <= report["capacity_bytes"]
    assert process.stop() == b""
    assert process.status == 0
    assert not process.ready_file.exists()


def test_secrets_are_readable_only_by_their_owner(process):
    process.start()
    for name in ("receipt.key", "membership.json", "uuid", "lock"):
        assert (process.data_dir / name).stat().st_mode & 0o077 == 0
    assert process.data_dir.stat().st_mode & 0o077 == 0


def test_a_chunkserver_keeps_its_number_and_receipt_key_after_a_restart(process, registrar):
    process.start()
    process.stop()
    process.start()
    assert len(registrar.numbers) == 1
    assert len({body["receipt_key"] for body in registrar.registered}) == 1


def test_a_chunkserver_with_cached_keys_starts_without_the_metaserver_and_registers_later(process, registrar):
    process.start()
    process.stop()
    registrar.away, registrar.registered = True, []
    process.start()
    assert registrar.registered == []
    registrar.away = False
    wait_until(lambda: registrar.beats and registrar.registered)


def test_a_chunkserver_without_keys_waits_for_the_metaserver(process, registrar):
    registrar.away = True
    running = process.launch()
    with pytest.raises(subprocess.TimeoutExpired):
        running.wait(1.5)
    assert not process.ready_file.exists()
    registrar.away = False
    wait_until(process.ready_file.exists)


def test_a_chunkserver_registers_again_if_the_metaserver_does_not_know_it(process, registrar):
    process.start()
    registrar.numbers.clear()
    wait_until(lambda: len(registrar.registered) == 2)


def test_a_chunkserver_ends_with_a_reason_if_the_metaserver_belongs_to_another_cluster(process, registrar):
    process.start()
    process.stop()
    registrar.cluster = "d" * 32
    stderr = b""
    process.launch().wait(60)
    stderr = process.stop()
    assert process.status == 1
    assert b"belongs to cluster cccc" in stderr


def test_a_chunkserver_does_not_trust_a_new_database_with_the_id_of_its_cluster(process, registrar):
    process.start()
    trusted = (process.data_dir / "membership.json").read_bytes()
    registrar.meta = SigningKey.generate()
    process.process.wait(60)
    assert b"stored with another database" in process.stop()
    assert (process.data_dir / "membership.json").read_bytes() == trusted


def test_a_removed_chunkserver_ends_with_a_message(process, registrar):
    process.start()
    registrar.removed = True
    registrar.numbers.clear()
    process.process.wait(60)
    assert b"this storage node was removed" in process.stop()
    assert process.status == 1


def test_two_processes_never_share_a_data_folder(process, registrar, tmp_path):
    process.start()
    second = ChunkProcess(tmp_path / "second", registrar)
    second.data_dir = process.data_dir
    second.launch().wait(60)
    assert b"in use by another chunkserver" in second.stop()
    assert second.status == 1


def test_only_health_is_public_on_http(process):
    process.start()
    with httpx.Client(base_url=process.http) as client:
        assert client.get("/healthz").json() == {"status": "ok"}
        refusals = {
            (reply.status_code, reply.text)
            for path in ("/metrics", "/v1/status", "/nowhere")
            for reply in (client.get(path), client.get(path, headers={"Authorization": "Bearer x"}))
        }
        assert [status for status, _ in refusals] == [401]
        client.headers["Authorization"] = f"Bearer {JOIN_TOKEN}"
        status = client.get("/v1/status").json()
        assert (status["server"], status["registered"], status["chunks"]) == (1, True, 0)
        assert "cloudverge_chunkserver_free_bytes" in client.get("/metrics").text
        assert client.get("/nowhere").status_code == 404


def test_a_chunkserver_answers_all_routes_without_loading_pydantic_on_which_fastapi_rests(process):
    process.start()
    with httpx.Client(base_url=process.http, headers={"Authorization": f"Bearer {JOIN_TOKEN}"}) as client:
        assert {client.request(method, path).status_code for method, path in CHUNKSERVER} == {200}
        status = client.get("/v1/status").json()
        described = client.get("/openapi.json").json()["components"]["schemas"]["Status"]
    assert status.keys() >= set(described["required"])
    libraries = Path(f"/proc/{process.process.pid}/maps").read_text()
    assert "/uvloop/" in libraries
    assert "/pydantic_core/" not in libraries


def test_the_log_of_a_chunkserver_that_cannot_register_contains_no_token(process, registrar):
    registrar.away = True
    log, lines = process.launch().stderr, []
    while not any("cannot be reached" in json.loads(line)["event"] for line in lines):
        lines.append(log.readline().decode())
    lines += process.stop().decode().splitlines()
    assert not any(JOIN_TOKEN in line for line in lines)
