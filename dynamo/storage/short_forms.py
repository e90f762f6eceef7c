"""*Short forms*: compact encodings on disk of the state that a Redis SET writes (format 10).

That state has its actor, counter and time four times each, and its expiry three times. A short form
has each field once, and none of the constant bytes. It exists only on disk: `records.py` restores
the exact state, so replicas, digests, hints and dumps know nothing of it.

A form is a template of the state's bytes (`core/encoding/codec/`, `core/datatypes/versions.py`).
A state that matches no template is stored as it is, so a change of those encodings can only cost
space. Stored records depend on the forms: add new ones, and never change one.
"""

import re
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Final, NamedTuple

_NUMBER: Final = rb"(?:[\0-\x7f]|\xcc.|\xcd.{2}|\xce.{4}|\xcf.{8})"  # in MessagePack
_ACTOR_COUNTS: Final = range(2, 9)

# The pattern of each field. All but the last determine their own length, so need no separators.
_FIELDS: Final = {
    b"clock": b"|".join(rb"\x%02x.{%d}" % (20 * n, 20 * n) for n in _ACTOR_COUNTS),
    b"actor": rb".{8}",
    b"clock_counter": rb".{4}",
    b"size": rb".{2}",
    b"head_size": rb".",
    b"time": rb".{6}",
    b"expiry": rb"\xc0|\xcf.{8}",
    b"state_size": _NUMBER,
    b"stamp": rb"\x12.{18}|\x24.{36}",
    b"seen": b"|".join(rb"\x8%x(?:.{10}%b){%d}" % (n, _NUMBER, n) for n in _ACTOR_COUNTS),
    b"counter": _NUMBER,
    b"text": rb".*",
}

_HEAD: Final = (
    b"\0\0{size}\0\0\0{head_size}\x99\xa0\xa0\x90\x90\x90\xcf\0\0{time}{expiry}{state_size}\xc2"
    b"\xc4{stamp}\x92"
)
_DOT_AND_TIME: Final = b"\xc4\x08{actor}{counter}\xcf\0\0{time}"
_STRING: Final = (
    b"{expiry}\x91\x95\xa6string\x92\x91\x95\x01%b{text}\x80\xcf\0\0{time}{expiry}\x93%b"
) % (_DOT_AND_TIME, _DOT_AND_TIME)

_Match = Callable[[bytes], re.Match[bytes] | None]


class ShortForm(NamedTuple):
    """A compact encoding of a state: a tag, then each field of its template once, in order.

    Attributes:
        tag: this form's index in `FORMS`, as one byte.
        match_state: extracts the fields from a full state.
        match_short: extracts the fields from the short form.
        layout: the format string that rebuilds the full state, as `layout % repeated(fields)`.
    """

    tag: bytes
    match_state: _Match
    match_short: _Match
    layout: bytes
    repeated: Callable[[Sequence[bytes]], tuple[bytes, ...]]


def _form(tag: bytes, template: bytes) -> ShortForm:
    parts = re.split(rb"{(\w+)}", template)
    constants = parts[::2]
    uses = parts[1::2]
    groups = {name: b"(?P<%b>%b)" % (name, _FIELDS[name]) for name in uses}
    state = re.escape(constants[0])
    for at, name in enumerate(uses):
        state += b"(?P=%b)" % name if name in uses[:at] else groups[name]
        state += re.escape(constants[at + 1])
    return ShortForm(
        tag,
        re.compile(state, re.DOTALL).fullmatch,
        re.compile(re.escape(tag) + b"".join(groups.values()), re.DOTALL).fullmatch,
        b"%b".join(constants),
        itemgetter(*map(list(groups).index, uses)),
    )


FORMS: Final = (
    # The first form is for a key written by one actor, the second for several actors.
    _form(
        b"\0",
        b"\0\0\0\x14{actor}\0\0\0\0{clock_counter}\0\0\0\x01%b\x81\xc4\x08{actor}{counter}%b"
        % (_HEAD, _STRING),
    ),
    _form(b"\1", b"\0\0\0{clock}%b{seen}%b" % (_HEAD, _STRING)),
)
