"""The swarm: simulations that are drawn from seeds, and the invariants that must hold in them.

    python -m tests.simulation.swarm --only mixed --seeds 100 [--first-seed N]
    python -m tests.simulation.swarm --only mixed --with dump --with slow-links --seconds 60
    python -m tests.simulation.swarm --only mixed --seed N [--trace]

`--only` names a profile (`profiles.py`), which `engine/` runs, or one of the specialized `MODELS`.
Without it, each seed draws its kind from `SEEDS_BY_KIND`. The simulation guide describes them.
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
from tests.simulation.swarm import open_bugs
from tests.simulation.swarm.actors import trial as of_actors
from tests.simulation.swarm.actors.dots import DotChecker
from tests.simulation.swarm.bottlenecks import trial as of_bottlenecks
from tests.simulation.swarm.bottlenecks.plans import draw as draw_bottlenecks
from tests.simulation.swarm.cluster.plans import NAMED_SEEDS, SLOW_READ_S
from tests.simulation.swarm.cluster.stored_trees import trees_of_seed
from tests.simulation.swarm.conditions import slow_races
from tests.simulation.swarm.conditions import trial as of_conditions
from tests.simulation.swarm.engine import coverage, trial
from tests.simulation.swarm.engine.result import Result
from tests.simulation.swarm.guards import trial as of_guards
from tests.simulation.swarm.guards.plans import draw as draw_guards
from tests.simulation.swarm.object_transactions import trial as of_object_transactions
from tests.simulation.swarm.object_transactions.plans import draw as draw_object_transactions
from tests.simulation.swarm.ordering import trial as of_ordering
from tests.simulation.swarm.ordering.plans import draw as draw_ordering
from tests.simulation.swarm.profiles import PARTS, PROFILES
from tests.simulation.swarm.transactions import trial as of_transactions
from tests.simulation.swarm.transactions.plans import draw as draw_transactions

ORDER, CONDITIONS, GUARDS, ONSET, GRACE = "order", "conditions", "guards", "onset", "grace"
RETRIES, ACTORS, OUTAGES = "retries", "actors", "outages"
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


MODELS = {
    # name: (draws a plan, runs it, whether some of its seeds have cold caches)
    ORDER: (draw_ordering, of_ordering.run_plan, True),
    CONDITIONS: (of_conditions.draw, of_conditions.run_plan, True),
    TRANSACTIONS: (draw_transactions, of_transactions.run_plan, True),
    OBJECT_TRANSACTIONS: (draw_object_transactions, of_object_transactions.run_plan, True),
    GUARDS: (draw_guards, of_guards.run_plan, True),
    WINNERS: (slow_races.draw, slow_races.run_plan, False),
    BOTTLENECKS: (draw_bottlenecks, of_bottlenecks.run_plan, False),
    ACTORS: (of_actors.draw, of_actors.run_plan, False),
}
"""The simulations that have their own plans and trials."""


def run(
    seed: int,
    *,
    only: str | None = None,
    parts: tuple[str, ...] = (),
    is_strict: bool = False,
    keep_all: bool = False,
) -> Result:
    """Turn a seed into a simulation, run it and check it.

    Args:
        seed: determines everything.
        only: the name of a profile or a model.
        parts: the names of parts that a profile's plan must include.
        is_strict: whether the symptoms of open bugs count as violations.
        keep_all: whether the trace keeps every event as text.

    Raises:
        Exception: something failed that is not a rule; its notes hold the trace and the replay.
    """
    words = ["python -m tests.simulation.swarm", f"--seed {seed}"]
    words += [f"--only {only}"] if only else []
    words += [f"--with {name}" for name in parts]
    replay = " ".join(words)
    kind = only or kind_of(seed) or "cluster"
    plan = PROFILES[kind].including(parts).draw(seed) if kind in PROFILES else None
    try:
        with (
            chunks_of_seed(seed),
            trees_of_seed(seed) as trees_judge,
            DotChecker().watching() as dots,
            WakeupAuditor().watching() as wakeups,
        ):
            if plan is None:
                result = _run_model(seed, kind, keep_all=keep_all)
            else:
                result = trial.run_plan(seed, plan, keep_all=keep_all)
            result = trees_judge.add_to(result)
    except Exception as error:
        error.add_note(f"replay: {replay}")
        raise
    result = replace(wakeups.add_to(dots.add_to(result)), replay=replay)
    return result if plan is None or is_strict else open_bugs.set_aside(result, plan)


def kind_of(seed: int) -> str | None:
    """The special kind of world that a seed draws; None for one of the profile `cluster`."""
    kinds = [
        kind
        for kind, (first, modulus, remainders) in SEEDS_BY_KIND.items()
        if seed >= first and seed % modulus in remainders
    ]
    assert len(kinds) <= 1, f"seed {seed} matches several kinds: {kinds}"
    return kinds[0] if kinds else None


def _run_model(seed: int, kind: str, *, keep_all: bool) -> Result:
    draw_plan, run_plan, has_cold_seeds = MODELS[kind]
    if has_cold_seeds and seed >= NAMED_SEEDS and seed % 7 == 2:
        return run_plan(seed, draw_plan(seed), keep_all=keep_all, read_s=SLOW_READ_S)
    return run_plan(seed, draw_plan(seed), keep_all=keep_all)


@dataclass(slots=True, kw_only=True)
class Campaign:
    """Seeds that were run one after the other, and what they came to.

    Attributes:
        first_seed: of them; they are consecutive.
        only: as for `run`, like `parts` and `is_strict`.
        seeds: how many.
        cpu_s: what they took.
        virtual_s: how long their worlds lasted.
        troubles: that happened in them.
        seen: what happened in all of them together.
        failures: what went wrong, each with the command that replays it.
        seeds_by_rule: those that have broken each rule, or raised each type of error.
        seeds_by_open_bug: those that have shown the symptom of each open bug.
        met: the pairs of parts that have been active at the same time.
    """

    first_seed: int
    only: str | None = None
    parts: tuple[str, ...] = ()
    is_strict: bool = False
    seeds: int = 0
    cpu_s: float = 0.0
    virtual_s: float = 0.0
    troubles: int = 0
    seen: Counter[str] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)
    seeds_by_rule: dict[str, list[int]] = field(default_factory=dict)
    seeds_by_open_bug: dict[str, list[int]] = field(default_factory=dict)
    met: set[tuple[str, str]] = field(default_factory=set)

    def run(self, cpu_s: float, *, trace: bool, seeds_max: float = math.inf) -> None:
        """Run so many seeds, or until that much CPU time is spent."""
        begun_s = time.process_time()
        while self.cpu_s < cpu_s and self.seeds < seeds_max:
            seed = self.first_seed + self.seeds
            self.seeds += 1
            try:
                result = run(
                    seed,
                    only=self.only,
                    parts=self.parts,
                    is_strict=self.is_strict,
                )
            except Exception as error:
                notes = error.__notes__[0 if trace else -2 :]
                self.failures.append("\n".join([f"{error!r}", *notes]))
                rules = {type(error).__name__}
            else:
                self._add(result, trace=trace)
                rules = result.broken_rules
                for bug in result.known:
                    self.seeds_by_open_bug.setdefault(f"open bug, {bug}", []).append(seed)
            for rule in rules:
                self.seeds_by_rule.setdefault(rule, []).append(seed)
            self.cpu_s = time.process_time() - begun_s

    def _add(self, result: Result, *, trace: bool) -> None:
        self.virtual_s += result.virtual_s
        self.troubles += result.troubles
        self.seen += result.seen
        self.met |= result.met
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
            for rule, seeds in sorted((self.seeds_by_rule | self.seeds_by_open_bug).items())
        )


def main() -> None:
    """The program."""
    parser = argparse.ArgumentParser(description="Run seeds of the swarm.")
    parser.add_argument("--seconds", type=float, default=60.0, help="of CPU time to spend")
    parser.add_argument("--seeds", type=int, help="run so many, however long they take")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seed", type=int, help="run this one only, and print its digest")
    parser.add_argument("--trace", action="store_true", help="print traces too")
    parser.add_argument("--events", action="store_true", help="print a seed's readable events")
    parser.add_argument("--only", choices=[*PROFILES, *MODELS], help="one kind of seed")
    parser.add_argument(
        "--with",
        dest="parts",
        action="append",
        default=[],
        choices=[part.name for part in PARTS],
        help="a part that every plan of the profile includes; may be repeated",
    )
    parser.add_argument("--strict", action="store_true", help="also fail on open bugs")
    asked = parser.parse_args()
    if asked.parts and asked.only not in PROFILES:
        parser.error("--with needs a profile, such as --only mixed")
    gc.set_threshold(GARBAGE_OBJECTS_MIN)
    selection = {
        "only": asked.only,
        "parts": tuple(asked.parts),
        "is_strict": asked.strict,
    }
    if asked.seed is not None:
        result = run(asked.seed, keep_all=asked.trace, **selection)
        sys.stdout.write((result.trace if asked.trace or asked.events else result.digest) + "\n")
        for bug, violations in result.known.items():
            sys.stdout.write(f"open bug, {bug}: {violations[0]}\n")
        sys.exit(str(result) if result.violations else 0)
    campaign = Campaign(first_seed=asked.first_seed, **selection)
    cpu_s = math.inf if asked.seeds else asked.seconds
    campaign.run(cpu_s, trace=asked.trace, seeds_max=asked.seeds or math.inf)
    for failure in campaign.failures:
        sys.stdout.write(f"{failure}\n\n")
    for name, count in sorted(campaign.seen.items()):
        sys.stdout.write(f"{count:10}  {name}\n")
    if asked.only == "mixed":
        sys.stdout.write(f"{coverage.describe(PARTS, campaign.met)}\n")
    sys.stdout.write(f"{campaign}\n")
    sys.exit(bool(campaign.failures))
