"""PUT, POST and DELETE of an object. A write with conditions reads the object first."""

import asyncio

import msgspec
from msgspec.structs import replace

from dynamo.api.large_reads import VALUE_BYTES, LargeReads
from dynamo.core.buckets.properties import Properties
from dynamo.core.ids import Key
from dynamo.core.siblings import Siblings
from dynamo.errors import BadRequest, DeadlineExceeded
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.negotiation import choose, form_for, guards_write, unmet
from dynamo.http.parameters import Parameters
from dynamo.http.render import DRAWN_BITS, drawn, location
from dynamo.http.reply import (
    CONFLICT,
    DELETED,
    HTML,
    NOT_ACCEPTABLE,
    NOT_FOUND,
    PLAIN,
    PRECONDITION_FAILED,
    VARY,
    Reply,
    beyond_n,
    by_stand_ins,
    text,
    unknown_type,
)
from dynamo.http.request import Headers, Request
from dynamo.http.resources.object_view import ObjectView, lone_lines, siblings_reply, view_of
from dynamo.http.routes import Target
from dynamo.http.value_headers import (
    DESCRIBED_BYTES_MAX,
    IF_NOT_MODIFIED,
    Described,
    context_of,
    describe,
    is_media_type,
    links_of,
    value_bytes,
)
from dynamo.node.node import Node
from dynamo.node.requests.reads.read import ReadReport
from dynamo.node.requests.tracing import Trace

_PARTS_OR_TEXT = ("multipart/mixed", "text/plain")


class _Storing(msgspec.Struct, frozen=True):
    """What follows from the headers of a PUT or POST.

    Attributes:
        stored: the answer, unless the client asks for more.
    """

    described: Described
    is_acceptable: bool
    has_media_type: bool
    stored: Reply


def _storing(headers: Headers) -> _Storing:
    content_type = headers["Content-Type"]
    described = describe(headers, content_type)
    form = form_for(headers, (content_type,), has_encoding=bool(described.content_encoding))
    stored = Reply(204, f"Content-Type: {described.content_type}\r\n{VARY}")
    return _Storing(described, form is not None, is_media_type(content_type), stored)


class ObjectWrites:
    """Stores and deletes objects."""

    def __init__(self, node: Node, bodies: BodyReader, large: LargeReads) -> None:
        self._node = node
        self._bodies = bodies
        self._large = large

    async def store(
        self, request: Request, target: Target, wanted: Parameters, trace: Trace | None
    ) -> Reply:
        """PUT or POST of an object. If the path has no key, a random one is made."""
        headers = request.headers
        storing = request.derived[_storing]
        described = storing.described
        links = links_of([described.link_line], target) if described.link_line else ()
        context = context_of(headers)
        properties = self._node.properties.of((target.bucket_type, target.bucket))
        if properties is None:
            return unknown_type(target.bucket_type)
        try:
            quorum = properties.write_quorum(wanted.asked)
        except BadRequest as error:
            return beyond_n(error, PLAIN)
        if not storing.is_acceptable:
            return NOT_ACCEPTABLE
        timeout_s = wanted.within_s(self._node.config.request_timeout_s)
        if target.key and request.method in request.derived[_conditional_methods]:
            refusal, timeout_s = await self._check_conditions(
                request, target, wanted, properties, timeout_s, trace
            )
            if refusal is not None:
                return refusal
        if not storing.has_media_type:
            media_type = headers["Content-Type"].partition(";")[0]
            return text(
                415, f'"{media_type}" is not a valid media type for the Content-type header.\n'
            )
        body = self._bodies.whole(request)
        if body is None:
            body, timeout_s = await self._body(request, wanted, timeout_s)
        if isinstance(body, Reply):
            return body
        value = described.value(body, links, self._node.wall_ms())
        object_bytes_max = self._node.config.object_bytes_max
        may_be_too_large = described.indexes or len(body) > object_bytes_max - DESCRIBED_BYTES_MAX
        if may_be_too_large and (size := value_bytes(value)) > object_bytes_max:
            return text(413, f"an object has at most {object_bytes_max} bytes, got {size}\n")
        stored_at = target if target.key else replace(target, key=self._drawn().encode())
        key = Key(stored_at.bucket_type, stored_at.bucket, stored_at.key)
        if len(body) > VALUE_BYTES:
            self._large.note(key)
        written = await self._node.coordinator.put(
            key,
            value,
            context,
            quorum,
            properties.conflicts,
            timeout_s=timeout_s,
            return_state=wanted.return_body,
            trace=trace,
        )
        if written.state is None:
            reply = storing.stored
        else:
            reply = self._stored(request, stored_at, view_of(written.state, properties.conflicts))
        if target.key:
            return reply
        return reply._replace(status=201, head=f"Location: {location(stored_at)}\r\n{reply.head}")

    def _stored(self, request: Request, target: Target, view: ObjectView) -> Reply:
        """The answer to a write with `returnbody`, which is that of a read after it."""
        if len(view.values) > 1:
            form = choose(request.headers.get("Accept"), _PARTS_OR_TEXT) or "text/plain"
            return siblings_reply(view, target, form, self._drawn())
        value = view.values[0][1]
        head = lone_lines(view, target) + VARY
        return Reply(200 if value.body else 204, head, value.body)

    async def delete(
        self, request: Request, target: Target, wanted: Parameters, trace: Trace | None
    ) -> Reply:
        """DELETE of an object."""
        context = context_of(request.headers)
        properties = self._node.properties.of((target.bucket_type, target.bucket))
        if properties is None:
            return unknown_type(target.bucket_type)
        try:
            read_quorum, write_quorum = properties.delete_quorums(wanted.asked)
        except BadRequest as error:
            return beyond_n(error, HTML)
        timeout_s = wanted.within_s(self._node.config.request_timeout_s)
        if request.method in request.derived[_conditional_methods]:
            refusal, timeout_s = await self._check_conditions(
                request, target, wanted, properties, timeout_s, trace
            )
            if refusal is not None:
                return refusal
        report = ReadReport()
        deleted = await self._node.coordinator.delete(
            Key(target.bucket_type, target.bucket, target.key),
            context,
            read_quorum,
            write_quorum,
            properties.conflicts,
            timeout_s=timeout_s,
            trace=trace,
            report=report,
        )
        if deleted:
            return DELETED
        return NOT_FOUND if report.primaries else by_stand_ins(NOT_FOUND)

    async def _check_conditions(
        self,
        request: Request,
        target: Target,
        wanted: Parameters,
        properties: Properties,
        timeout_s: float,
        trace: Trace | None,
    ) -> tuple[Reply | None, float]:
        """Read the object and check the conditions of a write.

        Returns:
            The refusal if a condition does not hold, else None; and the time left in seconds.
        """
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + timeout_s
        report = ReadReport()
        state = await self._node.coordinator.get(
            Key(target.bucket_type, target.bucket, target.key),
            properties.read_quorum(wanted.asked),
            timeout_s=timeout_s,
            trace=trace,
            report=report,
        )
        view = view_of(state, properties.conflicts)
        refusal = None
        if _is_modified(request, view, state):
            refusal = CONFLICT
        elif unmet(request.headers, view.current, now_ms=self._node.wall_ms(), reading=False):
            refusal = PRECONDITION_FAILED
        if refusal is not None and not report.primaries:
            refusal = by_stand_ins(refusal)
        remaining_s = deadline_s - clock_s()
        if remaining_s <= 0:
            raise DeadlineExceeded(definite=True)
        return refusal, remaining_s

    async def _body(
        self, request: Request, wanted: Parameters, timeout_s: float
    ) -> tuple[bytes | Reply, float]:
        """The body, and the time left; the client's own timeout runs while the body arrives."""
        if wanted.timeout_ms is None:
            return await self._bodies.read(request), timeout_s
        clock_s = asyncio.get_running_loop().time
        deadline_s = clock_s() + timeout_s
        body = await self._bodies.read(request, within_s=timeout_s)
        # With 0 s left the coordinator refuses the write.
        return body, max(deadline_s - clock_s(), 0.0)

    def _drawn(self) -> str:
        return drawn(self._node.rng.getrandbits(DRAWN_BITS))


def _conditional_methods(headers: Headers) -> tuple[str, ...]:
    """The methods for which these headers are conditions."""
    if guards_write(headers):
        return ("PUT", "POST", "DELETE")
    return ("PUT",) if IF_NOT_MODIFIED in headers else ()


def _is_modified(request: Request, view: ObjectView, state: Siblings) -> bool:
    """Whether the header `X-Riak-If-Not-Modified` of a PUT names another version than the current.

    A tombstone is a version, too.
    """
    if request.method != "PUT":
        return False
    expected = context_of(request.headers, IF_NOT_MODIFIED)
    if expected is None:
        return False
    # Clients may still have a whole context from a release that did not shorten long ones.
    return not (view.values and expected in (state.context(), state.seen()))
