"""Runs the page's gets, puts and deletes, and gives the equivalent shell command for each."""

import shlex
from collections.abc import Sequence
from functools import partial
from typing import Annotated, Final, Literal

from msgspec import Meta, Raw, Struct
from msgspec.structs import replace

from chaos.demo.consistent_type import CONSISTENT_TYPE
from chaos.demo.page.sequence import Diagram, build_diagram
from dynamo.client.buckets import BucketClient, OnReceipt
from dynamo.client.client import Client
from dynamo.client.errors import ConditionFailed, Lost, NoAnswer, Unreachable
from dynamo.client.options import KeyOptions
from dynamo.client.values import Context
from dynamo.core.encoding.codec import encode_context
from dynamo.core.receipts import Receipt, encode_receipt
from dynamo.errors import DeadlineExceeded, DynamoError

VALUE_CHARACTERS_MAX: Final = 60
DISPLAYED_SIBLINGS_MAX: Final = 6
_TEXT: Final = "text/plain; charset=utf-8"
_TIMEOUT_S: Final = 5.0

NOTHING_SEEN: Final = Context(encode_context({}))
"""The context of a client that has not seen a key. A write with it replaces no value."""

_Name = Annotated[str, Meta(min_length=1, max_length=200)]


class DemoKey(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A key of the default bucket type, or of the demo's consistent one."""

    bucket: _Name
    key: _Name
    consistent: bool = False

    def open_bucket(self, client: Client, on_receipt: OnReceipt | None = None) -> BucketClient:
        """Return this client's handle for the key's bucket."""
        bucket_type = CONSISTENT_TYPE if self.consistent else "default"
        return client.bucket(self.bucket, bucket_type=bucket_type, on_receipt=on_receipt)


class DemoRequest(DemoKey, frozen=True, kw_only=True):
    """A request through one node. The fields are the arguments of `dynamo get` and `dynamo put`."""

    action: Literal["get", "put", "delete"]
    node: str
    value: Annotated[str, Meta(max_length=1000)] = ""
    context: str | None = None
    strict: bool = False
    if_absent: bool = False
    sloppy_condition: bool = False
    r: Annotated[int, Meta(ge=1)] | None = None
    w: Annotated[int, Meta(ge=1)] | None = None

    @property
    def command(self) -> str:
        """The same request as a shell command."""
        names = [self.bucket, self.key, *([self.value] if self.action == "put" else [])]
        options = ["--node", self.node]
        if self.strict:
            options.append("--strict")
        if self.if_absent:
            options.append("--if-absent")
        if self.sloppy_condition:
            options.append("--sloppy-condition")
        if self.consistent:
            options += ["--type", CONSISTENT_TYPE]
        if self.action != "get":
            options += ["--context", self.context] if self.context else []
        elif not self.strict:
            options.append("--clocks")
        if self.r and self.action != "put":
            options += ["-r", str(self.r)]
        if self.w and self.action != "get":
            options += ["-w", str(self.w)]
        looks_like_option = any(name.startswith("-") for name in names)
        words = [*options, "--", *names] if looks_like_option else [*names, *options]
        return shlex.join(["dynamo", self.action, *words])


class CommandResult(Struct, frozen=True):
    """A shell command and a one-line result.

    Attributes:
        is_unknown: the request failed without a verdict: a read got no answer, or a write may
            still take effect.
        advice: an explanation or a next step, which the diagram omits.
        values: the complete values that a read returned.
        context: the context that a read or a put returned; after a failed read, `NOTHING_SEEN`.
        trace: the request trace, in the format of `X-Dynamo-Replicas`.
        diagram: the sequence diagram of `trace`.
    """

    command: str
    message: str
    failed: bool = False
    condition_failed: bool = False
    is_unknown: bool = False
    advice: str = ""
    values: Sequence[str] = ()
    context: str | None = None
    trace: Raw | None = None
    diagram: Diagram | None = None


def shorten_value(body: bytes) -> str:
    """A value as text for display, cut to `VALUE_CHARACTERS_MAX` characters."""
    text = body[: 4 * VALUE_CHARACTERS_MAX + 1].decode(errors="replace")
    return text if len(text) <= VALUE_CHARACTERS_MAX else f"{text[:VALUE_CHARACTERS_MAX]}…"


async def send_key_request(client: Client, asked: DemoRequest) -> CommandResult:
    """Send a traced request. An error is returned as a failed result, for the page to display."""
    receipts: list[Receipt] = []
    try:
        result = await _send(asked.open_bucket(client, receipts.append), asked)
    except ConditionFailed:
        is_create = asked.if_absent or not asked.context
        cause = "already exists" if is_create else "has changed since the last Get"
        message = f"Rejected: the key {cause}."
        result = CommandResult(asked.command, message, failed=True, condition_failed=True)
    except DynamoError as error:
        result = _describe_failure(asked, error)
        if asked.action == "get" and not asked.consistent:
            result = replace(result, context=str(NOTHING_SEEN))
    receipt = receipts[-1] if receipts else None
    return replace(
        result,
        trace=None if receipt is None else Raw(encode_receipt(receipt)),
        diagram=build_diagram(
            asked.action, asked.node, receipt, result.message, failed=result.failed
        ),
    )


def _describe_failure(asked: DemoRequest, error: DynamoError) -> CommandResult:
    failure = partial(CommandResult, asked.command, failed=True)
    advice = "If it is paused or down, click its start button, or choose another node."
    if isinstance(error, Unreachable):
        return failure(f"Not sent: {asked.node} is not accepting connections.", advice=advice)
    unknown = "The value is not known"
    if asked.action != "get":
        unknown = "Nothing was written" if error.definite else "The write may still take effect"
    if isinstance(error, NoAnswer | Lost):
        return failure(f"{asked.node} did not respond. {unknown}.", is_unknown=True, advice=advice)
    if not error.definite or (asked.action == "get" and isinstance(error, DeadlineExceeded)):
        return failure(f"{unknown}: {error}", is_unknown=True)
    return failure(f"Rejected: {error}")


async def _send(bucket: BucketClient, asked: DemoRequest) -> CommandResult:
    # Writes set `dw` too, like the command that the page displays.
    key = asked.key
    r = asked.r
    w = asked.w
    how = KeyOptions(sloppy_quorum=False if asked.strict else None, timeout_s=_TIMEOUT_S)
    context = Context.parse(asked.context) if asked.context else None
    if asked.action == "put":
        body = asked.value.encode()
        stored = await bucket.put_returning(
            key,
            body,
            content_type=_TEXT,
            context=context,
            if_none_match=asked.if_absent,
            sloppy_condition=asked.sloppy_condition or None,
            w=w,
            dw=w,
            **how,
        )
        where = "" if stored.reached_primary else " (Only stand-ins stored it.)"
        token = None if stored.context is None else str(stored.context)
        advice = ""
        if len(stored.siblings) > 1:
            advice = (
                f"The key now has {len(stored.siblings)} siblings, because a Put replaces only the"
                " values that the last Get returned. To replace them all, Get and then Put."
            )
        return CommandResult(asked.command, f"Stored.{where}", advice=advice, context=token)
    if asked.action == "delete":
        existed = await bucket.delete(key, context=context, r=r, w=w, dw=w, **how)
        return CommandResult(asked.command, "Deleted." if existed else "Not found.")
    found = await bucket.get(key, r=r, allow_partial=True, **how)
    texts = sorted(
        "(deleted)" if sibling.deleted else shorten_value(sibling.body)
        for sibling in found.siblings[:DISPLAYED_SIBLINGS_MAX]
    )
    message = " | ".join(texts) if found else "Not found."
    if len(found.siblings) > 1:
        message = f"{len(found.siblings)} siblings: {message}"
    if len(found.siblings) > DISPLAYED_SIBLINGS_MAX:
        message += " | …"
    if not found.reached_primary:
        message = f"{message if found else 'The value is not known.'} (Only stand-ins replied.)"
    values = sorted(value.body.decode(errors="replace") for value in found.values)
    token = None if found.context is None else str(found.context)
    return CommandResult(asked.command, message, values=values, context=token)
