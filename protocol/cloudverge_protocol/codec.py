"""Converts messages to bytes and back: msgspec's msgpack, with one decoder per message type.

A header that cannot be decoded is an error of the sender (BAD_REQUEST).
"""

from typing import Any

import msgspec

from cloudverge_protocol.errors import Code, ProtocolFault
from cloudverge_protocol.frames import FLAG_ERROR, FLAG_REPLY, Frame, encode_frame
from cloudverge_protocol.messages import REPLIES, REQUESTS, ErrorReply, FrameType, Message
from cloudverge_protocol.packedextents import PackedExtents


def _plain(value: object) -> object:
    if isinstance(value, PackedExtents):
        return tuple(value)
    raise NotImplementedError(f"{type(value).__name__} cannot be encoded")


_encoder = msgspec.msgpack.Encoder(enc_hook=_plain)
encode = _encoder.encode


_decoders: dict[type, msgspec.msgpack.Decoder[Any]] = {}  # bounded by the number of message types


def _decoder[T](kind: type[T]) -> msgspec.msgpack.Decoder[T]:
    known = _decoders.get(kind)
    if known is None:
        known = _decoders[kind] = msgspec.msgpack.Decoder(kind)
    return known


def decode[T](kind: type[T], data: bytes | bytearray | memoryview) -> T:
    """The value of type ``kind`` in ``data``; raises ProtocolFault(BAD_REQUEST)."""
    try:
        return _decoder(kind).decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolFault(
            Code.BAD_REQUEST, f"malformed {getattr(kind, '__name__', kind)}: {error}"
        ) from None


def encode_request(kind: FrameType, request_id: int, message: Message, body_bytes: int = 0) -> bytes:
    """A request frame without its body."""
    return encode_frame(kind, request_id, encode(message), body_bytes)


def encode_reply(kind: int, request_id: int, message: Message, body_bytes: int = 0) -> bytes:
    """A reply frame without its body."""
    return encode_frame(kind, request_id, encode(message), body_bytes, FLAG_REPLY)


def encode_error(kind: int, request_id: int, error: ErrorReply) -> bytes:
    """An error reply frame."""
    return encode_frame(kind, request_id, encode(error), 0, FLAG_REPLY | FLAG_ERROR)


def decode_request(frame: Frame) -> tuple[FrameType, Message]:
    """The request in a frame. Unknown types and replies are BAD_REQUEST."""
    try:
        kind = FrameType(frame.type)
    except ValueError:
        raise ProtocolFault(Code.BAD_REQUEST, f"unknown frame type {frame.type}") from None
    if frame.flags:
        raise ProtocolFault(Code.BAD_REQUEST, "a reply where a request was expected")
    return kind, decode(REQUESTS[kind], frame.header)


def decode_reply(kind: FrameType, frame: Frame) -> Message:
    """The reply in a frame. An error reply is returned as ErrorReply, and the caller raises it."""
    if frame.flags & FLAG_ERROR:
        return decode(ErrorReply, frame.header)
    return decode(REPLIES[kind], frame.header)
