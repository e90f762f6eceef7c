"""Which pairs of parts have been active at the same time, and which never can be."""

from itertools import combinations

from tests.simulation.swarm.engine.part import are_in_conflict


def possible_pairs(parts):
    """The pairs of names that must meet, because no conflict between them is declared."""
    return {
        tuple(sorted((one.name, other.name)))
        for one, other in combinations(parts, 2)
        if not any(
            are_in_conflict(first, second)
            for first in (one, *one.needs)
            for second in (other, *other.needs)
        )
    }


def describe(parts, met):
    """A report on the pairs that have met: for each part, those that it has yet to meet."""
    possible = possible_pairs(parts)
    missing = possible - met
    lines = [f"{len(possible & met)} of {len(possible)} possible pairs of parts have met"]
    for name in sorted(part.name for part in parts):
        others = sorted(second for first, second in missing if first == name)
        if others:
            lines.append(f"  {name} has not met: {', '.join(others)}")
    lines += [
        f"  {part.name} never runs with {other}: {reason}"
        for part in parts
        for other, reason in part.conflicts.items()
    ]
    return "\n".join(lines)
