"""The swarm: worlds drawn from seeds, as unlike as they can be, and what must hold in all of them.

One seed draws a cluster (3 to 9 nodes, N, settings, latencies), clients (quorums, keys, deletes)
and a few kinds of trouble out of many: a world with everything in it is an average world, and
hides what shows only where something is missing (Groce et al., "Swarm Testing", 2012).

`cluster/plans.py` turns a seed into a plan, and `cluster/trial.py` runs and checks it.

    python -m tests.simulation.swarm --seconds 60 [--first-seed N]     fresh seeds, and counts
    python -m tests.simulation.swarm --seeds 2000 [--first-seed N]     the same, by number
    python -m tests.simulation.swarm --seed N                          digest of the trace of one
    python -m tests.simulation.swarm --seed N --trace                  all of it, bytes included

With --regions, a seed draws several clusters that are linked (`regions/trial.py`). Every second of
those seeds, and every fourth of the others, draws a world of long outages instead (`outages/`).
Without --regions, every eighth seed from 1000 on draws a world in which one of the store's guards
fires on many nodes (`guards/`); with `--only guards`, every seed does. Another eighth has
cold stores on slow disks, where no node may wait for a page on its event loop. So has a seventh
of the worlds of regions, outages, guards, order and conditions, from seed 1000 on.

Without --regions, one seed in sixteen from 1000 on checks availability from the first moment of a
single fault (`onset/`). With `--only onset`, every seed does. One in 32 checks that stalls shorter
than the grace period cause no wrong results (`grace/`, or `--only grace`). Another one in 32
checks the guarantees of retried writes (`retries/`, or `--only retries`). One in 64 checks that
nodes resume their actors safely (`actors/`, or `--only actors`). Another one in 64 races
conditional writes over slow links (`conditions/slow_races.py`, or `--only winners`). One in 32
runs several nodes per machine, with quorums that count machines (`machines/`, `--only machines`).
One in 64 runs a light application beside a heavy job (`neighbours/`, or `--only neighbours`).
One in 64 reads soon after a fault, while hints are pending (`healing/`, or `--only healing`).
One in 64 repairs a node behind a slow link (`bottlenecks/`, or `--only bottlenecks`).
One in 64 watches keys and prefixes through faults (`watches/`, or `--only watches`).
One in 64 checks that the default conflict policy keeps every write (`causal/`, or `--only causal`).
One in 64 runs the client's `update` beside other writes (`updates/`, or `--only updates`).

With --only NAME, only the clients of that feature work (`features/table.py`), in a smaller world.
`--only order` draws the smallest worlds, for the order of commands on a key (`ordering/`), and
`--only conditions` the same for the keys of consistent buckets (`conditions/`). `--only late`
delivers client requests after their timeout, and twice (`late/`). `--only transactions` checks
that commands on several keys are strictly serializable (`transactions/`), and
`--only object-transactions` the same for `POST /transactions` (`object_transactions/`).
"""

import argparse
import gc
import math
import sys
import time
from collections import Counter
from dataclasses import dataclass, field, replace

from tests.search import GARBAGE_OBJECTS_MIN
from tests.simulation.support.chunks import chunks_of_seed
from tests.simulation.support.wakeups import WakeupAuditor
from tests.simulation.swarm.actors import trial as of_actors
from tests.simulation.swarm.actors.dots import DotChecker
from tests.simulation.swarm.bottlenecks import trial as of_bottlenecks
from tests.simulation.swarm.bottlenecks.plans import draw as draw_bottlenecks
from tests.simulation.swarm.causal import trial as of_causal
from tests.simulation.swarm.causal.plans import draw as draw_causal
from tests.simulation.swarm.cluster import trial as of_cluster
from tests.simulation.swarm.cluster.plans import (
    NAMED_SEEDS,
    SLOW_READ_S,
    Plan,
    draw,
    draw_for,
    with_slow_disks,
)
from tests.simulation.swarm.cluster.stored_trees import trees_of_seed
from tests.simulation.swarm.cluster.trial import Result
from tests.simulation.swarm.conditions import slow_races
from tests.simulation.swarm.conditions import trial as of_conditions
from tests.simulation.swarm.features.table import FEATURES
from tests.simulation.swarm.grace import trial as of_grace
from tests.simulation.swarm.grace.plans import draw as draw_grace
from tests.simulation.swarm.guards import trial as of_guards
from tests.simulation.swarm.guards.plans import draw as draw_guards
from tests.simulation.swarm.healing import trial as of_healing
from tests.simulation.swarm.healing.plans import draw as draw_healing
from tests.simulation.swarm.late import trial as of_late
from tests.simulation.swarm.late.plans import draw as draw_late
from tests.simulation.swarm.machines import trial as of_machines
from tests.simulation.swarm.machines.plans import draw as draw_machines
from tests.simulation.swarm.neighbours import trial as of_neighbours
from tests.simulation.swarm.neighbours.plans import draw as draw_neighbours
from tests.simulation.swarm.object_transactions import trial as of_object_transactions
from tests.simulation.swarm.object_transactions.plans import draw as draw_object_transactions
from tests.simulation.swarm.onset import trial as of_onset
from tests.simulation.swarm.onset.plans import draw as draw_onset
from tests.simulation.swarm.ordering import trial as of_ordering
from tests.simulation.swarm.ordering.plans import draw as draw_ordering
from tests.simulation.swarm.outages import trial as of_outages
from tests.simulation.swarm.outages.plans import draw as draw_outages
from tests.simulation.swarm.regions import trial as of_regions
from tests.simulation.swarm.retries import trial as of_retries
from tests.simulation.swarm.retries.plans import draw as draw_retries
from tests.simulation.swarm.transactions import trial as of_transactions
from tests.simulation.swarm.transactions.plans import draw as draw_transactions
from tests.simulation.swarm.updates import trial as of_updates
from tests.simulation.swarm.updates.plans import draw as draw_updates
from tests.simulation.swarm.watches import trial as of_watches
from tests.simulation.swarm.watches.plans import draw as draw_watches

ORDER, CONDITIONS, GUARDS, ONSET, GRACE = "order", "conditions", "guards", "onset", "grace"
RETRIES, ACTORS, LATE, OUTAGES = "retries", "actors", "late", "outages"
WINNERS = "winners"
MACHINES = "machines"
NEIGHBOURS = "neighbours"
HEALING = "healing"
BOTTLENECKS = "bottlenecks"
WATCHES = "watches"
CAUSAL = "causal"
UPDATES = "updates"
TRANSACTIONS = "transactions"
OBJECT_TRANSACTIONS = "object-transactions"

SEEDS_BY_KIND = {
    # kind: (first seed, modulus, remainders)
    OUTAGES: (-math.inf, 4, {3}),
    GUARDS: (NAMED_SEEDS, 8, {6}),
    ONSET: (NAMED_SEEDS, 32, {8, 9}),
    GRACE: (NAMED_SEEDS, 32, {12}),
    RETRIES: (NAMED_SEEDS, 32, {2}),
    ACTORS: (NAMED_SEEDS, 64, {50}),
    WINNERS: (NAMED_SEEDS, 64, {53}),
    MACHINES: (NAMED_SEEDS, 32, {29}),
    NEIGHBOURS: (NAMED_SEEDS, 64, {33}),
    HEALING: (NAMED_SEEDS, 64, {49}),
    BOTTLENECKS: (NAMED_SEEDS, 64, {5}),
    WATCHES: (NAMED_SEEDS, 64, {37}),
    CAUSAL: (NAMED_SEEDS, 64, {21}),
    UPDATES: (NAMED_SEEDS, 64, {13}),
}
"""The seeds that draw a special kind of world. Changing a row changes what recorded seeds test."""


def run(
    seed: int, *, regions: bool = False, only: str | None = None, keep_all: bool = False
) -> Result:
    """Turn a seed into a world, run it and judge it. All tests and commands come through here.

    Raises:
        Exception: something failed that is no rule; its notes hold the trace and the replay.
    """
    replay = f"python -m tests.simulation.swarm --seed {seed}"
    if regions:
        replay += " --regions"
    if only:
        replay += f" --only {only}"
    try:
        with (
            chunks_of_seed(seed),
            trees_of_seed(seed) as trees_judge,
            DotChecker().watching() as dots,
            WakeupAuditor().watching() as wakeups,
        ):
            result = trees_judge.add_to(_run(seed, regions=regions, only=only, keep_all=keep_all))
    except Exception as error:
        error.add_note(f"replay: {replay}")
        raise
    return replace(wakeups.add_to(dots.add_to(result)), replay=replay)


def kind_of(seed: int, *, regions: bool = False) -> str | None:
    """The special kind of world that a seed draws; None for an ordinary one."""
    if regions:
        return OUTAGES if seed % 2 else None
    kinds = [
        kind
        for kind, (first, modulus, remainders) in SEEDS_BY_KIND.items()
        if seed >= first and seed % modulus in remainders
    ]
    assert len(kinds) <= 1, f"seed {seed} matches several kinds: {kinds}"
    return kinds[0] if kinds else None


def _on_its_disks(seed: int, plan: Plan) -> Plan:
    has_slow_disks = seed >= NAMED_SEEDS and seed % 16 in (4, 10)
    return with_slow_disks(plan) if has_slow_disks else plan


def _run(seed: int, *, regions: bool, only: str | None, keep_all: bool) -> Result:
    read_s = SLOW_READ_S if seed >= NAMED_SEEDS and seed % 7 == 2 else None
    how = {"keep_all": keep_all, "read_s": read_s}
    kind = only or kind_of(seed, regions=regions)
    if kind == ORDER:
        return of_ordering.run_plan(seed, draw_ordering(seed), **how)
    if kind == CONDITIONS:
        return of_conditions.run_plan(seed, of_conditions.draw(seed), **how)
    if kind == TRANSACTIONS:
        return of_transactions.run_plan(seed, draw_transactions(seed), **how)
    if kind == OBJECT_TRANSACTIONS:
        return of_object_transactions.run_plan(seed, draw_object_transactions(seed), **how)
    if kind == WINNERS:
        return slow_races.run_plan(seed, slow_races.draw(seed), keep_all=keep_all)
    if kind == MACHINES:
        return of_machines.run_plan(seed, draw_machines(seed), keep_all=keep_all)
    if kind == NEIGHBOURS:
        return of_neighbours.run_plan(seed, draw_neighbours(seed), keep_all=keep_all)
    if kind == HEALING:
        return of_healing.run_plan(seed, draw_healing(seed), keep_all=keep_all)
    if kind == BOTTLENECKS:
        return of_bottlenecks.run_plan(seed, draw_bottlenecks(seed), keep_all=keep_all)
    if kind == WATCHES:
        return of_watches.run_plan(seed, draw_watches(seed), keep_all=keep_all)
    if kind == CAUSAL:
        return of_causal.run_plan(seed, draw_causal(seed), keep_all=keep_all)
    if kind == UPDATES:
        return of_updates.run_plan(seed, draw_updates(seed), keep_all=keep_all)
    if kind == LATE:
        return of_late.run_plan(seed, draw_late(seed), keep_all=keep_all)
    if kind == GUARDS:
        return of_guards.run_plan(seed, draw_guards(seed), **how)
    if kind == ONSET:
        return of_onset.run_plan(seed, draw_onset(seed), keep_all=keep_all)
    if kind == GRACE:
        return of_grace.run_plan(seed, draw_grace(seed), keep_all=keep_all)
    if kind == RETRIES:
        return of_retries.run_plan(seed, draw_retries(seed), keep_all=keep_all)
    if kind == ACTORS:
        return of_actors.run_plan(seed, of_actors.draw(seed), keep_all=keep_all)
    if only:
        return of_cluster.run_plan(
            seed, _on_its_disks(seed, draw_for(seed, FEATURES[only])), keep_all=keep_all
        )
    if kind == OUTAGES:
        return of_outages.run_plan(seed, draw_outages(seed, regions=regions), **how)
    if regions:
        return of_regions.run_seed(seed, **how)
    return of_cluster.run_plan(seed, _on_its_disks(seed, draw(seed)), keep_all=keep_all)


@dataclass(slots=True, kw_only=True)
class Campaign:
    """Seeds that were run one after the other, and what they came to.

    Attributes:
        first_seed: of them; they are consecutive.
        regions: whether they draw linked clusters.
        only: the one feature that has clients, if not all have.
        seeds: how many.
        cpu_s: what they took.
        virtual_s: how long their worlds lasted.
        troubles: that happened in them.
        seen: what happened in all of them together.
        failures: what went wrong, each with the command that replays it.
        seeds_by_rule: those that have broken each rule, or raised each type of error.
    """

    first_seed: int
    regions: bool = False
    only: str | None = None
    seeds: int = 0
    cpu_s: float = 0.0
    virtual_s: float = 0.0
    troubles: int = 0
    seen: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    seeds_by_rule: dict[str, list[int]] = field(default_factory=dict)

    def run(self, cpu_s: float, *, trace: bool, seeds_max: float = math.inf) -> None:
        """Run so many seeds, or until that much CPU time is spent."""
        begun_s = time.process_time()
        while self.cpu_s < cpu_s and self.seeds < seeds_max:
            seed = self.first_seed + self.seeds
            self.seeds += 1
            try:
                result = run(seed, regions=self.regions, only=self.only)
            except Exception as error:
                notes = error.__notes__[0 if trace else -2 :]
                self.failures.append("\n".join([f"{error!r}", *notes]))
                rules = {type(error).__name__}
            else:
                self._add(result, trace=trace)
                rules = {violation.rule for violation in result.violations}
            for rule in rules:
                self.seeds_by_rule.setdefault(rule, []).append(seed)
            self.cpu_s = time.process_time() - begun_s

    def _add(self, result: Result, *, trace: bool) -> None:
        self.virtual_s += result.virtual_s
        self.troubles += result.troubles
        self.seen += result.seen
        if result.violations:
            self.failures.append(f"{result.trace}\n{result}" if trace else str(result))

    def __str__(self) -> str:
        minutes = self.cpu_s / 60
        last = self.first_seed + self.seeds - 1
        return (
            f"seeds {self.first_seed} to {last} in {self.cpu_s:.1f} s of CPU;"
            f" per CPU minute {self.virtual_s / 3600 / minutes:.2f} virtual hours,"
            f" {self.troubles / minutes:.0f} faults, {self.seeds / minutes:.0f} seeds;"
            f" {len(self.failures)} failures"
        ) + "".join(
            f"\n{len(seeds):10}  {rule}: {' '.join(map(str, seeds))}"
            for rule, seeds in sorted(self.seeds_by_rule.items())
        )


def main() -> None:
    """The program."""
    parser = argparse.ArgumentParser(description="Run seeds of the swarm.")
    parser.add_argument("--seconds", type=float, default=60.0, help="of CPU time to spend")
    parser.add_argument("--seeds", type=int, help="run so many, however long they take")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seed", type=int, help="run this one only, and print its digest")
    parser.add_argument("--trace", action="store_true", help="print traces too")
    parser.add_argument("--regions", action="store_true", help="several linked clusters")
    parser.add_argument(
        "--only",
        choices=[
            ORDER,
            CONDITIONS,
            GUARDS,
            ONSET,
            GRACE,
            RETRIES,
            ACTORS,
            LATE,
            WINNERS,
            MACHINES,
            NEIGHBOURS,
            HEALING,
            BOTTLENECKS,
            WATCHES,
            CAUSAL,
            UPDATES,
            TRANSACTIONS,
            OBJECT_TRANSACTIONS,
            *FEATURES,
        ],
        help="the clients of this feature alone",
    )
    asked = parser.parse_args()
    gc.set_threshold(GARBAGE_OBJECTS_MIN)
    if asked.seed is not None:
        result = run(asked.seed, regions=asked.regions, only=asked.only, keep_all=asked.trace)
        sys.stdout.write((result.trace if asked.trace else result.digest) + "\n")
        sys.exit(str(result) if result.violations else 0)
    campaign = Campaign(first_seed=asked.first_seed, regions=asked.regions, only=asked.only)
    cpu_s = math.inf if asked.seeds else asked.seconds
    campaign.run(cpu_s, trace=asked.trace, seeds_max=asked.seeds or math.inf)
    for failure in campaign.failures:
        sys.stdout.write(f"{failure}\n\n")
    for name, count in sorted(campaign.seen.items()):
        sys.stdout.write(f"{count:10}  {name}\n")
    sys.stdout.write(f"{campaign}\n")
    sys.exit(bool(campaign.failures))
