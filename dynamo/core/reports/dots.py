"""Shows dots and vector clocks with node names in place of actor ids (`versioning/actors.py`)."""

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from dynamo.core.conditional_order import TERM_PREFIX
from dynamo.core.expiry.restore_entries import is_restore_entry
from dynamo.core.ids import Actor, Dot, NodeId
from dynamo.core.regions.region_config import RegionConfig
from dynamo.core.reports.fields import Digest
from dynamo.core.retries.attempts import looks_like_cancellation
from dynamo.core.versioning.actors import make_actor_for_node, make_actor_for_region
from dynamo.core.versioning.siblings import Context

_CHECKSUM_TESTS_MAX: Final = 20_000
"""The most (actor, member) pairs whose checksum is tested for one clock; about 50 ms of work."""

_RECENT_CLOCKS_MAX: Final = 256
_RECENT_ACTORS_MAX: Final = 16


class NamedDot(Struct, frozen=True, kw_only=True):
    """An actor and a counter, which identify a write or form one entry of a vector clock.

    Attributes:
        name: The actor's name, which is unique within the clock. Examples are `n1`, `n1#6ac1` if n1
            has several actors in the clock, `west#6ac1` for an actor in the region west, and
            `#6ac1` if the origin is unknown. An entry named `retry#...` cancels the earlier
            attempts of a retried write.
        node: The member that owns the actor, if known.
        actor: The actor's ID in hexadecimal. A node uses a new ID after a crash, and when it
            writes a key of which it has no replica.
        counter: A number that increases with each of the actor's writes, possibly with gaps.
    """

    name: str
    node: NodeId | None
    actor: Digest
    counter: int

    def __str__(self) -> str:
        return f"{self.name}:{self.counter}"


@dataclass(frozen=True, slots=True)
class ActorOwners:
    """The possible owners of actors: a cluster's members, also removed ones, and other regions."""

    cluster: str
    members: Sequence[NodeId]
    regions: RegionConfig

    def node_of(self, actor: Actor) -> NodeId | None:
        """The member that created an actor id, by the checksum in the id.

        Returns None unless exactly one member matches.
        """
        found = [
            node
            for region in {"", self.regions.me}  # "" for actors from before it was a region
            for node in self.members
            if make_actor_for_node(actor, f"{self.cluster}/{node}", region) == actor
        ]
        return found[0] if len(found) == 1 else None

    def region_of(self, actor: Actor) -> str:
        """The name of the other region that created an actor id, by its checksum; "" if none."""
        for identity, region in self.regions.regions.items():
            if make_actor_for_region(actor, identity) == actor:
                return region.card.name
        return ""


class RecentActorNames:
    """Remembers the names of recent clocks, since neighbouring keys mostly have the same actors."""

    def __init__(self, read_origins: Callable[[], ActorOwners]) -> None:
        self._read_origins = read_origins
        self._facts_hash = b""
        self._names: dict[tuple[Actor, ...], ActorNames] = {}

    def names_of(self, clock: Context, facts_hash: bytes) -> "ActorNames":
        """The names of a clock's actors. `facts_hash` changes with the members and regions."""
        if len(clock) > _RECENT_ACTORS_MAX:
            return ActorNames(clock, self._read_origins())
        if facts_hash != self._facts_hash or len(self._names) >= _RECENT_CLOCKS_MAX:
            self._facts_hash = facts_hash
            self._names.clear()
        actors = tuple(clock)
        if actors not in self._names:
            self._names[actors] = ActorNames(actors, self._read_origins())
        return self._names[actors]


class ActorNames:
    """Gives each actor of one key a readable name that is unique within that key."""

    def __init__(self, actors: Collection[Actor], origins: ActorOwners) -> None:
        tried = sorted(actors)[: _CHECKSUM_TESTS_MAX // max(len(origins.members), 1)]
        self._nodes = {actor: origins.node_of(actor) for actor in tried}
        self._origins = origins
        self._actors_by_node = Counter(self._nodes.values())
        self._actor_counts_by_prefix = Counter(actor[:2] for actor in actors)

    def name_dot(self, dot: Dot) -> NamedDot:
        """The dot with the name of its actor, which must be one of this key's actors."""
        node = self._nodes.get(dot.actor)
        name = self._name_of(dot)
        return NamedDot(name=name, node=node, actor=dot.actor.hex(), counter=dot.counter)

    def counters_by_name(self, seen: Context) -> dict[str, int]:
        """A vector clock with the names of its actors, sorted by name."""
        return dict(sorted([(self._name_of(Dot(*entry)), entry[1]) for entry in seen.items()]))

    def _name_of(self, dot: Dot) -> str:
        actor = dot.actor
        node = self._nodes.get(actor)
        name = node or self._origins.region_of(actor)
        if not name and looks_like_cancellation(dot):
            name = f"retry#{actor.hex()}"
        elif not name and is_restore_entry(actor):
            name = f"restore#{actor.hex()}"
        elif not name and actor.startswith(TERM_PREFIX):
            name = f"term#{actor[len(TERM_PREFIX) :].hex()}"
        elif node is None or self._actors_by_node[node] > 1:
            name += (
                "#" + (actor[:2] if self._actor_counts_by_prefix[actor[:2]] == 1 else actor).hex()
            )
        return name

    def name_clock(self, seen: Context) -> list[NamedDot]:
        """The entries of a vector clock as named dots, sorted by name."""
        return sorted(
            (self.name_dot(Dot(*entry)) for entry in seen.items()), key=lambda dot: dot.name
        )
