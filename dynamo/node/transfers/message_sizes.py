"""Estimates the size of a message on the wire without encoding it."""

from typing import Final

from msgspec.structs import astuple

from dynamo.rpc.messages.base import Message

_FRAME_BYTES: Final = 24
_SCALAR_BYTES: Final = 8


def payload_bytes(message: Message) -> int:
    """The approximate size of a message's frame."""
    return _FRAME_BYTES + sum(map(_field_bytes, astuple(message)))


def _field_bytes(field: object) -> int:
    if isinstance(field, bytes | str):
        return len(field)
    if isinstance(field, list | tuple):
        return sum(map(_field_bytes, field))
    return _SCALAR_BYTES
