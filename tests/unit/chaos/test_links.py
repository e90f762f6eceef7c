"""The effect of partitions, cuts and toxics on links, and the order of proxy changes."""

import random
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.errors import SettingError
from chaos.faults.links import (
    AddToxic,
    ChangeToxic,
    CutKind,
    Direction,
    EnableProxy,
    Link,
    LinkEffect,
    LinkState,
    RemoveToxic,
    Step,
    Stream,
    Toxic,
    bandwidth,
    cut,
    latency,
    limit_data,
    link_state_after,
    link_state_under_effects,
    majorities_ring_directions,
    one_way,
    plan_proxy_changes,
    preferred_cut,
    reset_peer,
    same_toxics_on_links,
    slicer,
    split,
    stall_without_delay,
    timeout,
    unanswered_pairs,
)
from tests.unit.chaos.directions import between, bridge, isolate, replies_only, requests_only

UP, DOWN = Stream.UPSTREAM, Stream.DOWNSTREAM

NODES = ["n1", "n2", "n3", "n4", "n5"]
LINKS = frozenset(Link(a, b) for a in NODES for b in NODES if a != b)
CLIENT_LINKS = LINKS | {Link("c1", node) for node in NODES}


def pairs(ways: frozenset[Direction]) -> set[tuple[str, str]]:
    return {(way.source, way.target) for way in ways}


def test_link_and_direction_str() -> None:
    assert str(Link("n1", "n2")) == "n1>n2"
    assert str(Direction("n1", "n2")) == "n1->n2"
    assert str(next(iter(replies_only([Direction("n1", "n2")])))) == "n1->n2 (replies)"


def test_direction_covers_request_and_reply_streams() -> None:
    assert Direction("n1", "n2").streams == ((Link("n1", "n2"), UP), (Link("n2", "n1"), DOWN))


def test_split_cuts_only_directions_between_sides() -> None:
    ways = pairs(split((["n1", "n2"], ["n3", "n4", "n5"])))
    assert ways == {
        (a, b) for a in NODES for b in NODES if (a in {"n1", "n2"}) != (b in {"n1", "n2"})
    }


def test_isolate_cuts_only_directions_of_given_node() -> None:
    assert pairs(isolate("n2", NODES)) == {(a, b) for a, b in pairs(ALL) if "n2" in (a, b)}


ALL = split([[node] for node in NODES])


@pytest.mark.parametrize("count", range(4, 12))
def test_majorities_ring_gives_each_node_distinct_majority(count: int) -> None:
    nodes = [f"n{i}" for i in range(count)]
    cut_off = pairs(majorities_ring_directions(nodes))
    views = [frozenset(b for b in nodes if (a, b) not in cut_off) for a in nodes]
    assert all(len(view) > count / 2 for view in views)
    assert all(len(view) < count for view in views)
    assert len(set(views)) == count
    assert cut_off == {(b, a) for a, b in cut_off}


def test_majorities_ring_rejects_three_nodes() -> None:
    with pytest.raises(SettingError, match="4 nodes"):
        majorities_ring_directions(["n1", "n2", "n3"])


def test_bridge_node_reaches_both_sides() -> None:
    ways = bridge(["n1", "n2"], "n3", ["n4", "n5"])
    assert ways == split((["n1", "n2"], ["n4", "n5"]))
    assert not any("n3" in way for way in ways)
    with pytest.raises(SettingError, match="n1"):
        bridge(["n1"], "n3", ["n1"])


def test_one_way_cuts_only_outgoing_directions() -> None:
    assert pairs(one_way(["n1"], NODES)) == {("n1", other) for other in NODES[1:]}


def test_drop_affects_one_stream_of_each_link() -> None:
    effect = cut([Direction("n1", "n2")], CutKind.DROP, LINKS)
    assert effect.toxics == {
        Link("n1", "n2"): {"drop_upstream": timeout(UP, 0)},
        Link("n2", "n1"): {"drop_downstream": timeout(DOWN, 0)},
    }


def test_cutting_only_requests_or_only_replies_affects_one_link() -> None:
    ways = one_way(["n1"], ["n2"])
    requests = cut(requests_only(ways), CutKind.STALL, LINKS)
    replies = cut(replies_only(ways), CutKind.STALL, LINKS)
    assert set(requests.toxics) == {Link("n1", "n2")}
    assert set(replies.toxics) == {Link("n2", "n1")}
    assert all(t.is_stall for toxics in requests.toxics.values() for t in toxics.values())


def test_full_cut_affects_both_streams_of_both_links() -> None:
    effect = cut(between("n1", "n2"), CutKind.DROP, LINKS)
    assert effect.links == {Link("n1", "n2"), Link("n2", "n1")}
    assert all(len(toxics) == 2 for toxics in effect.toxics.values())


def test_refuse_fault_closes_outgoing_links() -> None:
    assert cut(between("n1", "n2"), CutKind.REFUSE, LINKS) == LinkEffect(
        refused=frozenset({Link("n1", "n2"), Link("n2", "n1")})
    )
    assert cut(one_way(["n1"], ["n2"]), CutKind.REFUSE, LINKS).refused == {Link("n1", "n2")}


def test_cut_of_either_stream_leaves_request_unanswered() -> None:
    ways = one_way(["n1"], ["n2"])
    for kind in (CutKind.DROP, CutKind.STALL):
        assert unanswered_pairs(ways, kind) == {("n1", "n2"), ("n2", "n1")}
        assert unanswered_pairs(requests_only(ways), kind) == {("n1", "n2")}
        assert unanswered_pairs(replies_only(ways), kind) == {("n2", "n1")}


def test_refusing_connections_in_one_direction_does_not_block_replies() -> None:
    assert unanswered_pairs(one_way(["n1"], ["n2"]), CutKind.REFUSE) == {("n1", "n2")}
    assert unanswered_pairs(between("n1", "n2"), CutKind.REFUSE) == {("n1", "n2"), ("n2", "n1")}


def test_refuse_fault_cannot_be_limited_to_replies() -> None:
    with pytest.raises(SettingError, match="replies cannot be refused"):
        cut(replies_only(one_way(["n1"], ["n2"])), CutKind.REFUSE, LINKS)


@pytest.mark.parametrize("kind", CutKind)
def test_client_cut_affects_single_link(kind: CutKind) -> None:
    effect = cut(between("c1", "n2"), kind, CLIENT_LINKS)
    assert effect.links == {Link("c1", "n2")}


def test_direction_toward_client_maps_to_reply_stream() -> None:
    effect = cut([Direction("n2", "c1")], CutKind.DROP, CLIENT_LINKS)
    assert effect.toxics == {Link("c1", "n2"): {"drop_downstream": timeout(DOWN, 0)}}


@pytest.mark.parametrize("kind", CutKind)
def test_cut_without_link_is_rejected(kind: CutKind) -> None:
    with pytest.raises(SettingError, match="no link"):
        cut([Direction("c1", "c2")], kind, CLIENT_LINKS)


def test_toxic_attributes_match_toxiproxy_api() -> None:
    assert [dict(toxic.attributes) for toxic in (
        latency(UP, 5, 2), bandwidth(UP, 50), slicer(UP, 10, 3, 7), limit_data(UP, 6),
        reset_peer(UP), timeout(UP, 300),
    )] == [
        {"latency": 5, "jitter": 2}, {"rate": 50},
        {"average_size": 10, "size_variation": 3, "delay": 7}, {"bytes": 6},
        {"timeout": 0}, {"timeout": 300},
    ]  # fmt: skip


@pytest.mark.parametrize(
    "make",
    [
        lambda: latency(UP, 5, 6),
        lambda: latency(UP, -1, -1),
        lambda: bandwidth(UP, 0),
        lambda: slicer(UP, 0),
        lambda: slicer(UP, 5, 5),
        lambda: limit_data(UP, -1),
    ],
)
def test_invalid_toxics_are_rejected(make: object) -> None:
    assert callable(make)
    with pytest.raises(SettingError):
        make()


def test_healing_one_of_two_overlapping_cuts_keeps_the_other() -> None:
    first = cut(between("n1", "n2"), CutKind.DROP, LINKS)
    second = cut(isolate("n1", NODES), CutKind.DROP, LINKS)
    link = Link("n1", "n2")
    assert (
        link_state_under_effects(link, [first, second])
        == link_state_under_effects(link, [second])
        != LinkState()
    )
    assert link_state_under_effects(link, []) == LinkState()


def test_latency_and_cut_toxics_coexist() -> None:
    slow = same_toxics_on_links("wan", LINKS, [latency(UP, 5)])
    cut_off = cut(between("n1", "n2"), CutKind.STALL, LINKS)
    toxics = link_state_under_effects(Link("n1", "n2"), [slow, cut_off]).toxics
    assert set(toxics) == {"wan.latency_upstream", "stall_upstream", "stall_downstream"}


# Steps

STALL = next(
    iter(cut(requests_only([Direction("n1", "n2")]), CutKind.STALL, LINKS).toxics.values())
)["stall_upstream"]
DROP = timeout(UP, 0)
SLOW = latency(UP, 5)


def with_toxics(**toxics: Toxic) -> LinkState:
    return LinkState(toxics=toxics)


def test_unchanged_state_needs_no_steps() -> None:
    same = with_toxics(wan=SLOW)
    assert plan_proxy_changes(same, same) == ()


def test_proxy_is_disabled_first_and_enabled_last() -> None:
    refused = LinkState(enabled=False)
    assert plan_proxy_changes(with_toxics(wan=SLOW), refused) == (
        EnableProxy(False),
        RemoveToxic("wan"),
    )
    assert plan_proxy_changes(refused, with_toxics(wan=SLOW)) == (
        AddToxic("wan", SLOW),
        EnableProxy(True),
    )


def test_toxic_attributes_are_updated_in_place() -> None:
    assert plan_proxy_changes(with_toxics(wan=SLOW), with_toxics(wan=latency(UP, 9))) == (
        ChangeToxic("wan", latency(UP, 9)),
    )


def test_incompatible_toxic_is_replaced() -> None:
    assert plan_proxy_changes(with_toxics(wan=SLOW), with_toxics(wan=latency(DOWN, 5))) == (
        RemoveToxic("wan"),
        AddToxic("wan", latency(DOWN, 5)),
    )


def test_stall_toxic_is_added_last() -> None:
    assert plan_proxy_changes(LinkState(), with_toxics(stall=STALL, wan=SLOW)) == (
        AddToxic("wan", SLOW),
        AddToxic("stall", STALL),
    )


def test_stalled_stream_defers_other_changes() -> None:
    stalled = with_toxics(wan=SLOW, stall=STALL)
    wanted = with_toxics(stall=STALL, other=latency(UP, 9), back=latency(DOWN, 9))
    assert plan_proxy_changes(stalled, wanted) == (AddToxic("back", latency(DOWN, 9)),)


def test_stall_is_released_before_removal() -> None:
    stalled = with_toxics(wan=SLOW, stall=STALL)
    first = plan_proxy_changes(stalled, LinkState())
    assert first == (ChangeToxic("stall", stall_without_delay(STALL)),)
    assert stall_without_delay(STALL).attributes == {"latency": 0, "jitter": 0}
    assert set(plan_proxy_changes(link_state_after(stalled, first), LinkState())) == {
        RemoveToxic("wan"),
        RemoveToxic("stall"),
    }


def test_drop_is_added_before_stall_is_released() -> None:
    stalled = with_toxics(stall=STALL)
    first = plan_proxy_changes(stalled, with_toxics(drop=DROP))
    assert first == (AddToxic("drop", DROP), ChangeToxic("stall", stall_without_delay(STALL)))


def test_requests_are_cut_first_and_healed_last() -> None:
    both = link_state_under_effects(
        Link("n1", "n2"), [cut(between("n1", "n2"), CutKind.STALL, LINKS)]
    )
    cutting, healing = plan_proxy_changes(LinkState(), both), plan_proxy_changes(both, LinkState())
    assert [step.toxic.stream for step in cutting if isinstance(step, AddToxic)] == [UP, DOWN]
    assert [step.toxic.stream for step in healing if isinstance(step, ChangeToxic)] == [DOWN, UP]


EFFECTS = st.lists(
    st.one_of(
        st.builds(
            lambda kind, ways: cut(ways, kind, LINKS),
            st.sampled_from(CutKind),
            st.sampled_from([between("n1", "n2"), requests_only([Direction("n1", "n2")]), ALL]),
        ),
        st.builds(
            lambda name, ms, stream: same_toxics_on_links(name, LINKS, [latency(stream, ms)]),
            st.sampled_from(["a", "b"]),
            st.integers(0, 3),
            st.sampled_from(Stream),
        ),
    ),
    max_size=4,
)


def chain_after(chain: list[str], step: Step, actual: LinkState) -> list[str]:
    """The order of the server's chain of requests; and what must never be asked of it."""
    toxics = actual.toxics
    stalled = [name for name in chain if toxics[name].is_stall]
    match step:
        case AddToxic(name, toxic) if toxic.stream is UP:
            assert not stalled or toxic == DROP, "a stall would let something slip through"
            return [*chain, name]
        case ChangeToxic(name) | RemoveToxic(name) if name in chain:
            behind = chain[chain.index(name) + 1 :]
            assert not any(toxics[other].is_stall for other in behind), "the server would block"
            if isinstance(step, RemoveToxic):
                assert not toxics[name].is_stall, "the link would be dead for seconds"
                return [other for other in chain if other != name]
    return chain


@given(st.lists(EFFECTS, min_size=1, max_size=6))
def test_planned_changes_are_valid_and_reach_target_state(
    history: list[list[LinkEffect]],
) -> None:
    link, actual = Link("n1", "n2"), LinkState()
    chain: list[str] = []
    for effects in [*history, []]:
        wanted = link_state_under_effects(link, effects)
        for _ in range(4):
            for step in plan_proxy_changes(actual, wanted):
                chain = chain_after(chain, step, actual)
                actual = link_state_after(actual, [step])
        assert plan_proxy_changes(actual, wanted) == ()
        assert actual.enabled == wanted.enabled
        for stream in Stream:
            lasting = {n: t for n, t in wanted.toxics.items() if t.stream is stream}
            there = {n: t for n, t in actual.toxics.items() if t.stream is stream}
            if any(toxic.is_stall for toxic in lasting.values()):
                assert any(toxic.is_stall for toxic in there.values())
            else:
                assert there == lasting
    assert actual == LinkState()


def test_random_splits_never_cut_within_side() -> None:
    rng = random.Random(5)
    for _ in range(50):
        sides: list[list[str]] = [[], [], []]
        for node in NODES:
            rng.choice(sides).append(node)
        ways = pairs(split(sides))
        for side in sides:
            assert not any((a, b) in ways for a, b in combinations(side, 2))


def test_preferred_cut_is_drop_when_available() -> None:
    assert preferred_cut(("refuse", "drop", "stall")) == "drop"
    assert preferred_cut(("stall", "refuse")) == "stall"
