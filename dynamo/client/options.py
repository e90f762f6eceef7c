"""The keyword arguments of requests for a key, and the query parameters that they become."""

from collections.abc import Mapping
from typing import TypedDict

from dynamo.client.mistakes import suspected_name, warn
from dynamo.client.paths import Option, Quorum


class KeyOptions(TypedDict, total=False):
    """What every request for a key takes. Without an option, the bucket's property applies.

    Attributes:
        sloppy_quorum: whether stand-ins count.
        timeout_s: the limit for all attempts together; by default the client's.
    """

    sloppy_quorum: bool | None
    timeout_s: float | None


class ReadOptions(KeyOptions, total=False):
    """How many replicas must answer a read, by Riak's names."""

    r: Quorum | None
    pr: Quorum | None
    node_confirms: Quorum | None
    basic_quorum: bool | None
    notfound_ok: bool | None


class WriteOptions(KeyOptions, total=False):
    """How many replicas must have stored a write, by Riak's names."""

    w: Quorum | None
    pw: Quorum | None
    dw: Quorum | None
    node_confirms: Quorum | None


class DeleteOptions(WriteOptions, total=False):
    """A delete without a context reads first."""

    r: Quorum | None
    pr: Quorum | None


_NO_PARAMETERS = frozenset({"timeout_s"})


def parameters_of(options: Mapping[str, object], kind: type[KeyOptions]) -> list[Option]:
    """The query parameters for `options`, which should be of this `kind`.

    Raises:
        TypeError: one of them is not, as for any unknown keyword argument.
    """
    known = kind.__optional_keys__
    for name in options.keys() - known:
        suspected = suspected_name(name, known)
        advice = f"Did you mean {suspected}?" if suspected else f"Use {', '.join(sorted(known))}"
        raise TypeError(f"unexpected keyword argument {name!r}. {advice}")
    return [
        (name, _sloppy_quorum(value) if name == "sloppy_quorum" else value)
        for name, value in options.items()
        if name not in _NO_PARAMETERS and value is not None
    ]


def _sloppy_quorum(value: object) -> object:
    """The server checks all values but this one, which it ignores unless it is true or false."""
    if isinstance(value, int):
        return bool(value)
    if str(value).lower() not in ("true", "false", "default"):
        warn(f"sloppy_quorum={value!r:.80} has no effect: it must be True or False")
    return value
