"""JSON for values that contain file names, which can have any bytes.

``os.fsdecode`` turns a byte that is not UTF-8 into a lone surrogate. JSON can carry that as an escape, but msgspec
refuses it. ``os.fsencode`` of what Python's ``json.loads`` returns gives the bytes again.
"""

import json

import msgspec


def encode(value: object) -> bytes:
    """Like ``msgspec.json.encode``. The result is valid UTF-8."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        text = json.dumps(msgspec.to_builtins(value), ensure_ascii=False, separators=(",", ":"))
        return text.encode(errors="backslashreplace")  # for surrogates, this is the escape of JSON


def decode[T](data: bytes, kind: type[T]) -> T:
    """Like ``msgspec.json.decode``. Raises ``msgspec.DecodeError``."""
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        try:
            return msgspec.convert(json.loads(data), kind, str_keys=True)
        except ValueError, RecursionError:
            raise msgspec.DecodeError(str(error)) from None


def readable(text: str) -> str:
    """For people, and for formats that take only UTF-8: each other byte becomes an escape with its hex digits."""
    return text.encode(errors="surrogateescape").decode(errors="backslashreplace")
