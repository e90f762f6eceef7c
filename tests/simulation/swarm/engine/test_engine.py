"""How plans are drawn, and that the shared invariants can fail."""

import asyncio

import pytest

from dynamo.core.ids import Key, encode_key
from dynamo.storage.engine import DeleteRow
from dynamo.storage.tables import Table
from tests.simulation.swarm.engine import coverage, invariants
from tests.simulation.swarm.engine.part import Part
from tests.simulation.swarm.engine.plan import Choice, Plan, Profile, Round
from tests.simulation.swarm.engine.trial import run_plan
from tests.simulation.swarm.engine.workload import Workload
from tests.simulation.swarm.parts.configurations import SlowLinks
from tests.simulation.swarm.parts.faults import Kill, Partition

pytestmark = pytest.mark.simulation

A, B, C, D = (Part.using(name=name) for name in "abcd")
SEEDS = range(100)


def profile_of(*workloads):
    return Profile(workloads=Choice(workloads, counts=(2,)))


def test_new_part_changes_only_the_plans_that_include_it():
    before = profile_of(A, B, C)
    after = profile_of(A, B, C, D)
    unchanged = [seed for seed in SEEDS if "d" not in after.draw(seed).names]
    assert 0 < len(unchanged) < len(SEEDS)
    assert all(before.draw(seed) == after.draw(seed) for seed in unchanged)


def test_parts_with_a_conflict_are_never_drawn_together():
    parts = (A.using(conflicts={"b": "a reason"}), B, C)
    met = {pair for seed in SEEDS for pair in profile_of(*parts).draw(seed).pairs}
    assert met == coverage.possible_pairs(parts) == {("a", "c"), ("b", "c")}


def test_plan_includes_named_parts_and_what_they_need():
    profile = profile_of(A.using(needs=(D,)), B, C).including(["a"])
    assert all(profile.draw(seed).names >= {"a", "d"} for seed in SEEDS)


def test_report_names_missing_pairs_and_conflicts():
    report = coverage.describe((A.using(conflicts={"b": "a reason"}), B, C), {("a", "c")})
    assert report.splitlines() == [
        "1 of 2 possible pairs of parts have met",
        "  b has not met: c",
        "  a never runs with b: a reason",
    ]


class Reads(Workload):
    name = "reads"
    bucket_type = "strict"
    pause_s = 0.2
    query = ""

    async def step(self, _client):
        key = f"k{self.new_number()}"
        await self.http("GET", f"keys/{key}{self.query}", keys=[key])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "query", "rules"),
    [
        pytest.param(Partition, "", set(), id="as in the table"),
        pytest.param(Kill, "?r=3&pr=3", {"unavailable"}, id="refused with a majority"),
        pytest.param(Partition, "?r=1&pr=0", {"minority"}, id="served without a majority"),
    ],
)
def test_guarantee_table_is_checked_during_a_fault(fault, query, rules):
    fault = fault.using(victims=("n1",), duration_s=8.0)
    plan = Plan(nodes=3, workloads=(Reads.using(query=query),), rounds=(Round((fault,)),))
    result = run_plan(1, plan)
    assert result.broken_rules == rules, str(result)
    assert result.seen["guaranteed during a fault"]
    assert result.met == {tuple(sorted(("reads", fault.name)))}


class WritesDuringFlushes(Workload):
    name = "writes-during-flushes"
    bucket_type = "redis"
    aftermath_s = 30

    async def run(self):
        writes = asyncio.gather(*(self._write(node) for node in self.world.names))
        while not writes.done():
            await self.site.record_flush(self.bucket, self.http("POST", "flush", keys=["s"]))
        await asyncio.sleep(1)
        await asyncio.gather(*(self._write(node) for node in self.world.names))

    async def _write(self, node):
        await self.redis(("SADD", "s", node), keys=["s"], node=node)


@pytest.mark.slow
def test_guarantee_table_allows_for_the_attempts_that_flushes_overtake():
    links = SlowLinks.using(round_trip_s=0.4)
    result = run_plan(1, Plan(nodes=4, configurations=(links,), workloads=(WritesDuringFlushes,)))
    assert not result.violations, str(result)
    assert (
        result.seen["writes-during-flushes: unknown"] + result.seen["writes-during-flushes: failed"]
    )


class LosesACopy(Workload):
    name = "loses-a-copy"
    node_settings = {"anti_entropy": False}

    async def run(self):
        await self.http("PUT", "keys/k?w=3", "value", keys=["k"])
        await asyncio.sleep(1)
        place = self.world.node("n1").stores.objects.storage_key(
            encode_key(Key(*self.bucket, b"k"))
        )
        self.world.machines["n1"].disk.apply(DeleteRow(Table.OBJECTS, place))


@pytest.mark.slow
def test_missing_copy_violates_convergence(monkeypatch):
    monkeypatch.setattr(invariants, "CONVERGENCE_S_MAX", 2)
    assert run_plan(1, Plan(nodes=3, workloads=(LosesACopy,))).broken_rules == {"converged"}
