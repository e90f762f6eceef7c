"""Describes the active faults of a cluster, and their effect on its clients. No IO."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Self, TypeVar

from msgspec import Struct, structs

from chaos.checkers.predictions.availability import READ, WRITE, can_be_answered
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.faults.active import ActiveFaults
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.faults.links import unanswered_pairs
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import DEFAULTS
from dynamo.core.quorums.quorum import quorum_to_replica_count
from dynamo.core.reports.wording import subject_and_verb

Pair = tuple[str, str]

HARMLESS_DELAY_MS: Final = 400
"""The largest link delay at which nodes reliably see each other as up. With a longer delay,
heartbeats may arrive late enough for the nodes to suspect each other intermittently.
"""

SUPPORTED_KB_PER_S_MIN: Final = 30
"""The lowest bandwidth at which the store guarantees that repairs make progress."""

_THROTTLE_WARNING: Final = (
    "Repair adapts to this speed, and `dynamo status` shows the time left. Requests with large"
    " values may time out, and the first one can block a link for a few seconds."
)

_DEFAULT_PROPERTIES: Final = Properties.from_checked(DEFAULTS, rw_is_set=False, dw_is_set=False)

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class NodeSummary(Struct, frozen=True):
    """A node's HTTP address, and its `ProcessState`."""

    url: str
    state: str


class ClusterState(Struct, frozen=True, kw_only=True):
    """The nodes of a cluster and the faults between them.

    Attributes:
        cuts: (source, target), where nothing that the source sends reaches the target.
        delays: (source, target, milliseconds).
        others: a sentence for each other fault, apart from kills and pauses.
        unanswered_pairs: (caller, callee), where a cut prevents the caller from receiving replies.
        unsteady: (caller, callee), where the link is so degraded that it may behave as if cut.
        throttled: those of `unsteady` whose only fault is a bandwidth that the store supports.
        bad_disks: the nodes with a disk fault, which may behave as if they were down.
        flapping: (caller, callee), where a repeating fault affects their link or one of them.
    """

    nodes: Mapping[str, NodeSummary]
    cuts: Sequence[Pair] = ()
    delays: Sequence[tuple[str, str, int]] = ()
    others: Sequence[str] = ()
    unanswered_pairs: Sequence[Pair] = ()
    unsteady: Sequence[Pair] = ()
    throttled: Sequence[Pair] = ()
    bad_disks: Sequence[str] = ()
    flapping: Sequence[Pair] = ()

    @classmethod
    def of(cls, nodes: Mapping[str, tuple[str, str]], faults: ActiveFaults) -> Self:
        """Build the state from the active faults, and each node's address and `ProcessState`."""
        cuts = faults.cut_directions()
        delays = faults.faults_by_direction(["delay"])
        degraded = [
            ((link.source, link.target), fault)
            for kind in kinds_in(FaultScope.TRAFFIC)
            for direction, fault in faults.faults_by_direction([kind]).items()
            if kind != "delay" or fault.delay_ms + fault.jitter_ms > HARMLESS_DELAY_MS
            for link, _ in direction.streams
        ]
        unsteady = {pair for pair, _ in degraded if nodes.keys() >= set(pair)}
        unsupported = {
            pair
            for pair, fault in degraded
            if fault.kind != "throttle" or fault.kb_per_s < SUPPORTED_KB_PER_S_MIN
        }
        of_links = (fault for fault, _ in faults if fault.scope is FaultScope.TRAFFIC)
        of_nodes = [
            (node, fault) for node in nodes for fault in faults.faults_of_node(node).values()
        ]
        others = [
            fault
            for fault in (*of_links, *(replace(one, groups=((node,),)) for node, one in of_nodes))
            if fault.kind not in ("delay", "kill", "pause") and not fault.every_s
        ]
        return cls(
            nodes={name: NodeSummary(*node) for name, node in nodes.items()},
            cuts=sorted(
                {
                    (direction.source, direction.target)
                    for of_kind in cuts.values()
                    for direction in of_kind
                }
            ),
            delays=sorted(
                (direction.source, direction.target, f.delay_ms) for direction, f in delays.items()
            ),
            others=[
                fault.sentence + (" on some links" if faults.is_partly_ended(fault) else "")
                for fault in (*others, *faults.repeating_faults())
                if not fault.has_no_effect
            ],
            unanswered_pairs=sorted(
                {pair for how in cuts for pair in unanswered_pairs(cuts[how], how)}
            ),
            unsteady=sorted(unsteady),
            throttled=sorted(unsteady - unsupported),
            bad_disks=[node for node, fault in of_nodes if fault.scope is FaultScope.DISK],
            flapping=sorted(faults.flapping_pairs(nodes)),
        )

    @property
    def split_sides(self) -> list[list[str]]:
        """The sides of a network partition: mutually unreachable groups of serving nodes."""
        sides = []
        left = self.serving_nodes
        while left:
            side = left[:1]
            for node in side:
                side += [
                    other for other in left if other not in side and self.can_reach(node, other)
                ]
            sides.append([node for node in left if node in side])
            left = [node for node in left if node not in side]
        return sides

    @property
    def serving_nodes(self) -> list[str]:
        """The nodes that are neither paused nor down."""
        return [name for name, node in self.nodes.items() if node.state == "serving"]

    def can_reach(self, source: str, target: str) -> bool:
        """Whether `source` receives replies from `target`."""
        return {source, target} <= set(self.serving_nodes) and (
            source,
            target,
        ) not in self.unanswered_pairs

    def expects_up(self, source: str, target: str) -> bool | None:
        """Whether the failure detector of `source` should eventually see `target` as up.

        Returns None if their link or one of their disks is so degraded that either status is
        possible, or if a repeating fault keeps changing it.
        """
        if (source, target) in self.flapping:
            return None
        if not self.can_reach(source, target):
            return False
        is_unsure = (source, target) in self.unsteady or {source, target} & set(self.bad_disks)
        return None if is_unsure else True

    def with_peer_reports(self, peers_up: Mapping[str, Collection[str]]) -> "ClusterState":
        """Add the outages that no known fault explains, given the peers that nodes see as up."""
        unexplained = [
            (node, peer)
            for node, up in peers_up.items()
            for peer in self.nodes
            if peer != node and peer not in up and self.expects_up(node, peer)
        ]
        sentences = [
            f"{peers} unreachable from {','.join(nodes)}"
            for peers, nodes in _grouped(
                (",".join(peers), node) for node, peers in _grouped(unexplained).items()
            ).items()
        ]
        return structs.replace(
            self,
            unanswered_pairs=[*self.unanswered_pairs, *unexplained],
            others=[*self.others, *sentences],
        )

    def _absent_nodes_by_state(self) -> dict[str, list[str]]:
        return _grouped(
            (node.state, name) for name, node in self.nodes.items() if node.state != "serving"
        )

    def describe_absent_nodes(self) -> str:
        """A clause such as "n1 and n2 are paused"; "" if all nodes are serving."""
        return ", and ".join(
            f"{subject_and_verb(names, 'is', 'are')} {'down' if state == 'died' else state}"
            for state, names in self._absent_nodes_by_state().items()
        )

    def describe_faults(self) -> list[str]:
        """A short description of each active fault."""
        down = self._absent_nodes_by_state()
        both = [(a, b) for a, b in self.cuts if (b, a) in self.cuts]
        slow = _grouped(
            ((ms, "between {} and {}" if (b, a, ms) in self.delays else "from {} to {}"), (a, b))
            for a, b, ms in self.delays
        )
        return [
            *(f"{','.join(names)} {state}" for state, names in down.items()),
            *(f"{a} cut off from {b}" for a, b in _group_pairs(both)),
            *(f"{a} cannot send to {b}" for a, b in _group_pairs(set(self.cuts) - set(both))),
            *(
                f"{ms} ms {words.format(*groups)}"
                for (ms, words), pairs in slow.items()
                for groups in _group_pairs(pairs)
            ),
            *self.others,
        ]

    def describe_reachable_quorums(
        self, primaries: Sequence[Sequence[str]], properties: Properties = _DEFAULT_PROPERTIES
    ) -> str:
        """Describe which nodes can reach a bucket's quorums, given each partition's primaries.

        Reads and writes are described separately if their availability differs.
        """
        if self.throttled:
            others = [pair for pair in self.unsteady if pair not in self.throttled]
            rest = structs.replace(self, unsteady=others, throttled=())
            return f"{_THROTTLE_WARNING} {rest.describe_reachable_quorums(primaries, properties)}"
        if self.unsteady or self.bad_disks:
            worst = structs.replace(
                self,
                nodes={
                    name: node for name, node in self.nodes.items() if name not in self.bad_disks
                },
                unanswered_pairs=[*self.unanswered_pairs, *self.unsteady],
                unsteady=(),
                bad_disks=(),
            )
            risks = ["Links this slow may behave as if they were cut."] if self.unsteady else []
            if self.bad_disks:
                risks.append("A node with a faulty disk may be unable to serve requests.")
            worst_case = worst.describe_reachable_quorums(primaries, properties)
            return f"{' '.join(risks)} Worst case: {worst_case}"
        mode = mode_for_quorums(properties, sloppy=True)
        describe = partial(self._describe_quorums, primaries, mode)
        sentences = describe(READ)
        if sentences != describe(WRITE):
            reads = describe(READ, f" for reads (R={mode.r})")
            writes = describe(WRITE, f" for writes (W={mode.w})")
            sentences = f"{reads} {writes}"
        if not properties.sloppy_quorum:
            sentences += " Requests use strict quorums by default."
        return sentences

    def _describe_quorums(
        self,
        primaries: Sequence[Sequence[str]],
        mode: ConsistencyMode,
        action: str,
        purpose: str = "",
    ) -> str:
        percents = {
            node: self._percent(node, primaries, mode, action) for node in self.serving_nodes
        }
        sloppy = [node for node, percent in percents.items() if percent]
        if not sloppy:
            return f"No node can reach a quorum{purpose}."
        strict_mode = structs.replace(mode, sloppy=False)
        strict = _grouped(
            (self._percent(node, primaries, strict_mode, action), node) for node in sloppy
        )
        if list(strict) == [100]:
            sentence = (
                f"Sloppy and strict quorums{purpose} are available for all keys at"
                f" {','.join(sloppy)}"
            )
        else:
            shares = _grouped((percents[node], node) for node in sloppy)
            sentence = (
                f"Sloppy quorums{purpose} are available for {_format_shares(shares)}, and strict"
                f" quorums for {_format_shares(strict)}"
            )
        alone = [node for node in self.serving_nodes if node not in sloppy]
        return (
            f"{sentence}; no quorum is available at {','.join(alone)}." if alone else f"{sentence}."
        )

    def _percent(
        self, node: str, primaries: Sequence[Sequence[str]], mode: ConsistencyMode, action: str
    ) -> int:
        def has_quorum(replicas: Sequence[str]) -> bool:
            placement = KeyPlacement(
                bucket="",
                key="",
                primaries=tuple(replicas),
                stand_ins=tuple(other for other in self.nodes if other not in replicas),
            )
            return can_be_answered(placement, mode, action, node, self.can_reach)

        return round(100 * sum(map(has_quorum, primaries)) / len(primaries))


def mode_for_quorums(properties: Properties, *, sloppy: bool) -> ConsistencyMode:
    """The replies that a bucket's requests need. Unlike the store, this accepts quorums above N."""

    def highest(*quorums: int | str) -> int:
        return max(quorum_to_replica_count(quorum, properties.n_val) for quorum in quorums)

    required_dw = properties.dw if properties.dw_is_set else 0
    return ConsistencyMode(
        n=properties.n_val,
        r=highest(1, properties.r, properties.node_confirms),
        w=highest(1, properties.w, properties.node_confirms, required_dw),
        pr=highest(properties.pr),
        pw=highest(properties.pw),
        sloppy=sloppy,
    )


def _format_shares(nodes_by_percent: Mapping[int, Sequence[str]]) -> str:
    if list(nodes_by_percent) == [100]:
        return "all keys"
    return " and ".join(
        f"{percent}% at {','.join(nodes)}" for percent, nodes in nodes_by_percent.items()
    )


def _grouped(pairs: Iterable[tuple[_Key, _Value]]) -> dict[_Key, list[_Value]]:
    groups: dict[_Key, list[_Value]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups


def _group_pairs(pairs: Collection[tuple[str, str]]) -> list[tuple[str, str]]:
    """Merge (source, target) pairs into pairs of groups, such as ("n1,n2", "n3,n4").

    Sources with the same targets form one group. A pair and its reverse are listed only once.
    """
    left = sorted(pairs, key=lambda pair: [(len(name), name) for name in pair])
    bundles = []
    while left:
        by_source = _grouped(left)
        targets = by_source[left[0][0]]
        sources = [source for source in by_source if by_source[source] == targets]
        bundles.append((",".join(sources), ",".join(targets)))
        left = [(a, b) for a, b in left if a not in sources and not (a in targets and b in sources)]
    return bundles
