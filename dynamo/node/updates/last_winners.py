"""Makes a coordinator check each conditional write against the key's last successful one.

The coordinator's own copy usually has that write. But if its disk has refused the write, it may be
only on stand-ins, which a read does not ask while the primaries answer. So the coordinator
remembers the dot of each key's last successful conditional write (its *winner*), and searches for
that write as a read with a session token does.
"""

from collections import OrderedDict
from contextlib import suppress
from typing import Final, NamedTuple

from dynamo.core.encoding.codec import encode_context
from dynamo.core.encoding.session_tokens import SessionEntry
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import BallotTooLow, DeadlineExceeded
from dynamo.node.context import NodeContext
from dynamo.node.requests.reads.session_search import SessionSearch
from dynamo.node.updates.request import AnyUpdateRequest, UpdateAttempt
from dynamo.rpc.messages.replicas import LastWinnerReply

KEYS_MAX: Final = 2**14
"""The most keys whose last successful conditional write is remembered, in about 400 bytes each."""


class _Winner(NamedTuple):
    """The dot of a successful conditional write, and its attempt for as long as that is running."""

    dot: Context
    running: UpdateAttempt | None


class LastConditionalWrites:
    """The last conditional write that this node has made, for recent keys of ordinary buckets."""

    def __init__(self, ctx: NodeContext, search: SessionSearch) -> None:
        self._clock_s = ctx.clock_s
        self._search = search
        self._by_key_hash: OrderedDict[int, _Winner] = OrderedDict()

    def last_winner_of(self, key: bytes) -> LastWinnerReply:
        """The last winner of an encoded key, as a reply to another coordinator."""
        dot, running = self._by_key_hash.get(hash(key), _Winner({}, None))
        return LastWinnerReply(encode_context(dot), running is not None)

    def record(self, request: AnyUpdateRequest, state: Siblings) -> None:
        """Note that a write's condition has held, and that `state` is about to be sent."""
        if (actor := request.attempt.minted_by) is None:
            return
        winners = self._by_key_hash
        name = hash(request.encoded)
        winners[name] = _Winner({actor: state.entries[actor][0]}, request.attempt)
        winners.move_to_end(name)
        if len(winners) > KEYS_MAX:
            winners.popitem(last=False)

    def record_end(self, request: AnyUpdateRequest) -> None:
        """Note that a conditional write has ended. Later writes of the key may then search for it.

        A search from now on finds the write, unless no node has stored it.
        """
        winner = self._by_key_hash.get(name := hash(request.encoded))
        if winner is not None and winner.running is request.attempt:
            self._by_key_hash[name] = _Winner(winner.dot, None)

    def require_last_write_seen(self, request: AnyUpdateRequest, state: Siblings) -> None:
        """Raise `BallotTooLow`, for a retry, if `state` lacks the key's last conditional write."""
        winner = self._by_key_hash.get(hash(request.encoded))
        if winner is not None and not state.clock().has_seen(winner.dot):
            request.has_missed_winner = True
            raise BallotTooLow("an earlier conditional write to the key has not been stored yet")

    async def fetch_and_merge_last_write(self, request: AnyUpdateRequest, until_s: float) -> None:
        """Merge the key's last conditional write into `request.state`.

        If no node returns that write in time, it is forgotten.
        """
        winner = self._by_key_hash.get(name := hash(request.encoded))
        if winner is None or winner.running or request.state.clock().has_seen(winner.dot):
            return
        await self.search_and_merge_write(request, winner.dot, until_s)
        is_lost = not request.state.clock().has_seen(winner.dot)
        if is_lost and self._by_key_hash.get(name) is winner:
            del self._by_key_hash[name]

    async def search_and_merge_write(
        self, request: AnyUpdateRequest, dot: Context, until_s: float
    ) -> None:
        """Merge the write with this dot into `request.state`, if any node returns it in time."""
        until_s = self._clock_s() + (until_s - self._clock_s()) / 3
        with suppress(DeadlineExceeded):
            found = await self._search.search_this_region(
                request.encoded, SessionEntry(dot, 0), until_s
            )
            request.state = request.state.merge(found)
