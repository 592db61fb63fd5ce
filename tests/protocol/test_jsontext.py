"""JSON with file names of any bytes."""

import json
import os

import msgspec
import pytest

from cloudverge_protocol import jsontext


class Row(msgspec.Struct):
    path: str
    others: tuple[str, ...] = ()


@pytest.mark.parametrize(
    "name",
    [
        b"caf\xe9",
        "grün😀".encode() + b"\xff",
        b"\\\xe9\\udce9",
        b"\xed\xa0\x80\xed\xb0\x80",
        bytes(range(1, 256)),
    ],
)
def test_the_bytes_of_any_name_come_back_from_valid_json(name):
    row = Row(os.fsdecode(name), (os.fsdecode(name),))
    data = jsontext.encode([row])
    assert os.fsencode(json.loads(data.decode("utf-8"))[0]["path"]) == name
    assert jsontext.decode(data, list[Row]) == [row]


@pytest.mark.parametrize("data", [b"", b'{"path": 1}', b'{"path": "\xff"}', b'{"path": "\\udce9'])
def test_damaged_json_raises_the_error_of_msgspec(data):
    with pytest.raises(msgspec.DecodeError):
        jsontext.decode(data, Row)
