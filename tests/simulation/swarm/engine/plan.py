"""Turns a seed and a profile into a plan: the parts of one simulation.

A plan has few parts, because a simulation with everything in it is an average simulation, and hides
the bugs that show only when something is missing (Groce et al., "Swarm Testing", 2012).

Each part draws its own rank from the seed, and the best ranks win. A new part therefore changes
only the plans that include it, and all other seeds keep their meaning.
"""

import random
from dataclasses import dataclass, replace
from itertools import combinations

from tests.simulation.swarm.engine.part import are_in_conflict


@dataclass(frozen=True, slots=True)
class Round:
    """Faults and operator actions that overlap, while all workloads run."""

    faults: tuple = ()
    operations: tuple = ()

    def __str__(self):
        return " + ".join(part.name for part in self.faults + self.operations) or "calm"


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The classes of one simulation's parts. The seed determines all that they leave open."""

    nodes: int = 5
    configurations: tuple = ()
    workloads: tuple = ()
    rounds: tuple[Round, ...] = (Round(),)

    @property
    def parts(self):
        in_rounds = [part for each in self.rounds for part in each.faults + each.operations]
        return [*self.configurations, *self.workloads, *in_rounds]

    @property
    def names(self):
        return {part.name for part in self.parts}

    @property
    def has_faults(self):
        return any(each.faults for each in self.rounds)

    @property
    def pairs(self):
        """The pairs of parts that are planned to be active at the same time."""
        lasting = self.configurations + self.workloads
        return {
            pair
            for each in self.rounds
            for pair in pairs_of(lasting + each.faults + each.operations)
        }

    def __str__(self):
        lasting = ", ".join(part.name for part in self.configurations + self.workloads)
        return f"{self.nodes} nodes, {lasting}; rounds: {'; '.join(map(str, self.rounds))}"


def plan_of(workload, *rounds, nodes=5, configurations=()):
    """A plan for a test, in which each round is a `Round` or a single fault."""
    rounds = tuple(each if isinstance(each, Round) else Round((each,)) for each in rounds)
    return Plan(
        nodes=nodes,
        configurations=configurations,
        workloads=(workload,),
        rounds=rounds or (Round(),),
    )


def pairs_of(parts):
    return set(combinations(sorted({part.name for part in parts}), 2))


@dataclass(frozen=True, slots=True)
class Choice:
    """Some of `parts`. Their number is one of `counts`, and those in `always` come in addition."""

    parts: tuple = ()
    counts: tuple[int, ...] = (1,)
    always: tuple = ()

    def draw(self, label, chosen):
        """Return parts that have no conflict with each other or with `chosen`, and add them."""

        def rank(part):
            return random.Random(f"{label}/{part.name}").expovariate(part.weight)

        drawn = list(self.always)
        chosen += drawn
        count = len(drawn) + random.Random(label).choice(self.counts)
        for part in sorted(self.parts, key=rank):
            is_new = all(part.name != other.name for other in drawn)
            if len(drawn) < count and is_new and _fits(part, chosen):
                drawn.append(part)
                chosen += [part, *part.needs]
        return tuple(drawn)


def _fits(part, chosen):
    return not any(are_in_conflict(one, other) for one in (part, *part.needs) for other in chosen)


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """A named selection of parts. Faults and operations are drawn anew for each round."""

    nodes: tuple[int, ...] = (3, 3, 4, 5, 5)
    configurations: Choice = Choice()
    workloads: Choice
    faults: Choice = Choice()
    operations: Choice = Choice()
    rounds: tuple[int, ...] = (2, 3)

    def including(self, names):
        """The profile in which every plan has the parts with these names.

        Raises:
            KeyError: the profile has no part with one of the names.
        """
        changes = {}
        missing = set(names)
        for kind in ("configurations", "workloads", "faults", "operations"):
            choice = getattr(self, kind)
            named = tuple(part for part in choice.parts if part.name in names)
            counts = tuple(max(count - len(named), 0) for count in choice.counts)
            changes[kind] = Choice(choice.parts, counts, choice.always + named)
            missing -= {part.name for part in changes[kind].always}
        if missing:
            raise KeyError(f"the profile has no parts named {sorted(missing)}")
        return replace(self, **changes)

    def draw(self, seed):
        rng = random.Random(f"{seed}/plan")
        choices = (self.workloads, self.configurations, self.faults, self.operations)
        chosen = [part for choice in choices for part in choice.always]
        chosen += [needed for part in chosen for needed in part.needs]
        workloads = self.workloads.draw(f"{seed}/workloads", chosen)
        configurations = self.configurations.draw(f"{seed}/configurations", chosen)
        rounds = tuple(
            Round(
                self.faults.draw(f"{seed}/faults/{number}", chosen),
                self.operations.draw(f"{seed}/operations/{number}", chosen),
            )
            for number in range(rng.choice(self.rounds))
        )
        needed = [configuration for part in chosen for configuration in part.needs]
        by_name = {part.name: part for part in (*needed, *configurations)}
        return Plan(
            nodes=rng.choice(self.nodes),
            configurations=tuple(by_name.values()),
            workloads=workloads,
            rounds=rounds,
        )
