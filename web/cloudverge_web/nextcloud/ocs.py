"""Requests and answers of the routes below /ocs. Android's app asks for XML on some, and all others for JSON."""

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Final
from urllib.parse import parse_qsl
from xml.sax.saxutils import escape

from fastapi import Request
from starlette.responses import JSONResponse, Response

from cloudverge_protocol.errors import CloudVergeError, Code, Refused
from cloudverge_protocol.jsontext import readable
from cloudverge_web.download import status_for
from cloudverge_web.views import shown_in_xml
from cloudverge_web.visits import body_of

BODY_CHARS_MAX: Final = 32 * 1024
OK: Final = {"v1.php": 100, "v2.php": 200}


async def fields_of(request: Request) -> dict[str, str]:
    """The fields in the query and in the body, which is a form or JSON."""
    body = (await body_of(request)).decode(errors="replace")
    if len(body) > BODY_CHARS_MAX:
        raise Refused(Code.TOO_BIG, f"the body of this request may have at most {BODY_CHARS_MAX} characters")
    try:
        is_json = "json" in request.headers.get("content-type", "") and body.startswith("{")
        given = (
            json.loads(body) if is_json else dict(parse_qsl(body, keep_blank_values=True, max_num_fields=100))
        )
    except ValueError, RecursionError:
        raise Refused(Code.INVALID, "the body of this request cannot be read") from None
    fields = {
        key: value if isinstance(value, str) else json.dumps(value)
        for key, value in given.items()
        if value is not None
    }
    return dict(request.query_params) | fields


async def answered(request: Request, version: str, work: Callable[[], Awaitable[object]]) -> Response:
    """The result or the error of ``work``, in the form that the request asks for."""
    meta: dict[str, object] = {"status": "ok", "statuscode": OK.get(version, 200), "message": "OK"}
    data: object = []
    status = 200
    try:
        data = await work()
    except CloudVergeError as error:
        # Apps show the message only with these three.
        code = {404: 404, 400: 400}.get(
            status_for(error), 403 if status_for(error) < 500 else status_for(error)
        )
        meta = {"status": "failure", "statuscode": code, "message": readable(error.message)}
        status = 200 if version == "v1.php" else code
    whole = {"ocs": {"meta": meta, "data": data}}
    if request.query_params.get("format") == "json" or "json" in request.headers.get("accept", ""):
        return JSONResponse(whole, status)
    return Response(f'<?xml version="1.0"?>\n{_xml(whole)}', status, media_type="application/xml")


def _xml(value: object) -> str:
    if isinstance(value, Mapping):
        return "".join(f"<{key}>{_xml(each)}</{key}>" for key, each in value.items())
    if isinstance(value, list):
        return "".join(f"<element>{_xml(each)}</element>" for each in value)
    if isinstance(value, bool):
        return "1" * value
    return "" if value is None else escape(shown_in_xml(str(value)))
