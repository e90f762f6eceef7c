"""Splits a client's bytes into commands: arrays of strings, or inline commands. Pure.

hiredis would be faster, but it refuses inline commands, and allocates whatever a header claims.
Here memory is taken only by bytes that have arrived. The result never depends on how the input was
split into packets.
"""

import re
from itertools import accumulate
from typing import Final, NamedTuple

from dynamo.core.datatypes.content import parse_number

WORD_BYTES: Final = 64
"""The memory overhead that is counted for each word (command name or argument)."""

_HEADER_BYTES_MAX: Final = 24  # a type byte, a 64-bit number, CRLF
_ARRAY, _STRING = b"*$"
_LENGTHS: Final = {b"%d" % length: length for length in range(1024)}

_JOINED_BYTES_MIN: Final = 64 * 1024

_SHORT_BYTES: Final = 4096
_COUNTS: Final = {b"*%d" % count: count for count in range(1, 17)}
_HEADERS: Final = {b"$%d" % length: length for length in range(_SHORT_BYTES)}

_INLINE_WORD: Final = re.compile(
    rb"""([^\s"']*+) (?: "((?:[^"\\]|\\.)*+)" | '((?:\\'|[^'])*+)' )? (?:\s+|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPE: Final = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_ESCAPED: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class CommandLimits(NamedTuple):
    """The size limits of one command.

    Attributes:
        words_max: the most words, counting the name and the arguments.
        bytes_max: the most bytes in all words, counting `WORD_BYTES` extra for each.
        line_bytes_max: the most bytes in an inline command.
    """

    words_max: int
    bytes_max: int
    line_bytes_max: int


class MalformedCommand(Exception):
    """The input breaks the protocol or a limit. Nothing after it can be read."""


class Parser:
    """Parses RESP input as it arrives, and returns one command at a time.

    Attributes:
        command_bytes: size of the current or last command, counted as for `CommandLimits`.
    """

    def __init__(self) -> None:
        self.command_bytes = 0
        self._data = b""
        self._offset = 0
        self._chunks: list[bytes] = []  # joined to `_data` once `_wanted_bytes` have arrived
        self._chunks_bytes = 0
        self._wanted_bytes = 1  # bytes needed after `_offset` before parsing can go on
        self._words: list[bytes] = []
        self._words_left = 0

    @property
    def buffered_bytes(self) -> int:
        """The memory used by input that `next_command` has not returned yet."""
        return self._chunks_bytes + len(self._data) + (self._words_left and self.command_bytes)

    @property
    def has_input(self) -> bool:
        """Whether enough input has arrived for `next_command` to make progress."""
        return len(self._data) - self._offset + self._chunks_bytes >= self._wanted_bytes

    @property
    def has_unparsed_input(self) -> bool:
        """Whether any part of a command has arrived that `next_command` has not returned."""
        return bool(self.buffered_bytes or self._words_left)

    def feed(self, data: bytes) -> None:
        """Add bytes that have arrived."""
        if self._chunks and len(self._chunks[-1]) + len(data) < 1024:  # merge tiny chunks
            self._chunks[-1] += data
        else:
            self._chunks.append(data)
        self._chunks_bytes += len(data)

    def next_command(self, limits: CommandLimits) -> list[bytes] | None:
        """The words of the next command; [] if it is empty, None if it is incomplete.

        Raises:
            MalformedCommand: the input is no command, or exceeds the limits.
        """
        while (joined := len(self._data) - self._offset) + self._chunks_bytes >= self._wanted_bytes:
            if joined < self._wanted_bytes:
                chunks = self._chunks
                self._chunks = []
                self._chunks_bytes = 0
                if len(chunks) > 1:
                    self._put_back_surplus(chunks, self._wanted_bytes - joined)
                self._data = b"".join([self._data[self._offset :], *chunks])
                self._offset = 0
            self._wanted_bytes = 1
            words = self._parse_short(limits) or self._parse(limits)
            if words is None or self._offset == len(self._data):
                self._data = self._data[self._offset :]
                self._offset = 0
            if words is not None:
                return words
        return None

    def _put_back_surplus(self, chunks: list[bytes], missing_bytes: int) -> None:
        """Leave the chunks that are not needed yet, so that a pipeline frees memory as it runs."""
        for count, total_bytes in enumerate(accumulate(map(len, chunks)), 1):
            if total_bytes >= max(missing_bytes, _JOINED_BYTES_MIN):
                self._chunks = chunks[count:]
                self._chunks_bytes = sum(map(len, self._chunks))
                del chunks[count:]
                return

    def _parse_short(self, limits: CommandLimits) -> list[bytes] | None:
        """The fast path of `_parse`, for a short, complete command without CRLF in a word."""
        at = self._offset
        head, _, rest = self._data[at : at + _SHORT_BYTES].partition(b"\r\n")
        count = _COUNTS.get(head)
        if count is None or count > limits.words_max or self._words_left:
            return None
        lines = rest.split(b"\r\n", 2 * count)
        unread = lines.pop()
        words = lines[1::2]
        lengths = list(map(len, words))
        size_bytes = sum(lengths) + count * WORD_BYTES
        if len(words) < count or list(map(_HEADERS.get, lines[::2])) != lengths:
            return None
        if size_bytes > limits.bytes_max:
            return None
        self._offset = at + len(head) + 2 + len(rest) - len(unread)
        self.command_bytes = size_bytes
        return words

    def _parse(self, limits: CommandLimits) -> list[bytes] | None:
        data = self._data
        if not self._words_left:
            self.command_bytes = 0
            if data[self._offset] != _ARRAY:
                return self._parse_inline(limits)
            count, start = self._parse_header("multibulk")
            if not start:
                return None
            if count > limits.words_max:
                raise MalformedCommand(
                    f"invalid multibulk length: the maximum is {limits.words_max}"
                )
            self._offset = start
            self._words = []
            self._words_left = max(count, 0)
        while self._words_left:
            if self._offset == len(data):
                return None
            if data[self._offset] != _STRING:
                raise MalformedCommand(f"expected '$', got '{chr(data[self._offset])}'")
            length, start = self._parse_header("bulk")
            if not start:
                return None
            size_bytes = self.command_bytes + length + WORD_BYTES
            end = start + length
            if length < 0:
                raise MalformedCommand("invalid bulk length")
            if size_bytes > limits.bytes_max:
                raise MalformedCommand(
                    f"invalid bulk length: a command is limited to {limits.bytes_max} bytes"
                )
            if end + 2 > len(data):
                self._wanted_bytes = end + 2 - self._offset
                return None
            if data[end : end + 2] != b"\r\n":
                raise MalformedCommand("bulk string is longer than its declared length")
            self._words.append(data[start:end])
            self._offset = end + 2
            self.command_bytes = size_bytes
            self._words_left -= 1
        words = self._words
        self._words = []
        return words

    def _parse_header(self, what: str) -> tuple[int, int]:
        """The number in the next line, and the offset after that line; (0, 0) if incomplete."""
        data = self._data
        at = self._offset
        end = data.find(b"\r\n", at, at + _HEADER_BYTES_MAX)
        if end < 0 and len(data) - at < _HEADER_BYTES_MAX:
            self._wanted_bytes = len(data) - at + 1
            return 0, 0
        digits = data[at + 1 : max(end, 0)]
        number = _LENGTHS.get(digits) or parse_number(digits)
        if number is None:
            raise MalformedCommand(f"invalid {what} length")
        return number, end + 2

    def _parse_inline(self, limits: CommandLimits) -> list[bytes] | None:
        data = self._data
        at = self._offset
        # A node's RPC handshake, sent to the wrong port; no newline would follow.
        if data.startswith(b"\0\0", at):
            raise MalformedCommand("this port is for Redis clients, not for node-to-node traffic")
        end = data.find(b"\n", at, at + limits.line_bytes_max)
        if end < 0:
            if len(data) - at >= limits.line_bytes_max:
                raise MalformedCommand("too big inline request")
            self._wanted_bytes = len(data) - at + 1
            return None
        words = _split_inline(data[at:end].strip())
        self._offset = end + 1
        self.command_bytes = end - at + WORD_BYTES * len(words)
        if len(words) > limits.words_max or self.command_bytes > limits.bytes_max:
            raise MalformedCommand("too big inline request")
        return words


def _split_inline(line: bytes) -> list[bytes]:
    """The words of an inline command, with the quotes and escapes of `redis-cli`."""
    words = []
    at = 0
    while at < len(line):
        found = _INLINE_WORD.match(line, at)
        if found is None:
            raise MalformedCommand("unbalanced quotes in request")
        bare, double, single = found.groups(b"")
        words.append(bare + _ESCAPE.sub(_unescape, double) + single.replace(b"\\'", b"'"))
        at = found.end()
    return words


def _unescape(found: re.Match[bytes]) -> bytes:
    code = found[1]
    return bytes([int(code[1:], 16)]) if len(code) == 3 else _ESCAPED.get(code, code)
