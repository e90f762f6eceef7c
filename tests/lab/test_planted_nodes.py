"""Checks that planted bugs take effect in real nodes, and that unmodified nodes show no symptoms.

A lab experiment's verdict on a planted bug is meaningful only if the bug was active. A bug that
takes effect with virtual time and an in-memory disk might not do so with real ones.

The bug that requires 64 MB states is omitted; the simulation detects it with small messages.
"""

import asyncio
import base64
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, cast

import pytest

from dynamo.client.client import Client
from dynamo.client.reports import fetch_member_list
from dynamo.client.usage_warnings import StandInWarning
from dynamo.client.values import Context
from dynamo.core.encoding.codec import encode_context
from dynamo.core.ids import ACTOR_BYTES, Actor, NodeId
from dynamo.errors import DynamoError, QuorumError
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import COMMAND, NodeProcess
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.settings.toml_files import Settings
from tests.planted.process import command_of
from tests.support.processes import eventually, free_base_port

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.trial]

SHOWS_S_MAX = 20.0
"""The timeout for a condition that must eventually hold. It allows for a busy machine."""

ABSENT_S = 3.0
"""How long to wait before concluding that a condition will not become true."""

QUICK: Final[dict[str, Any]] = {
    "heartbeat_interval_s": 0.1,
    "gossip_interval_s": 0.1,
    "suspect_phi": 3.0,
    "replica_timeout_s": 0.5,
    "handoff_interval_s": 0.1,
    "anti_entropy_interval_s": 0.1,
    "anti_entropy": False,
    "read_repair": False,
}


class Nodes:
    """A small cluster with one bucket, and helpers that send requests to individual nodes."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster

    def __getitem__(self, name: str) -> NodeProcess:
        return self._cluster.nodes[NodeId(name)]

    def client(self, name: str) -> Client:
        return Client([self[name].url], timeout_s=10.0)

    async def put(
        self, name: str, text: str, *, key: str = "k", w: int = 1, sloppy: bool = True
    ) -> None:
        """Write without a causal context."""
        async with self.client(name) as client:
            bucket = client.bucket("b")
            await bucket.put(key, text.encode(), w=w, dw=w, sloppy_quorum=sloppy)

    async def replace(self, name: str, text: str) -> None:
        """Read with R=1, and overwrite the values returned."""
        async with self.client(name) as client:
            found = await client.bucket("b").get("k", r=1)
            await client.bucket("b").put("k", text.encode(), context=found.context, w=1, dw=1)

    async def values(self, name: str, *, key: str = "k", r: int = 1) -> set[str]:
        async with self.client(name) as client:
            found = await client.bucket("b").get(key, r=r)
        return {value.body.decode() for value in found.values}

    async def digest(self, name: str) -> object:
        """The digest of the node's local copy, or None if it has no copy."""
        async with self.client(name) as client:
            return (await client.bucket("b").local("k"))["digest"]

    async def figure(self, name: str, figure: str) -> int:
        async with self.client(name) as client:
            return cast("int", (await client.stats())[figure])

    async def member(self, at: str, name: str) -> tuple[str, str]:
        """The membership state and peer status of node `name`, as reported by node `at`."""
        async with self.client(at) as client:
            report = await fetch_member_list(client)
        return next((m.state, m.opinion) for m in report.members if m.node == name)

    async def kill(self, name: str, *, seen_by: str = "") -> None:
        await self[name].kill()
        if seen_by:
            await self.until_up(seen_by, name, is_up=False)

    async def until_placed(self, n: int) -> None:
        """Wait until the keys of the bucket have moved to a lower number of replicas."""
        async with self.client("n1") as client:

            async def has_moved() -> bool:
                return len((await client.bucket("b").locate("k"))["primaries"]) == n

            await shows(has_moved, f"keys have {n} replicas")
        await self._cluster.wait_until_settled()

    async def until_up(self, at: str, name: str, *, is_up: bool = True) -> None:
        async def has_status() -> bool:
            return ((await self.member(at, name))[1] == "up") is is_up

        await shows(has_status, f"{at} finds {name} {'up' if is_up else 'not up'}")


async def shows(holds: Callable[[], Awaitable[bool]], what: str) -> None:
    await eventually(holds, within_s=SHOWS_S_MAX, what=what)


async def becomes_true(holds: Callable[[], Awaitable[bool]]) -> bool:
    """Whether the condition becomes true within `ABSENT_S`."""
    try:
        await eventually(holds, within_s=ABSENT_S, what="")
    except AssertionError:
        return False
    return True


# -- scenarios that detect each bug ----------------------------------------------------------------


async def loses_what_it_acknowledged(nodes: Nodes) -> bool:
    async with nodes.client("n1") as client:
        bucket = client.bucket("b")
        keys = [f"k{number}" for number in range(20)]
        await asyncio.gather(*(bucket.put(key, b"v") for key in keys))
        await nodes.kill("n1")
        await nodes["n1"].restart()
        found = await asyncio.gather(*(bucket.get(key) for key in keys))
    return any(not one.values for one in found)


async def loses_a_hint_with_the_process(nodes: Nodes) -> bool:
    await nodes.kill("n2", seen_by="n1")
    await nodes.put("n1", "v")

    async def is_kept() -> bool:
        return await nodes.figure("n1", "hints_held") == 1

    await shows(is_kept, "n1 has an undelivered hint")  # the write does not wait for it
    await nodes.kill("n1")
    await nodes["n1"].restart()
    return await nodes.figure("n1", "hints_held") == 0


async def meets_a_strict_quorum_with_a_stand_in(nodes: Nodes) -> bool:
    async with nodes.client("n1") as client:
        await client.bucket("b").set_properties({"n_val": 2})
        await nodes.until_placed(2)
        located = [(key, await client.bucket("b").locate(key)) for key in map(str, range(20))]
    key = next(key for key, report in located if "'n3'" in str(report["primaries"]))
    await nodes.kill("n3", seen_by="n1")
    await nodes.until_up("n2", "n3", is_up=False)
    try:
        await nodes.put("n1", "v", key=key, w=2, sloppy=False)
    except QuorumError:
        return False
    return True


async def drops_a_concurrent_value(nodes: Nodes) -> bool:
    await nodes.kill("n2", seen_by="n1")
    await nodes.put("n1", "one")
    await nodes.kill("n1")
    await nodes["n2"].restart()
    await nodes.put("n2", "other")
    await nodes["n1"].restart()

    async def are_equal() -> bool:
        return await nodes.digest("n1") == await nodes.digest("n2")

    await shows(are_equal, "both hold the same")
    return await nodes.values("n1", r=2) != {"one", "other"}


async def loses_a_write_under_an_old_dot(nodes: Nodes) -> bool:
    for number in range(3):
        await nodes.put("n2", f"before {number}", w=2)
    await nodes.kill("n2")
    nodes["n2"].wipe()
    await nodes["n2"].restart()
    await nodes.until_up("n2", "n1")
    await nodes.until_up("n1", "n2")
    await nodes.put("n2", "after", w=2)
    return "after" not in await nodes.values("n1", r=2)


async def drops_a_hint_for_a_silent_node(nodes: Nodes) -> bool:
    async def is_held() -> bool:
        return await nodes.figure("n1", "hints_held") == 1

    async def is_gone() -> bool:
        return not await is_held()

    nodes["n2"].pause()
    try:
        await nodes.put("n1", "v")
        await shows(is_held, "a hint for n2")
        return await becomes_true(is_gone)
    finally:
        nodes["n2"].resume()


async def collects_a_deleted_key_at_once(nodes: Nodes) -> bool:
    await nodes.put("n1", "v")
    async with nodes.client("n1") as client:
        assert await client.bucket("b").delete("k")

    async def is_forgotten() -> bool:
        return await nodes.digest("n1") is None

    return await becomes_true(is_forgotten)


async def miss_a_write(nodes: Nodes) -> None:
    """Leave n2 with an older state than n1."""
    await nodes.put("n1", "old", w=2)
    await nodes.kill("n2", seen_by="n1")
    await nodes.replace("n1", "new")
    await nodes["n2"].restart()
    await nodes.until_up("n1", "n2")


async def are_unequal(nodes: Nodes) -> bool:
    return await nodes.digest("n1") != await nodes.digest("n2")


async def compares_without_seeing_a_difference(nodes: Nodes) -> bool:
    await miss_a_write(nodes)
    before = await nodes.figure("n1", "exchanges_total")

    async def have_compared() -> bool:
        return await nodes.figure("n1", "exchanges_total") >= before + 3

    await shows(have_compared, "three comparisons")
    return await are_unequal(nodes)


async def is_not_repaired_by_a_read(nodes: Nodes) -> bool:
    await miss_a_write(nodes)
    assert await nodes.values("n1", r=2) == {"new"}

    async def are_equal() -> bool:
        return not await are_unequal(nodes)

    return not await becomes_true(are_equal)


async def keeps_what_was_superseded(nodes: Nodes) -> bool:
    await nodes.put("n1", "old")
    await nodes.replace("n1", "new")
    return await nodes.values("n1") != {"new"}


def context_of_many(actors: int) -> Context:
    """A context with many actors, like that of a key whose replicas have restarted many times."""
    made_up = {Actor(secrets.token_bytes(ACTOR_BYTES)): 1 for _ in range(actors)}
    return Context.parse(base64.b64encode(encode_context(made_up)).decode())


async def refuses_its_own_context(nodes: Nodes) -> bool:
    async with nodes.client("n1") as client:
        for _ in range(4):
            await client.bucket("b").put("k", b"old", context=context_of_many(2000))
    try:
        await nodes.replace("n1", "new")
    except DynamoError:
        return True
    return await nodes.values("n1") != {"new"}


async def brings_back_what_a_replica_missed(nodes: Nodes) -> bool:
    async with nodes.client("n2") as client:
        await client.bucket("b").put("k", b"old", context=context_of_many(300), w=2)
    await nodes.kill("n2", seen_by="n1")
    await nodes.replace("n1", "newer")
    async with nodes.client("n1") as client:
        context = (await client.bucket("b").get("k", r=1)).context
    await nodes["n2"].restart()
    await nodes.until_up("n1", "n2")
    await nodes.until_up("n2", "n1")
    async with nodes.client("n2") as client:
        await client.bucket("b").put("k", b"new", context=context, w=1)
    return await nodes.values("n2") != {"new"}


async def denies_what_it_does_not_know(nodes: Nodes) -> bool:
    nodes["n2"].pause()
    try:
        with pytest.raises(DynamoError) as caught:
            await nodes.put("n1", "v", w=2, sloppy=False)
    finally:
        nodes["n2"].resume()
    return caught.value.definite


async def takes_a_removed_node_back(nodes: Nodes) -> bool:
    """n2 misses a removal. The bug shows only if n2 then starts the first gossip exchange."""
    await nodes.kill("n2", seen_by="n1")
    await nodes.kill("n3", seen_by="n1")
    async with nodes.client("n1") as client:
        await client.remove("n3", even_if_up=True)
    # A node contacts a returning peer only if it saw that peer fail, so restart n1 and stop n4.
    await nodes.kill("n1")
    await nodes["n1"].restart()
    await nodes.kill("n4", seen_by="n1")
    await nodes["n2"].restart()

    async def is_back() -> bool:
        return (await nodes.member("n1", "n3"))[0] == "member"

    return await becomes_true(is_back)


async def deletes_by_less_than_a_write(nodes: Nodes) -> bool:
    async with nodes.client("n1") as client:
        bucket = client.bucket("b")
        await bucket.set_properties({"w": "all", "sloppy_quorum": False})
        await bucket.put("k", b"v")
        await nodes.kill("n3", seen_by="n1")
        try:
            return await bucket.delete("k")
        except QuorumError:
            return False


async def keeps_what_a_faster_clock_wrote(nodes: Nodes) -> bool:
    async with nodes.client("n1") as client:
        await client.bucket("b").set_properties({"allow_mult": False, "last_write_wins": True})
    await nodes.kill("n2", seen_by="n1")
    await nodes.put("n1", "old")
    async with nodes.client("n1") as client:
        context = (await client.bucket("b").get("k", r=1)).context
    await nodes["n2"].restart()
    await nodes.until_up("n1", "n2")
    await nodes.until_up("n2", "n1")
    async with nodes.client("n2") as client:
        await client.bucket("b").put("k", b"new", context=context, w=2)
    return await nodes.values("n2", r=2) != {"new"}


async def piles_up_overwrites(nodes: Nodes) -> bool:
    """Overwrite a key while its only replica is down, so that all writes share one hint."""
    async with nodes.client("n1") as client:
        bucket = client.bucket("b")
        await bucket.set_properties({"n_val": 1, "allow_mult": False})
        await nodes.until_placed(1)
        located = [(key, await bucket.locate(key)) for key in map(str, range(20))]
        key = next(key for key, report in located if "'n2'" in str(report["primaries"]))
        await nodes.kill("n2", seen_by="n1")
        for number in range(3):
            with pytest.warns(StandInWarning):
                await nodes.put("n1", f"{number}", key=key)
            # A coordinator remembers its own writes, but after a restart it has only its hints.
            await nodes["n1"].restart()
        await nodes["n2"].restart()
        await nodes.until_up("n1", "n2")
        await bucket.set_properties({"allow_mult": True})

        async def has_arrived() -> bool:
            return "2" in await nodes.values("n2", key=key)

        await shows(has_arrived, "the last write at n2")
    return await nodes.values("n2", key=key) != {"2"}


@dataclass(frozen=True, kw_only=True)
class Check:
    """A scenario that detects a planted bug.

    Attributes:
        shows: runs the scenario and returns whether the bug was observed.
        nodes: the number of nodes required.
        settings: node settings to apply on top of `QUICK`.
        clocks_s: how far each node's clock is ahead.
    """

    shows: Callable[[Nodes], Awaitable[bool]]
    nodes: int
    settings: dict[str, Any] = field(default_factory=dict)
    clocks_s: dict[str, float] = field(default_factory=dict)


CHECKS: Final = {
    "acknowledges_before_commit": Check(nodes=1, shows=loses_what_it_acknowledged),
    "keeps_hints_in_memory": Check(nodes=2, shows=loses_a_hint_with_the_process),
    "counts_stand_ins_in_strict_mode": Check(nodes=3, shows=meets_a_strict_quorum_with_a_stand_in),
    "merges_by_wall_clock": Check(
        nodes=2, shows=drops_a_concurrent_value, settings={"anti_entropy": True}
    ),
    "reuses_dots_after_a_restart": Check(nodes=2, shows=loses_a_write_under_an_old_dot),
    "drops_hints_before_they_are_confirmed": Check(
        nodes=2,
        shows=drops_a_hint_for_a_silent_node,
        settings={"suspect_phi": 30.0, "heartbeat_interval_s": 0.5},
    ),
    "collects_tombstones_early": Check(nodes=1, shows=collects_a_deleted_key_at_once),
    "compares_counts_of_keys": Check(
        nodes=2,
        shows=compares_without_seeing_a_difference,
        settings={"hinted_handoff": False, "anti_entropy": True},
    ),
    "repairs_with_the_older_state": Check(
        nodes=2,
        shows=is_not_repaired_by_a_read,
        settings={"hinted_handoff": False, "read_repair": True},
    ),
    "ignores_contexts": Check(nodes=1, shows=keeps_what_was_superseded),
    "names_every_actor_in_contexts": Check(nodes=1, shows=refuses_its_own_context),
    "forgets_what_heads_replaced": Check(
        nodes=2, shows=brings_back_what_a_replica_missed, settings={"hinted_handoff": False}
    ),
    "calls_timeouts_definite": Check(nodes=2, shows=denies_what_it_does_not_know),
    "gossip_revives_the_removed": Check(
        nodes=4, shows=takes_a_removed_node_back, settings={"gossip_interval_s": 60.0}
    ),
    "deletes_by_a_majority": Check(nodes=3, shows=deletes_by_less_than_a_write),
    "last_write_ignores_contexts": Check(
        nodes=2,
        shows=keeps_what_a_faster_clock_wrote,
        settings={"hinted_handoff": False},
        clocks_s={"n1": 60.0},
    ),
    "overwrites_pile_up_in_an_outage": Check(nodes=2, shows=piles_up_overwrites),
}


@pytest.mark.parametrize("planted", [True, False], ids=["planted", "sound"])
@pytest.mark.parametrize("bug", CHECKS)
async def test_check_detects_bug_only_when_it_is_planted(
    tmp_path: Path, bug: str, planted: bool
) -> None:
    check = CHECKS[bug]
    pattern = NodeConfig(node_id=NodeId("n1"), data_dir=Path("data"), **(QUICK | check.settings))
    shared = Settings(cluster=ClusterConfig(bucket_defaults={"allow_mult": True}), node=pattern)
    cluster = LocalCluster(
        tmp_path,
        nodes=check.nodes,
        base_port=free_base_port(check.nodes),
        shared=shared,
        command=command_of(bug) if planted else COMMAND,
        adjust=lambda config: replace(
            config, clock_offset_s=check.clocks_s.get(config.node_id, 0.0)
        ),
    )
    async with cluster:
        assert await check.shows(Nodes(cluster)) is planted
