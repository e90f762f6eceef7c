"""Actors: the random ids from which this process mints dots, the (actor, counter) of each write.

Two rules keep dots safe. First, a dot never identifies two writes. Second, a dot is never minted
from a state that lacks an earlier dot of the same actor. A clock has one counter per actor, which
means "seen up to here", so the later dot would mark the earlier value as superseded (see
`core/versioning/siblings.py`; Riak lost data this way in the kv679 family of bugs).

Every new process, and any process that may have lost a key's state, therefore takes a new random
actor. The current actor is never persisted, so it cannot be reused after a lost log tail, a wiped
disk or a restore from backup. A persistent count of process starts would be rolled back with the
disk, and would then repeat.

An actor costs 20 bytes in the clock of each key that it writes, so a new one is taken only when
state may have been lost, not for each write.

An actor has these eight bytes:

    4  random
    2  a checksum of those four and of its cluster, node and region
    2  random; in a region, a checksum of the first six and the region's id

The region checksum lets a coordinator distinguish the dots of other regions from those of its own
(`node/extensions/updates/update.py`). The node checksum lets anyone who knows the members find an
actor's node (`core/reports/dots.py`). Only reports do that: with M members, M in 65,536 actors
match a member by chance (twice as many in a region), and are then shown without a node or, if they
belong to no member, with a wrong one.

The checksum is short because it takes the place of random bits. Two actors of the same node collide
with a probability of 2^-48, or 2^-32 if they end in a region's checksum: once in a million nodes
that take 100 actors each. Actors that are created to write just one key are far more numerous, and
always have 48 random bits.

A touch (a change of expiry, `core/objects/touches.py`) derives its actor id by adding a counter to
its node's actor id. Its node can still be identified until that addition carries into the checksum
bytes. The actors of imports and restores belong to no node.
"""

from collections.abc import Callable
from hashlib import blake2s
from typing import Final

from dynamo.core.ids import ACTOR_BYTES, Actor
from dynamo.core.versioning.siblings import Context

_CHECKSUM_BYTES: Final = 2
_RANDOM_PREFIX_BYTES: Final = 4


def make_actor_for_node(drawn: bytes, owner: str, region: str) -> Actor:
    """Make an actor from random bytes, with the checksum of `owner`, which is "cluster/node"."""
    start = drawn[:_RANDOM_PREFIX_BYTES]
    checksum = blake2s(start + f"{owner}/{region}".encode(), digest_size=_CHECKSUM_BYTES).digest()
    return Actor(start + checksum + drawn[-_CHECKSUM_BYTES:])


def make_actor_for_region(drawn: bytes, region: str) -> Actor:
    """Make an actor id that shows its region: random bytes, then a checksum of the region's id."""
    start = drawn[:-_CHECKSUM_BYTES]
    return Actor(start + blake2s(start + region.encode(), digest_size=_CHECKSUM_BYTES).digest())


class DotGenerator:
    """Mints dots for the current actor.

    Attributes:
        actor: the current actor.
    """

    def __init__(self, draw: Callable[[], bytes], owner: str = "") -> None:
        """Create the first random actor id.

        Args:
            draw: returns `ACTOR_BYTES` random bytes.
            owner: "cluster/node"; each actor gets a checksum of it, by which reports find its node.
        """
        self._owner = owner
        self._draw_actor = draw
        self.actor = Actor(b"")
        self._minted_count = 0
        self._region = ""
        self.renew_actor()

    def enter_region(self, region: str) -> None:
        """From now on, mint dots only with actors that are marked with this region id."""
        if region != self._region:
            self._region = region
            self.renew_actor()

    def next_dot(self) -> tuple[Actor, int]:
        """Take the next dot for a write.

        Returns the actor and its number of earlier dots, for `Siblings.write`.

        A write that then fails leaves a harmless gap.
        """
        minted_count = self._minted_count
        self._minted_count = minted_count + 1
        return self.actor, minted_count

    def could_have_issued(self, context: Context) -> bool:
        """Whether the current actor's counter in `context` is one that it may have issued.

        If not, a client forged the context. A later write by a node that has no copy of the key
        could get a dot that the forged context covers, and would then count as already replaced.
        """
        return context.get(self.actor, 0) <= self._minted_count

    def renew_actor(self) -> None:
        """Switch to a new random actor id.

        Call it when this node may have lost a key's state that holds dots of the current actor.
        """
        drawn = self.draw_extra_actor()
        self.actor = make_actor_for_region(drawn, self._region) if self._region else drawn
        self._minted_count = 0

    def draw_extra_actor(self) -> Actor:
        """Create an extra actor id for this node, e.g. to write a key that it has no copy of."""
        drawn = self._draw_actor()
        assert len(drawn) == ACTOR_BYTES, drawn
        return make_actor_for_node(drawn, self._owner, self._region)
