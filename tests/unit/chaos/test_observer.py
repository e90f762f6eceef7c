"""How the observer interprets node responses and unresponsive nodes."""

import base64
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from chaos.checkers.recordings.recording import KeyPlacement, ReplicaState, StoredSibling
from chaos.checkers.recordings.values import TaggedValue, parse_value_name
from chaos.clusters.observer import ObjectKey, Observer
from chaos.errors import ClusterError
from dynamo.errors import DynamoError

PLACE: ObjectKey = ("siblings", "b", "k")
LOCATE = "/admin/locate/types/siblings/buckets/b/keys/k"
LOCAL = "/admin/local/types/siblings/buckets/b/keys/k"
PRIMARIES = {PLACE: ("n1", "n2")}

Json = dict[str, object]


@dataclass
class HttpFrontEnd:
    """A node's HTTP front end.

    Attributes:
        answers: by path; anything else ends with 503.
    """

    answers: dict[str, Json] = field(default_factory=dict)

    async def answer(self, request: web.Request) -> web.StreamResponse:
        if request.path in self.answers:
            return web.json_response(self.answers[request.path])
        return web.json_response({"error": "not now"}, status=503)

    def holds(
        self, *values: bytes, digest: str | None = "d1", hinted_for: tuple[str, ...] = ()
    ) -> None:
        self.answers[LOCAL] = {
            "digest": digest,
            "values": [
                {
                    "body_base64": base64.b64encode(value).decode(),
                    "content_type": "text/csv",
                    "deleted": value == b"",
                    "modified_at_ms": 1_700_000_000_000 + number,
                }
                for number, value in enumerate(values)
            ],
            "hints": [{"for": node, "age_s": 3} for node in hinted_for],
        }


class Nodes:
    """Two of them, and who looks at them."""

    def __init__(self) -> None:
        self.front_ends = {"n1": HttpFrontEnd(), "n2": HttpFrontEnd()}
        for front_end in self.front_ends.values():
            front_end.answers["/stats"] = {
                "hints_held": 0,
                "orphan_partitions": 0,
                "node_gets_total": 3,
            }
            front_end.answers["/admin/members"] = members(n1="up", n2="up")
        self.n1, self.n2 = self.front_ends.values()

    def compared(self, *, equal: bool = True, silent: tuple[str, ...] = ()) -> None:
        """What n1 says when it is asked whether all replicas are equal."""
        self.n1.answers["/admin/divergence"] = {
            "equal": equal,
            "partitions": [{"silent": []}, {"silent": list(silent)}],
        }


def members(**peer_statuses: str) -> Json:
    return {"members": [{"node": node, "opinion": of} for node, of in peer_statuses.items()]}


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


@pytest.fixture
async def observer(nodes: Nodes) -> AsyncIterator[Observer]:
    async with AsyncExitStack() as put_away:
        urls = {}
        for node, front_end in nodes.front_ends.items():
            application = web.Application()
            application.router.add_route("*", "/{path:.*}", front_end.answer)
            server = await put_away.enter_async_context(TestServer(application))
            urls[node] = str(server.make_url("")).rstrip("/")
        yield await put_away.enter_async_context(Observer(urls))


async def test_read_stats_returns_numeric_metrics_and_up_count(
    nodes: Nodes, observer: Observer
) -> None:
    nodes.n1.answers["/stats"] = {"a": 1, "b": 0.5, "ready": True, "version": "0.1.0", "c": None}
    nodes.n1.answers["/admin/members"] = members(n1="up", n2="down")
    assert await observer.read_stats(["n1"]) == {"n1": {"a": 1, "b": 0.5, "up": 1}}


@pytest.mark.parametrize("path", ["/stats", "/admin/members"])
async def test_read_stats_omits_node_with_partial_response(
    nodes: Nodes, observer: Observer, path: str
) -> None:
    del nodes.n2.answers[path]
    assert (await observer.read_stats(["n1", "n2"])).keys() == {"n1"}


async def test_read_members_up_queries_given_node(nodes: Nodes, observer: Observer) -> None:
    nodes.n2.answers["/admin/members"] = members(n1="suspect", n2="up", n3="up")
    assert await observer.read_members_up("n1") == {"n1", "n2"}
    assert await observer.read_members_up("n2") == {"n2", "n3"}
    del nodes.n2.answers["/admin/members"]
    with pytest.raises(DynamoError):
        await observer.read_members_up("n2")


async def test_locate_objects_returns_placements(nodes: Nodes, observer: Observer) -> None:
    nodes.n1.answers[LOCATE] = {
        "primaries": [{"node": "n2"}, {"node": "n1"}],
        "stand_ins": [{"node": "n3"}],
    }
    [found] = await observer.locate_objects([PLACE], "n1")
    assert found == KeyPlacement(bucket="b", key="k", primaries=("n2", "n1"), stand_ins=("n3",))


@pytest.mark.usefixtures("instant_retries")
async def test_locate_objects_raises_on_error_response(
    observer: Observer,
) -> None:
    with pytest.raises(ClusterError, match="cannot look up the replicas"):
        await observer.locate_objects([PLACE], "n1")


async def test_dump_returns_state_of_each_node(nodes: Nodes, observer: Observer) -> None:
    nodes.n1.holds(b"x", b"", digest="d7")
    nodes.n2.holds(digest=None, hinted_for=("n1",))
    states = await observer.dump_replicas(["n1", "n2"], [PLACE], {PLACE: ("n1",)})
    held = (
        StoredSibling(text="x", modified_at_ms=1_700_000_000_000),
        StoredSibling(text="", deleted=True, modified_at_ms=1_700_000_000_001),
    )
    assert states == (
        ReplicaState(node="n1", bucket="b", key="k", primary=True, digest="d7", values=held),
        ReplicaState(
            node="n2", bucket="b", key="k", primary=False, digest=None, hinted_for=("n1",)
        ),
    )


async def test_dump_summarizes_long_and_damaged_values(nodes: Nodes, observer: Observer) -> None:
    value = TaggedValue(key="k", client="c1", number=1, filler_bytes=100_000)
    nodes.n1.holds(value.body, value.body[:16_384], b"\xff\xfe")
    [state] = await observer.dump_replicas(["n1"], [PLACE], PRIMARIES)
    whole, cut, unknown = (held.text for held in state.values)
    assert whole == str(value)
    assert parse_value_name(cut) is None
    assert len(cut) < 200
    assert unknown == r"\xff\xfe"


@pytest.mark.usefixtures("instant_retries")
async def test_dump_raises_if_any_node_fails(nodes: Nodes, observer: Observer) -> None:
    nodes.n1.holds(b"x")
    with pytest.raises(ClusterError, match="cannot read a node's stored data"):
        await observer.dump_replicas(["n1", "n2"], [PLACE], PRIMARIES)


@pytest.mark.parametrize(("digest", "unlike"), [("d1", 0), ("d2", 1), (None, 1)])
async def test_objects_diverge_when_primary_digests_differ(
    nodes: Nodes, observer: Observer, digest: str | None, unlike: int
) -> None:
    nodes.n1.holds(b"x", digest="d1")
    nodes.n2.holds(b"x", digest=digest)
    assert await observer.count_divergent_objects([PLACE], PRIMARIES) == unlike


async def test_silent_primary_makes_the_count_unknown(nodes: Nodes, observer: Observer) -> None:
    nodes.n1.holds(b"x")
    assert await observer.count_divergent_objects([PLACE], PRIMARIES) is None


async def test_replicas_are_equal_if_trees_match_and_no_hints_remain(
    nodes: Nodes, observer: Observer
) -> None:
    nodes.compared()
    assert await observer.are_replicas_equal(["n1", "n2"])


@pytest.mark.parametrize("left", ["hints_held", "orphan_partitions"])
async def test_replicas_not_equal_with_pending_handoff(nodes, observer, left):
    nodes.compared()
    nodes.n2.answers["/stats"][left] = 1
    assert not await observer.are_replicas_equal(["n1", "n2"])


async def test_replicas_not_equal_with_unresponsive_node(nodes: Nodes, observer: Observer) -> None:
    nodes.compared()
    del nodes.n2.answers["/stats"]
    assert not await observer.are_replicas_equal(["n1", "n2"])


async def test_replicas_not_equal_with_differing_trees(nodes: Nodes, observer: Observer) -> None:
    nodes.compared(equal=False)
    assert not await observer.are_replicas_equal(["n1", "n2"])


async def test_replicas_not_equal_with_missing_tree(nodes: Nodes, observer: Observer) -> None:
    nodes.compared(silent=("n2",))
    assert not await observer.are_replicas_equal(["n1", "n2"])


async def test_replicas_not_equal_without_comparison(nodes: Nodes, observer: Observer) -> None:
    assert not await observer.are_replicas_equal(["n1", "n2"])
