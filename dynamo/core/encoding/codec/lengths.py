"""The 32-bit length prefix of clocks, values and value heads."""

import struct
from collections.abc import Callable

_U32 = struct.Struct(">I")
U32_BYTES = _U32.size
pack_length = _U32.pack
length_at = _U32.unpack_from
lengths_at: Callable[[bytes, int], tuple[int, int]] = struct.Struct(">II").unpack_from
"""Reads the length of a value and the length of its header."""
