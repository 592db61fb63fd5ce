"""The part of Protocol Buffers that the kubelet's calls use. Pure.

The driver reads a dozen fields. Generated code for them would be longer than this module, and need a further library.
"""

from collections.abc import Mapping, Sequence
from typing import Final

type Value = int | str | Mapping[int, Value] | Sequence[Value]
type Fields = Mapping[int, Value]  # by the number of the field

_VARINT: Final = 0
_BYTES: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}


def encode(fields: Fields) -> bytes:
    """A mapping is an inner message, and a sequence is a repeated field. Numbers must not be negative."""
    return b"".join(_field(number, value) for number, value in fields.items())


def _field(number: int, value: Value) -> bytes:
    if isinstance(value, int):
        return _varint(number << 3 | _VARINT) + _varint(value)
    if isinstance(value, str | Mapping):
        content = value.encode(errors="backslashreplace") if isinstance(value, str) else encode(value)
        return _varint(number << 3 | _BYTES) + _varint(len(content)) + content
    return b"".join(_field(number, each) for each in value)


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


class Message:
    """A received message. A missing field is empty or 0. Raises ValueError if the encoding is wrong."""

    def __init__(self, data: bytes) -> None:
        self._numbers: dict[int, int] = {}
        self._contents: dict[int, list[bytes]] = {}
        at = 0
        while at < len(data):
            key, at = _read_varint(data, at)
            field, kind = key >> 3, key & 7
            if kind == _VARINT:
                self._numbers[field], at = _read_varint(data, at)
                continue
            size, at = _read_varint(data, at) if kind == _BYTES else (_FIXED_BYTES.get(kind, len(data)), at)
            if at + size > len(data):
                raise ValueError("a field of the message is cut off, or of an unknown kind")
            self._contents.setdefault(field, []).append(data[at : at + size])
            at += size

    def has(self, field: int) -> bool:
        """Whether there is such a text or inner message."""
        return field in self._contents

    def number(self, field: int) -> int:
        """An integer, a truth value, or a member of an enumeration."""
        return self._numbers.get(field, 0)

    def text(self, field: int) -> str:
        """A string."""
        return self._contents.get(field, [b""])[-1].decode()

    def inner(self, field: int) -> Message:
        """An inner message."""
        return Message(b"".join(self._contents.get(field, ())))

    def mapping(self, field: int) -> dict[str, str]:
        """A map of strings."""
        return {entry.text(1): entry.text(2) for entry in map(Message, self._contents.get(field, ()))}


def _read_varint(data: bytes, start: int) -> tuple[int, int]:
    """The number, and the position after it."""
    number = 0
    for count, byte in enumerate(data[start : start + 10]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number, start + count + 1
    raise ValueError("a number of the message has no end")
