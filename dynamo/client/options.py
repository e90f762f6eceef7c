"""The keyword arguments of requests for a key, and the query parameters that they become."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TypedDict, TypeVar, cast

from dynamo.client.paths import Option, Quorum
from dynamo.client.sessions import Session
from dynamo.core.support.typos import suggested_name
from dynamo.errors import BadRequest


class KeyOptions(TypedDict, total=False):
    """Keyword options for key requests. An omitted option defaults to the bucket's property.

    Attributes:
        sloppy_quorum: Whether stand-in (fallback) nodes count towards the quorum.
        timeout_s: The time limit for all attempts together. Defaults to the client's.
        session: Makes reads reflect everything that this session has already written or read.
        request_id: An ID under which the nodes log the request.
    """

    sloppy_quorum: bool | None
    timeout_s: float | None
    session: Session | None
    request_id: str | None


class ReadOptions(KeyOptions, total=False):
    """Keyword options of a read.

    Attributes:
        r: The number of replicas that must respond.
        pr: The number of primaries that must respond.
        node_confirms: The number of distinct machines that must respond.
        basic_quorum: Whether to report a key as missing as soon as a majority does.
        notfound_ok: Whether a replica that lacks the key counts towards `r`.
    """

    r: Quorum | None
    pr: Quorum | None
    node_confirms: Quorum | None
    basic_quorum: bool | None
    notfound_ok: bool | None


class GetOptions(ReadOptions, total=False):
    """Keyword options of a read that reports whether a key exists.

    Attributes:
        allow_partial: Whether to report a key as missing even if only stand-ins responded, instead
            of raising `QuorumError`. The result's `reached_primary` is then False.
    """

    allow_partial: bool | None


class WriteOptions(KeyOptions, total=False):
    """Keyword options of a write.

    Attributes:
        w: The number of replicas that must acknowledge the write.
        pw: The number of primaries that must acknowledge it.
        dw: The number of replicas that must store it durably.
        node_confirms: The number of distinct machines that must acknowledge it.
    """

    w: Quorum | None
    pw: Quorum | None
    dw: Quorum | None
    node_confirms: Quorum | None


class ConditionOptions(WriteOptions, total=False):
    """Keyword options of a write that can have a condition.

    Attributes:
        sloppy_condition: Whether a conditional write uses its usual quorums instead of a majority
            of the primaries. Each side of a network partition can then have a winner.
        r: The number of replicas that must respond if the write reads the key first, as a
            conditional write and a delete without a context do.
        pr: The number of primaries that must respond to that read.
    """

    sloppy_condition: bool | None
    r: Quorum | None
    pr: Quorum | None


class DeleteOptions(ConditionOptions, total=False):
    """Keyword options of a delete."""


class StoreOptions(WriteOptions, total=False):
    """Keyword options of a write that stores a value.

    Attributes:
        ttl_s: The number of seconds until the value expires, or 0 for no expiry.
        ttl_jitter: The fraction by which to randomize `ttl_s`. For example, 0.1 turns 60 seconds
            into a TTL between 54 and 66 seconds.
        as_object: Whether a put may store a plain object in a Redis database, where Redis clients
            cannot read it.
    """

    ttl_s: float | None
    ttl_jitter: float | None
    as_object: bool | None


class PutOptions(StoreOptions, ConditionOptions, total=False):
    """Keyword options of a put.

    Attributes:
        keep: The attributes to keep from the values that the put replaces: `"all"`, or a list of
            `"ttl"`, `"indexes"`, `"metadata"` and `"links"`. Items such as `"-indexes.user_bin"`
            exclude an index field or a metadata name. With the TTL, `ttl_s` applies only to a new
            key.
        rewrite: Whether to encode a value that was read as if it were new, without its stored
            digits, undeclared fields and content type.
    """

    keep: str | Sequence[str] | None
    rewrite: bool | None


class UpdateOptions(ReadOptions, StoreOptions, total=False):
    """Keyword options of an operation that reads a key and then writes it."""


class LoadOptions(UpdateOptions, ConditionOptions, total=False):
    """Keyword options of `get_or_load`."""


_O = TypeVar("_O", bound=KeyOptions)

_NO_PARAMETERS = frozenset({"timeout_s", "session", "request_id", "allow_partial", "rewrite"})


def check_options(options: KeyOptions, kind: type[KeyOptions]) -> None:
    """Check that the TypedDict `kind` declares each of the `options`.

    Raises:
        TypeError: an option is unknown, as for any unknown keyword argument.
        BadRequest: `session` is not a `Session`.
    """
    known = kind.__annotations__.keys()
    for name in options.keys() - known:
        suspected = suggested_name(name, known)
        advice = f"Did you mean {suspected}?" if suspected else f"Use {', '.join(sorted(known))}"
        raise TypeError(f"unexpected keyword argument {name!r}. {advice}")
    if not isinstance(options.get("session"), Session | None):
        raise BadRequest(
            "session must be a Session; use `Session(token)` to create one from a token"
        )


def options_declared_by(options: KeyOptions, kind: type[_O]) -> _O:
    """The subset of `options` that `kind` declares."""
    known = kind.__annotations__.keys()
    return cast("_O", {name: value for name, value in options.items() if name in known})


def query_parameters_of(options: KeyOptions, kind: type[KeyOptions]) -> list[Option]:
    """The query parameters for `options`, after `check_options`."""
    check_options(options, kind)
    return [
        (name, _CONVERSIONS[name](value) if name in _CONVERSIONS else value)
        for name, value in options.items()
        if name not in _NO_PARAMETERS and value is not None
    ]


def keeps_ttl(options: Mapping[str, object]) -> bool:
    """Whether a put with these options keeps the expiry of the values that it replaces."""
    keep = options.get("keep")
    return keep is not None and not {"ttl", "all"}.isdisjoint(_keep_text(keep).split(","))


def _keep_text(keep: object) -> str:
    if isinstance(keep, str):
        return keep
    if not isinstance(keep, Collection) or not all(isinstance(item, str) for item in keep):
        raise BadRequest(f'keep must be "all" or a list such as ["ttl"], got {keep!r:.80}')
    return ",".join(keep)


def _sloppy_quorum(value: object) -> object:
    """Validate `sloppy_quorum`. The server accepts only "true" and "false", and not 1 and 0."""
    if isinstance(value, int):
        return bool(value)
    if str(value).lower() not in ("true", "false", "default"):
        raise BadRequest(f"sloppy_quorum must be True or False, got {value!r:.80}")
    return value


_CONVERSIONS: Mapping[str, Callable[[object], object]] = {
    "sloppy_quorum": _sloppy_quorum,
    "keep": lambda keep: _keep_text(keep) or None,
}
