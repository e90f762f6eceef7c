"""Actors: the random ids from which this process mints dots, the (actor, counter) of each write.

Two rules keep dots safe. First, a dot never identifies two writes. Second, a dot is never minted
from a state that lacks an earlier dot of the same actor. A clock has one counter per actor, which
means "seen up to here", so the later dot would mark the earlier value as superseded (see
`core/versioning/siblings.py`; Riak lost data this way in the kv679 family of bugs).

A process that may have lost a key's state therefore takes a new random actor. So does a new
process, whose disk may have lost its log tail or been restored from a snapshot. The exception is a
planned restart, after which a peer confirms the previous actor (`node/stores/actor_tickets.py`).

An actor costs 20 bytes in the clock of each key that it writes, so a new one is taken only when
state may have been lost, not for each write.

An actor has these eight bytes:

    4  random
    2  a checksum of those four and of its cluster, node and region
    2  random; in a region, a checksum of the first six and the region's id

The region checksum lets a coordinator distinguish the dots of other regions from those of its own
(`node/updates/update.py`). The node checksum lets anyone who knows the members find an
actor's node (`core/reports/dots.py`). With M members, M in 65,536 actors match a member by chance
(twice as many in a region). Reports then show them without a node or, if they belong to no member,
with a wrong one, and the check for copied lists (`core/datatypes/lists.py`) accepts them.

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
from typing import Final, NamedTuple

from dynamo.core.ids import ACTOR_BYTES, Actor
from dynamo.core.versioning.siblings import Context

_CHECKSUM_BYTES: Final = 2
_RANDOM_PREFIX_BYTES: Final = 4

KEPT_DOTS_MAX: Final = 2**34
"""An actor with more dots is replaced at the next restart, long before any counter limit."""


def make_actor_for_node(drawn: bytes, owner: str, region: str) -> Actor:
    """Make an actor from random bytes, with the checksum of `owner`, which is "cluster/node"."""
    start = drawn[:_RANDOM_PREFIX_BYTES]
    checksum = blake2s(start + f"{owner}/{region}".encode(), digest_size=_CHECKSUM_BYTES).digest()
    return Actor(start + checksum + drawn[-_CHECKSUM_BYTES:])


def make_actor_for_region(drawn: bytes, region: str) -> Actor:
    """Make an actor id that shows its region: random bytes, then a checksum of the region's id."""
    start = drawn[:-_CHECKSUM_BYTES]
    return Actor(start + blake2s(start + region.encode(), digest_size=_CHECKSUM_BYTES).digest())


class RetiredActor(NamedTuple):
    """An actor that no longer mints dots, with the state that another process needs to resume."""

    actor: Actor
    minted_count: int
    region: str


class DotGenerator:
    """Mints dots for the current actor.

    Attributes:
        actor: the current actor.
        process_id: random bytes that identify this process. An actor does not, because it can
            outlive a process.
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
        self._is_provisional = False
        self.renew_actor()
        self.process_id = bytes(self.actor)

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
        if self._is_provisional:
            self.renew_actor()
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
        self._is_provisional = False

    @property
    def is_worth_keeping(self) -> bool:
        """Whether this process owns an actor that has been used and is far from exhausted."""
        return not self._is_provisional and 0 < self._minted_count <= KEPT_DOTS_MAX

    def retire_actor(self) -> RetiredActor | None:
        """Switch to a new actor, and return the old one if it is worth keeping."""
        retired = RetiredActor(self.actor, self._minted_count, self._region)
        is_worth_keeping = self.is_worth_keeping
        self.renew_actor()
        return retired if is_worth_keeping else None

    def resume_provisionally(self, retired: RetiredActor) -> None:
        """Adopt an earlier process's actor. A write before its confirmation takes a new one."""
        self.actor, self._minted_count, self._region = retired
        self._is_provisional = True

    def settle_provisional_actor(self, is_confirmed: bool) -> bool:
        """Keep or replace the provisional actor, if it is still current. Returns True if kept."""
        if self._is_provisional and not is_confirmed:
            self.renew_actor()
        is_kept = self._is_provisional
        self._is_provisional = False
        return is_kept

    def draw_extra_actor(self) -> Actor:
        """Create an extra actor id for this node, e.g. to write a key that it has no copy of."""
        drawn = self._draw_actor()
        assert len(drawn) == ACTOR_BYTES, drawn
        return make_actor_for_node(drawn, self._owner, self._region)
