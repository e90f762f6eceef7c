"""A broken network as plain data: links, directions, cuts and toxics (Toxiproxy's faults).

A *link* `n1>n2` is the proxy that n1 dials to reach n2. Its two streams are n1's requests
(upstream) and n2's replies to them (downstream). A `Direction`, or *way*, from n1 to n2 is all the
bytes that n1 sends to n2: its requests on the link `n1>n2`, and its replies on the link `n2>n1`,
which n2 dialled. A network partition is a set of directions, which this module converts into
toxics.

        n1>n2                     n2>n1
    n1 --requests--> n2       n2 --requests--> n1
    n1 <--replies--- n2       n2 <--replies--- n1

    the way n1 -> n2: the upper arrow of the left link, the lower arrow of the right one

Each fault has a `LinkEffect`. Together, the effects determine a link's desired state, and
`plan_proxy_changes` lists the changes that reach that state, in a safe order.
"""

import enum
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations, permutations
from typing import Final, NamedTuple

from chaos.errors import SettingError

_FOREVER: Final = 0

STALL_MS: Final = 3_600_000
"""The latency that implements a stall: longer than any run. A bandwidth of 0 would stall too, but
Toxiproxy 2.12 panics if the rate is raised just when that toxic wakes up, ten times a second."""

_LOSS_STALL_MS_MAX: Final = 200
"""The longest stall of `packet_loss` in Toxiproxy: one retransmission timeout."""


class Link(NamedTuple):
    """The proxy that `source` connects to in order to reach `target`."""

    source: str
    target: str

    def __str__(self) -> str:
        return f"{self.source}>{self.target}"


def all_links(nodes: Collection[str], clients: Collection[str] = ()) -> frozenset[Link]:
    """The links from each node and each client to every other node."""
    return frozenset(
        Link(source, target)
        for source in (*nodes, *clients)
        for target in nodes
        if source != target
    )


class Stream(enum.StrEnum):
    """One of the two directions of a link's connections."""

    UPSTREAM = "upstream"
    """Requests: from the source to the target."""

    DOWNSTREAM = "downstream"
    """Replies: from the target to the source."""


class TrafficKind(enum.StrEnum):
    """Which traffic of a `Direction` is meant: requests, replies or both."""

    ALL = "all"
    REQUESTS = "requests"
    REPLIES = "replies"


class Direction(NamedTuple):
    """The bytes that `source` sends to `target`."""

    source: str
    target: str
    carries: TrafficKind = TrafficKind.ALL

    def __str__(self) -> str:
        arrow = f"{self.source}->{self.target}"
        return arrow if self.carries is TrafficKind.ALL else f"{arrow} ({self.carries})"

    @classmethod
    def parse(cls, text: str) -> "Direction":
        """Parse the form that `str` gives.

        Raises:
            ValueError: the text is not a direction.
        """
        arrow, _, carries = text.removesuffix(")").partition(" (")
        source, target = arrow.split("->")
        return cls(source, target, TrafficKind(carries) if carries else TrafficKind.ALL)

    @property
    def streams(self) -> tuple[tuple[Link, Stream], ...]:
        """The (link, stream) pairs that carry the bytes of this direction."""
        requests = (Link(self.source, self.target), Stream.UPSTREAM)
        replies = (Link(self.target, self.source), Stream.DOWNSTREAM)
        if self.carries is TrafficKind.ALL:
            return (requests, replies)
        return (requests,) if self.carries is TrafficKind.REQUESTS else (replies,)


class CutKind(enum.StrEnum):
    """How a network fails to carry bytes."""

    REFUSE = "refuse"
    """Connections are closed, and new ones are refused, so the sender finds out immediately."""

    DROP = "drop"
    """Bytes are discarded while connections appear healthy. They close when the cut ends."""

    STALL = "stall"
    """Bytes are held back while connections appear healthy, and arrive late when the cut ends. This
    is closest to how TCP behaves on a network that loses all packets for a while.
    """


PAST: Final = {CutKind.REFUSE: "refused", CutKind.DROP: "dropped", CutKind.STALL: "stalled"}
"""The word for each kind of cut in legends."""


def preferred_cut(cuts: Sequence[str]) -> str:
    """One of the given kinds of cut; `drop` if possible, which is closest to a real outage."""
    return CutKind.DROP.value if CutKind.DROP in cuts else cuts[0]


class ToxicKind(enum.StrEnum):
    """What Toxiproxy can do to a stream; the values are its own names."""

    LATENCY = "latency"
    BANDWIDTH = "bandwidth"
    SLICER = "slicer"
    LIMIT_DATA = "limit_data"
    RESET_PEER = "reset_peer"
    TIMEOUT = "timeout"


@dataclass(frozen=True, slots=True, kw_only=True)
class Toxic:
    """A Toxiproxy fault (toxic), on either the requests or the replies of a link.

    Attributes:
        attributes: every attribute of this kind of toxic, so that it can be compared with the
            server's report. They are integers, since the server rejects other numbers.
    """

    kind: ToxicKind
    stream: Stream
    attributes: Mapping[str, int]

    @property
    def is_stall(self) -> bool:
        """Whether it holds back all bytes until it is removed."""
        return self.kind is ToxicKind.LATENCY and self.attributes["latency"] == STALL_MS

    @property
    def loss_share(self) -> float:
        """The fraction of packets that it loses, if `packet_loss` made it; otherwise 0."""
        if self.kind is not ToxicKind.LATENCY:
            return 0.0
        jitter_ms = self.attributes["jitter"]
        is_loss = self.attributes["latency"] == _LOSS_STALL_MS_MAX - 1 - jitter_ms < 0
        return _LOSS_STALL_MS_MAX / (2 * jitter_ms) if is_loss else 0.0


def latency(stream: Stream, latency_ms: int, jitter_ms: int = 0) -> Toxic:
    """A toxic that delays bytes by `latency_ms` ± `jitter_ms` (uniform), and keeps their order."""
    if not 0 <= jitter_ms <= latency_ms:
        raise SettingError(
            f"jitter must be between 0 and the latency ({latency_ms} ms), got {jitter_ms} ms"
        )
    return _toxic(ToxicKind.LATENCY, stream, latency=latency_ms, jitter=jitter_ms)


def packet_loss(stream: Stream, percent: float) -> Toxic:
    """A toxic that stalls the stream as if up to 50 `percent` of its packets were lost.

    Toxiproxy has no such toxic, but it passes a chunk on at once if it draws a negative delay. A
    negative latency with a large jitter therefore stalls only `percent` of the chunks, each for a
    uniformly distributed time. The relay and the simulation recognize this toxic by its
    `loss_share`, and apply the more accurate model in `packet_loss.py`.
    """
    jitter_ms = round(_LOSS_STALL_MS_MAX * 100 / (2 * percent))
    attributes = {"latency": _LOSS_STALL_MS_MAX - 1 - jitter_ms, "jitter": jitter_ms}
    return Toxic(kind=ToxicKind.LATENCY, stream=stream, attributes=attributes)


def bandwidth(stream: Stream, kb_per_s: int) -> Toxic:
    """A toxic that limits the stream to `kb_per_s` thousand bytes a second."""
    if kb_per_s < 1:
        raise SettingError(
            f"bandwidth must be at least 1 kB/s, got {kb_per_s}; cut the link to block all traffic"
        )
    return _toxic(ToxicKind.BANDWIDTH, stream, rate=kb_per_s)


def slicer(stream: Stream, bytes_each: int, vary_bytes: int = 0, delay_us: int = 0) -> Toxic:
    """A toxic that delivers bytes in slices of about `bytes_each`, with a delay between them."""
    if not 0 <= vary_bytes < bytes_each:
        raise SettingError(
            f"slice size variation must be at least 0 and less than the slice size ({bytes_each}"
            f" bytes), got {vary_bytes}"
        )
    return _toxic(
        ToxicKind.SLICER,
        stream,
        average_size=bytes_each,
        size_variation=vary_bytes,
        delay=delay_us,
    )


def limit_data(stream: Stream, bytes_max: int) -> Toxic:
    """A toxic that closes a connection after `bytes_max` bytes, even in the middle of a frame."""
    return _toxic(ToxicKind.LIMIT_DATA, stream, bytes=bytes_max)


def reset_peer(stream: Stream, timeout_ms: int = 0) -> Toxic:
    """A toxic that closes a connection when it next carries bytes.

    A connection that was opened while the toxic was active gets a TCP reset.
    """
    return _toxic(ToxicKind.RESET_PEER, stream, timeout=timeout_ms)


def timeout(stream: Stream, timeout_ms: int) -> Toxic:
    """A toxic that discards bytes, and closes the connection after `timeout_ms` (never if 0)."""
    return _toxic(ToxicKind.TIMEOUT, stream, timeout=timeout_ms)


def _toxic(kind: ToxicKind, stream: Stream, **attributes: int) -> Toxic:
    if min(attributes.values()) < 0:
        raise SettingError(f"{kind}: attributes must not be negative, got {attributes}")
    return Toxic(kind=kind, stream=stream, attributes=attributes)


# Splits: which directions a fault cuts.


def split(sides: Sequence[Collection[str]]) -> frozenset[Direction]:
    """The directions to cut so that nothing passes from one side to another."""
    return frozenset(way for a, b in permutations(sides, 2) for way in one_way(a, b))


def majorities_ring_directions(nodes: Sequence[str]) -> frozenset[Direction]:
    """The directions to cut so that each node reaches only its neighbours on a circle.

    Every node then sees a majority, but a different one (Jepsen's "majorities ring").

    Raises:
        SettingError: there are fewer than four nodes.
    """
    if len(nodes) < 4:
        raise SettingError(f"a majorities ring requires at least 4 nodes, got {len(nodes)}")
    majority = len(nodes) // 2 + 1
    reach = majority // 2  # neighbours on each side; with the node, a majority or one more
    far = (
        (a, b)
        for (i, a), (j, b) in combinations(enumerate(nodes), 2)
        if min(j - i, len(nodes) - (j - i)) > reach
    )
    return frozenset(way for a, b in far for way in split([[a], [b]]))


def one_way(sources: Iterable[str], targets: Collection[str]) -> frozenset[Direction]:
    """The directions from the sources to the targets, without the reverse ones."""
    return frozenset(Direction(s, t) for s in sources for t in targets if s != t)


def narrow_to_traffic(
    traffic: TrafficKind, directions: Iterable[Direction]
) -> frozenset[Direction]:
    """The same directions, narrowed to their requests or their replies."""
    return frozenset(direction._replace(carries=traffic) for direction in directions)


def unanswered_pairs(ways: Iterable[Direction], kind: CutKind) -> frozenset[tuple[str, str]]:
    """The pairs (caller, callee) that receive no replies while these directions are cut.

    A refusal closes only the link that the source dials, so the source still replies to others.
    """
    if kind is CutKind.REFUSE:
        return frozenset((way.source, way.target) for way in ways)
    return frozenset((link.source, link.target) for way in ways for link, _ in way.streams)


# Effects: what one fault does to links, and the link state that all faults produce together.


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkEffect:
    """What one fault does to the proxies: the links that it closes, and the toxics that it adds.

    Attributes:
        refused: links that refuse connections.
        toxics: for each link, its toxics by name. Two faults that give a toxic the same name mean
            the same toxic, which is removed when the last of them ends.
    """

    refused: frozenset[Link] = frozenset()
    toxics: Mapping[Link, Mapping[str, Toxic]] = field(default_factory=dict)

    @property
    def links(self) -> frozenset[Link]:
        """The links that it affects."""
        return self.refused | self.toxics.keys()


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkState:
    """The state of a link's proxy.

    Attributes:
        enabled: whether the proxy accepts connections.
        toxics: its toxics by name.
    """

    enabled: bool = True
    toxics: Mapping[str, Toxic] = field(default_factory=dict)


def cut(ways: Collection[Direction], kind: CutKind, links: Collection[Link]) -> LinkEffect:
    """The effect of cutting these directions on the existing `links`.

    Only whole links can be refused. A direction is refused by closing the link that its source
    dials. So the source cannot send requests, but its replies to the target's requests still pass.

    Raises:
        SettingError: replies alone cannot be refused, or one of the directions has no link.
    """
    toxics: dict[Link, dict[str, Toxic]] = {}
    for way in sorted(ways):
        present = [(link, stream) for link, stream in way.streams if link in links]
        if not present:
            raise SettingError(f"cannot cut {way}: no link carries traffic in that direction")
        for link, stream in present:
            toxic = timeout(stream, _FOREVER) if kind is CutKind.DROP else latency(stream, STALL_MS)
            toxics.setdefault(link, {})[f"{kind}_{stream}"] = toxic
    if kind is CutKind.REFUSE:
        return LinkEffect(refused=frozenset(_dialled(way, links) for way in ways))
    return LinkEffect(toxics=toxics)


def _dialled(way: Direction, links: Collection[Link]) -> Link:
    link = Link(way.source, way.target)
    if way.carries is TrafficKind.REPLIES:
        raise SettingError(
            f"{way}: replies cannot be refused on their own; drop or stall them instead"
        )
    # A node never dials a client, so its traffic to one is refused by closing the client's link.
    return link if link in links else Link(way.target, way.source)


def same_toxics_on_links(name: str, links: Iterable[Link], toxics: Collection[Toxic]) -> LinkEffect:
    """The effect that puts all toxics on all links. `name` prefixes the toxics' names.

    The prefix keeps them apart from the toxics of other faults.
    """
    return toxics_effect(name, dict.fromkeys(links, toxics))


def toxics_effect(name: str, toxics: Mapping[Link, Collection[Toxic]]) -> LinkEffect:
    """The effect that puts the given toxics on each link. `name` prefixes the toxics' names.

    The prefix keeps them apart from the toxics of other faults.
    """
    return LinkEffect(
        toxics={
            link: {f"{name}.{toxic.kind}_{toxic.stream}": toxic for toxic in toxics[link]}
            for link in sorted(toxics)
        }
    )


def link_state_under_effects(link: Link, effects: Iterable[LinkEffect]) -> LinkState:
    """The state of a link under all these effects."""
    enabled = True
    toxics = dict[str, Toxic]()
    for effect in effects:
        enabled = enabled and link not in effect.refused
        toxics.update(effect.toxics.get(link, {}))
    return LinkState(enabled=enabled, toxics=toxics)


# Steps: how a link gets from one state to another.


class EnableProxy(NamedTuple):
    """Make a proxy accept connections, or close all of them and refuse new ones."""

    enabled: bool


class AddToxic(NamedTuple):
    """Add a toxic at the end of its stream's chain of toxics."""

    name: str
    toxic: Toxic


class ChangeToxic(NamedTuple):
    """Change the attributes of an existing toxic."""

    name: str
    toxic: Toxic


class RemoveToxic(NamedTuple):
    """Remove a toxic from its stream's chain of toxics."""

    name: str


Step = EnableProxy | AddToxic | ChangeToxic | RemoveToxic

_TEARING: Final = frozenset({ToxicKind.SLICER, ToxicKind.LIMIT_DATA})


def plan_proxy_changes(actual: LinkState, wanted: LinkState) -> tuple[Step, ...]:
    """The next changes, in order, that bring a link closer to the desired state.

    Another round may be needed after these changes, once the queued bytes have had time to drain.
    The order avoids the following problems in Toxiproxy 2.12:

    * Adding a toxic after a stall in the chain lets some stalled bytes through. Changing or
      removing a toxic before the stall blocks the proxy permanently. A stall is therefore always
      the last toxic in its chain, and nothing else on its stream is changed while it lasts. Such a
      change would have no visible effect anyway.
    * Removing a stall delivers the stalled bytes before the server responds. On a connection that
      has been abandoned, this takes 5 s per chunk, during which the link is dead. The stall's
      latency is therefore first set to 0, which takes a millisecond, and the next round removes it.
    * A reply stall ends before a request stall. Otherwise it would hold back the replies to the
      released requests.
    * The negative latency of `packet_loss` is subtracted from any delay after it in the chain. That
      toxic is therefore added again whenever a delay is added.
    * Removing a `slicer` or `limit_data` toxic takes 5 s for each connection that is not being
      read. The connections are therefore closed first; many were torn anyway.
    """
    found: list[Step] = []
    if actual.enabled and not wanted.enabled:
        found.append(EnableProxy(False))
    # Cut requests before replies. Otherwise requests would still arrive, and their replies would
    # pile up behind the cut. When a stall ends, the order is reversed.
    opening = any(t.is_stall for t in actual.toxics.values())
    for stream in reversed(Stream) if opening else Stream:
        found.extend(_stream_steps(_on(stream, actual), _on(stream, wanted)))
    gone = [actual.toxics[step.name].kind for step in found if isinstance(step, RemoveToxic)]
    is_torn = not _TEARING.isdisjoint(gone)
    if is_torn and actual.enabled and wanted.enabled:
        found.insert(0, EnableProxy(False))
    if wanted.enabled and (is_torn or not actual.enabled):
        found.append(EnableProxy(True))
    return tuple(found)


def _on(stream: Stream, state_: LinkState) -> dict[str, Toxic]:
    return {name: toxic for name, toxic in state_.toxics.items() if toxic.stream is stream}


def _stream_steps(actual: Mapping[str, Toxic], wanted: Mapping[str, Toxic]) -> list[Step]:
    stalls = [name for name, toxic in actual.items() if toxic.is_stall]
    if stalls:
        return _stalled_steps(stalls, actual, wanted)
    adds_delay = any(wanted[name].kind is ToxicKind.LATENCY for name in wanted.keys() - actual)
    gone = [
        name
        for name, toxic in actual.items()
        if not _can_become(toxic, wanted.get(name)) or (adds_delay and toxic.loss_share)
    ]
    found: list[Step] = [RemoveToxic(name) for name in gone]
    for name in sorted(wanted, key=lambda name: (wanted[name].is_stall, wanted[name].loss_share)):
        toxic = wanted[name]
        if name not in actual or name in gone:
            found.append(AddToxic(name, toxic))
        elif toxic != actual[name]:
            found.append(ChangeToxic(name, toxic))
    return found


def _stalled_steps(
    stalls: Sequence[str], actual: Mapping[str, Toxic], wanted: Mapping[str, Toxic]
) -> list[Step]:
    if all(name in wanted for name in stalls):
        return []
    # If the stalled bytes must not arrive, add the toxic that drops them before the stall ends.
    found: list[Step] = [
        AddToxic(name, toxic)
        for name, toxic in wanted.items()
        if name not in actual and toxic.kind is ToxicKind.TIMEOUT
    ]
    return found + [ChangeToxic(name, stall_without_delay(actual[name])) for name in stalls]


def _can_become(a: Toxic, b: Toxic | None) -> bool:
    # A toxic never changes into a stall. If a stream stalls again before its old stall is removed,
    # the stall is added again, so that it is last in its chain.
    return b is not None and a.kind is b.kind and a.stream is b.stream and not b.is_stall


def stall_without_delay(stall: Toxic) -> Toxic:
    """The stall's toxic with its latency set to 0, which Toxiproxy can remove without blocking."""
    return latency(stall.stream, 0)


def link_state_after(actual: LinkState, done: Iterable[Step]) -> LinkState:
    """The state of a link after these steps."""
    enabled = actual.enabled
    toxics = dict(actual.toxics)
    for step in done:
        match step:
            case EnableProxy(flag):
                enabled = flag
            case AddToxic(name, toxic) | ChangeToxic(name, toxic):
                toxics[name] = toxic
            case RemoveToxic(name):
                del toxics[name]
    return LinkState(enabled=enabled, toxics=toxics)
