"""The HTTP routes of a chunkserver, and the file that describes them."""

import httpx
import pytest
from fastapi import FastAPI

from cloudverge_chunkserver.app import PUBLIC, make_app
from cloudverge_wire.openapi import Health, Problem, describe, problems
from cloudverge_wire.rights import CHUNKSERVER

pytestmark = pytest.mark.anyio

STATUS = {"server": 1, "cluster": "c", "registered": True, "damaged": [2**63 - 1], "clock_ahead_seconds": 0.5}


async def ask(method, path, figures=lambda: {"chunks": 3}):
    transport = httpx.ASGITransport(make_app(figures, lambda: STATUS), raise_app_exceptions=False)
    async with httpx.AsyncClient(transport=transport, base_url="http://chunkserver") as client:
        return await client.request(method, path)


@pytest.mark.parametrize(
    ("path", "content_type", "part"),
    [
        ("/healthz", "application/json", '{"status":"ok"}'),
        ("/metrics", "text/plain; version=0.0.4; charset=utf-8", "cloudverge_chunkserver_chunks 3.0"),
        ("/v1/status", "application/json", '"damaged":[9223372036854775807],"clock_ahead_seconds":0.5}'),
        ("/openapi.json", "application/json", '"title":"CloudVerge chunkserver"'),
        ("/docs", "text/html; charset=utf-8", "/openapi.json"),
    ],
)
async def test_a_route_answers_just_the_methods_of_its_rows(path, content_type, part):
    answer = await ask("GET", path)
    assert (answer.status_code, answer.headers["content-type"]) == (200, content_type)
    assert part in answer.text
    assert (await ask("HEAD", path)).status_code == (200 if ("HEAD", path) in CHUNKSERVER else 405)
    refused = await ask("POST", path)
    assert (refused.status_code, refused.json()["code"]) == (405, "BAD_REQUEST")


async def test_errors_have_the_form_of_all_servers():
    absent = await ask("GET", "/nowhere")
    assert (absent.status_code, absent.json()["code"]) == (404, "NOT_FOUND")
    failed = await ask("GET", "/metrics", figures=lambda: 1 / 0)
    assert (failed.status_code, failed.json()["code"]) == (500, "INTERNAL")


async def test_the_description_names_all_routes_and_their_refusals_as_other_servers_do():
    other = FastAPI()
    for path in {path for _, path in CHUNKSERVER} - {"/docs", "/openapi.json"}:
        refusals = problems(500) if path in PUBLIC else problems(401, 500)
        other.get(path, response_model=Health, responses=refusals)(lambda: None)
    describe(other, public=PUBLIC, token="the join token of the cluster")

    def refusals_in(document):
        return {
            (method, path): (operation.get("security"), operation["responses"] | {"200": None})
            for path, operations in document["paths"].items()
            for method, operation in operations.items()
        }

    ours = (await ask("GET", "/openapi.json")).json()
    assert refusals_in(ours) == refusals_in(other.openapi())
    for model in (Health, Problem):
        assert ours["components"]["schemas"][model.__name__] == model.model_json_schema()
