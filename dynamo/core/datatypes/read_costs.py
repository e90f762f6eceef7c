"""Estimates the work of reading a collection from its encoded state, without decoding it."""

from typing import Final

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.versions import pack
from dynamo.core.encoding.codec import decode_value, has_compressed_body, split_header_and_body
from dynamo.core.versioning.siblings import Encoded, Siblings
from dynamo.errors import CodecError

COSTLY_BYTES_MIN: Final = 2**15
"""Smaller values are quick to read, whatever they hold."""

_BYTES_PER_STEP: Final = 16

# A body begins with one or two array headers, followed by the kind of its content.
_STRING_TAG: Final = pack(Kind.STRING)
_KIND_END: Final = 2 + len(_STRING_TAG)


def member_decoding_steps(state: Siblings) -> int:
    """The work steps to decode and render the members in a state's large values."""
    size_bytes = 0
    for _, live in state.entries.values():
        for value in live:
            if len(value) >= COSTLY_BYTES_MIN and _has_members(value):
                size_bytes += len(value)
    return size_bytes // _BYTES_PER_STEP


def _has_members(value: Encoded) -> bool:
    try:
        if has_compressed_body(value):
            return False  # collections are never compressed
        header, body = split_header_and_body(value)
        is_datatype = bool(decode_value(header).datatype_state)
    except CodecError:
        return False  # the read reports this error when it decodes the value
    return is_datatype and _STRING_TAG not in bytes(body[:_KIND_END])
