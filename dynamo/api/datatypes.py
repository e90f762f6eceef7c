"""Reads and updates of data types. `objects.py` describes the arguments, and handles deletes."""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from dynamo.api.buckets import BucketService
from dynamo.api.contexts import context_for_key, key_hash_for
from dynamo.api.expiry import expires_at_ms
from dynamo.api.objects import ObjectService
from dynamo.api.retries import write_once
from dynamo.core.buckets.properties import NO_OPTIONS, Properties, RequestOptions
from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.join import plain_object_placeholder
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, MemberQuery, MemberQueryResult
from dynamo.core.datatypes.members.selector import select_members
from dynamo.core.datatypes.operations import (
    ReadKey,
    Refusal,
    Update,
    is_plain_set,
    require_scripts_within_size,
    touch_with_remaining_ttl,
)
from dynamo.core.encoding.codec import bind_context_to_key, encode_context
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum, do_quorums_overlap
from dynamo.core.quorums.replication import NORMAL_REPLICATION, Replication
from dynamo.core.retries.attempts import Attempt
from dynamo.core.versioning.siblings import WHOLE_CONTEXT_ACTORS_MAX, Context
from dynamo.errors import BadRequest, DynamoError, NotPresent, OutcomeUnknown, QuorumError
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates.coordinator import AppliedUpdate
from dynamo.node.updates.request import AnyUpdateRequest

_RESULTS = attrgetter("results")


class DatatypeView(NamedTuple):
    """The result of reading a data type.

    Attributes:
        content: None if the key is missing, deleted or expired, or if it was not requested.
        seen: the key's version vector, which covers all its dots.
        left_ms: the time until it expires; None if it does not.
        selected: the members that the query selected, if `content` does not have all. If the query
            matched too many members, `content` has none.
    """

    content: Content | None
    seen: Context
    left_ms: int | None = None
    replication: Replication = NORMAL_REPLICATION
    selected: MemberQueryResult | None = None

    @property
    def context(self) -> Context:
        """The causal context of this read. A removal that sends it spares members added since.

        A long context is cut down to the actors that occur in the content.
        """
        if self.content is None or len(self.seen) <= WHOLE_CONTEXT_ACTORS_MAX:
            return self.seen
        root = self.content.root
        if self.selected is not None and len(self.selected.members) < self.selected.size:
            return self.seen
        actors = {entry.actor for node in (root, *root.descendants()) for entry in node.entries}
        return {actor: counter for actor, counter in self.seen.items() if actor in actors}


class DatatypeService:
    """Requests for single keys of data types.

    All raise `UnknownBucketType`, `QuorumTooLarge`, and what `Coordinator` raises.
    """

    def __init__(self, node: Node, buckets: BucketService, objects: ObjectService) -> None:
        self._node = node
        self._properties = buckets.properties
        self._objects = objects

    def encoded_context(self, key: Key, found: DatatypeView) -> bytes:
        """The encoded context of `found`, bound to `key`, as it is sent to the client."""
        return bind_context_to_key(encode_context(found.context), key_hash_for(key))

    async def read(
        self,
        key: Key,
        options: RequestOptions,
        scope: RequestScope,
        query: MemberQuery = EVERY_MEMBER,
    ) -> DatatypeView:
        """Read a data type, with the members that `query` selects.

        For a key that holds only plain objects, the content has the kind `OBJECT`.
        """
        view = await self._objects.get(key, options, scope, query)
        content = view.content
        selected = view.selected
        if selected is not None:  # the caller renders these members of a large collection at once
            await self._node.ctx.work_budget.new_share(scope.timeout_s).spend(len(selected.members))
        if content is not None and selected is None and query is not EVERY_MEMBER:
            selected = select_members(content.root, content.kind, query)
            content = selected.content_with_selected(content)
        if content is None and view.exists:
            content = plain_object_placeholder([value for _, value in view.values], view.now_ms)
        at_ms = None if content is None else content.expires_at_ms
        return DatatypeView(
            content,
            view.state.version_vector(),
            self._left_ms(at_ms),
            Replication(is_from_stand_ins=view.is_from_stand_ins),
            selected,
        )

    def update(
        self, key: Key, update: Update, options: RequestOptions, timeout_s: float
    ) -> AnyUpdateRequest:
        """Make the request that applies an update. Its result is a list, one item per operation.

        One node, while it is reachable, orders the updates of a key, so that two INCRs do not
        return the same number. An update that only overwrites (a plain SET) needs no order, so any
        primary may coordinate it if the read and write quorums overlap. The bucket's TTL is not
        applied.
        """
        if len(update.operations) > 1:
            require_scripts_within_size(update.operations)
        read, write = _update_quorums(self._properties(key.bucket_type, key.bucket), options)
        # In an ordered (linearizable) Redis database, the coordinator itself decides whether the
        # update must go through the key's first primary.
        needs_first_primary = False
        if options is not NO_OPTIONS or key[:2] not in self._node.modes.ordered:
            overwrites = all(map(is_plain_set, update.operations))
            needs_first_primary = not (overwrites and do_quorums_overlap(read, write))
        request: AnyUpdateRequest = self._node.coordinator.update(
            key,
            update,
            read,
            write,
            RequestScope(timeout_s),
            needs_first_primary=needs_first_primary,
        )
        request.make_result = _RESULTS
        return request

    def combine_updates(
        self, first: AnyUpdateRequest, later: Iterable[AnyUpdateRequest]
    ) -> AnyUpdateRequest:
        """Return one request that combines `first` with as many `later` updates of its key as fit.

        Starts none of the updates. See `UpdateGrouper.combine_updates`.
        """
        return self._node.coordinator.groups.combine_updates(first, later)

    async def apply_operations(
        self,
        key: Key,
        update: Update,
        options: RequestOptions,
        scope: RequestScope,
        *,
        return_content: bool = False,
        attempt: Attempt | None = None,
    ) -> DatatypeView:
        """Apply all operations or none.

        If the request or the bucket has a TTL, the key's time to live starts again.

        Raises:
            NotPresent: something that must exist is missing.
            BadRequest: an operation is refused for another reason, or the key would grow beyond a
                limit.
            OutcomeUnknown: a copy of this attempt may have been applied already.
        """
        node = self._node
        properties = self._properties(key.bucket_type, key.bucket)
        if attempt is not None:
            apply = partial(
                self.apply_operations, key, update, options, return_content=return_content
            )
            return await write_once(node, key, attempt, scope, apply, read=properties.read_quorum())
        at_ms = expires_at_ms(node, properties, options)
        operations = update.operations
        if return_content:
            operations += (ReadKey(EVERY_MEMBER),)
        if is_touched := at_ms is not None or options.ttl_s == 0:
            operations += (touch_with_remaining_ttl(at_ms, node.cluster_ms()),)
        known = (
            {}
            if scope.session is None
            else scope.session.context_with_session_dots(node.view.generations.encode_key(key), {})
        )
        context = None if update.context is None else dict(context_for_key(key, update.context))
        change = Update(operations, context, is_atomic=True)
        deadline_s = node.ctx.clock_s() + scope.timeout_s
        read, write = _update_quorums(properties, options)
        while True:
            request = node.coordinator.update(key, change, read, write, scope)
            # Assume that a primary answers. If this node coordinates the read, it replaces the 1
            # with the number of primaries that answered.
            request.primaries = 1
            try:
                applied = await request
                break
            except QuorumError as error:
                # The part of R that follows from the built-in `dw` must not cause a failure either.
                is_optional = options.r is None and read.r > write.required_acks
                if not (is_optional and error.what == "R" and error.definite):
                    raise
            read = replace(read, r=read.r - 1)
            scope = scope.with_timeout(deadline_s - node.ctx.clock_s())
        replication = request.replication(is_read_from_stand_ins=not request.primaries)
        _raise_refusal(applied, by_stand_ins=replication.is_from_stand_ins)
        if not return_content:
            return DatatypeView(None, {}, self._left_ms(at_ms), replication)
        looked = applied.results[len(update.operations)]
        seen = applied.version_vector()
        content = looked.found
        selected = looked.selected_members(EVERY_MEMBER)
        if content is not None and selected is not None:
            content = selected.content_with_selected(content)
        if content is not None and not is_touched:
            at_ms = content.expires_at_ms
        if all(seen.get(actor, 0) >= counter for actor, counter in known.items()):
            return DatatypeView(content, seen, self._left_ms(at_ms), replication, selected)
        try:  # the session has seen writes that the coordinator lacks, so read the key again
            found = await self.read(
                key, options, RequestScope(scope.timeout_s, session=scope.session)
            )
            replication = request.replication(
                is_read_from_stand_ins=found.replication.is_from_stand_ins
            )
            return found._replace(replication=replication)
        except DynamoError as error:
            unknown = OutcomeUnknown(f"the update was stored, but its key cannot be read: {error}")
            unknown.acks = applied.acks
            raise unknown from error

    def _left_ms(self, at_ms: int | None) -> int | None:
        return None if at_ms is None else max(at_ms - self._node.cluster_ms(), 0)


def _update_quorums(
    properties: Properties, options: RequestOptions
) -> tuple[ReadQuorum, WriteQuorum]:
    """The quorums of an update. Unless the request sets them, R and PR are capped at W and PW.

    Raises:
        BadRequest: the bucket keeps no siblings, so a delete would drop what it has not seen.
    """
    if properties.conflicts is not Conflicts.SIBLINGS:
        raise BadRequest(
            "this bucket does not keep siblings, so it cannot merge updates: set allow_mult to true"
            " and last_write_wins to false"
        )
    read = properties.read_quorum(options)
    write = properties.write_quorum(options)
    if options.r is None and read.r > write.awaited_acks:
        read = replace(read, r=write.awaited_acks)
    if options.pr is None and read.pr > write.pw:
        read = replace(read, pr=write.pw)
    return read, write


def _raise_refusal(applied: AppliedUpdate, by_stand_ins: bool) -> None:
    for result in applied.results:
        if result.refusal is Refusal.NOT_PRESENT:
            error = NotPresent(f"{result.reason}; pass the context from a read to avoid this error")
            error.is_from_stand_ins = by_stand_ins
            raise error
        if result.refusal is not None:
            raise BadRequest(result.reason)
