"""One key in three regions that seldom hear of each other, and whose clocks differ.

windows  a rate limit: each hit is shown until the end of its window, and no longer
logouts  deletes win: nothing of a deleted session is shown, and one that is made anew is
leases   each region grants a lease by itself: one of the winners' values is shown
"""

import itertools

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.merging.overlay import SKEW_MS
from dynamo.core.datatypes.operations import Add, AddInteger, Confirm, Delete, SetText, Touch
from tests.unit.core.datatypes.model import STEPS, Broken, Replica, commands_in, merged, read

WINDOW_MS = 4000


def regions(rng, encoding=4):
    actors = itertools.count(1)
    return [Replica(actors, rng.choice((0, 0, 2000, -3000)), encoding) for _ in range(3)]


def gossip(rng, replicas, fraction):
    for one, other in itertools.permutations(replicas, 2):
        if rng.random() < fraction:
            one.take(other.state, other.past)


def windows(rng):
    replicas, now_ms = regions(rng, rng.choice((3, 4))), 10_000
    fraction, style = rng.choice((0, 0.1, 1)), rng.choice(("incr", "set", "add"))
    ends_ms, by_dot = {}, {}
    for number in range(STEPS):
        now_ms += rng.choice((300, 700, 1500)) + 1  # so no two windows begin at once
        at = rng.choice(replicas)
        at_ms = now_ms + at.skew_ms
        hit = (
            Add(Kind.SET, (b"%d" % number,))
            if style == "add"
            else AddInteger(Kind.STRING, 4**number)
        )
        operations = [hit]
        if read(at.state, at_ms) is None:
            until_ms = at_ms + WINDOW_MS
            operations = (
                [SetText(b"0", None, until_ms), hit] if style == "set" else [hit, Touch(until_ms)]
            )
        by_dot[at.run(operations[0], at_ms, touch=operations[1:])] = number
        ends_ms[number], at.past = read(at.state, at_ms).expires_at_ms, at.past | {number}
        gossip(rng, replicas, 1 if number == STEPS - 1 else fraction)
        for one in replicas:
            at_ms = now_ms + one.skew_ms
            shown = commands_in(read(one.state, at_ms), by_dot)
            if any(ends_ms[hit] <= at_ms for hit in shown):
                raise Broken("a hit outlasts its window")
            # A SET that hides another one may end that one's window too.
            open_hits = {hit for hit in one.past if at_ms + SKEW_MS < ends_ms[hit]}
            if style != "set" and open_hits - shown:
                raise Broken("an addition is lost")


def logouts(rng):
    """`sessions` has, for each command, those that had made the key which it found."""
    replicas, now_ms, fraction = regions(rng), 10_000, rng.choice((0.05, 0.2))
    sessions, ended_by, by_dot, deletes = {}, {}, {}, set()
    for replica in replicas:
        replica.deletes_win = True
    for number in range(STEPS):
        now_ms += rng.choice((1, 500, 6000))
        at = rng.choice(replicas)
        at_ms = now_ms + at.skew_ms
        found = {
            made for one in commands_in(read(at.state, at_ms), by_dot) for made in sessions[one]
        }
        saves = SetText(b"%d" % 4**number), AddInteger(Kind.STRING, 4**number)
        operation = rng.choice((*saves, *saves, Delete()))
        by_dot[at.run(operation, at_ms)] = number
        at.past |= {number}
        if operation in saves:
            sessions[number] = found or {number}
            is_safe = not found and deletes <= at.past and type(operation) is AddInteger
            if is_safe and number not in commands_in(read(merged(replicas), at_ms), by_dot):
                raise Broken("a key that is made anew is lost")
        else:
            ended_by[number] = found
            deletes.add(number)
        gossip(rng, replicas, fraction)
        for one in replicas:
            ended = {made for delete in deletes & one.past for made in ended_by[delete]}
            shown = commands_in(read(one.state, now_ms + one.skew_ms), by_dot)
            if any(sessions[save] <= ended for save in shown):
                raise Broken("a deleted session is back")


def leases(rng):
    replicas, clock, winners = regions(rng, rng.choice((3, 4))), [10_000], []

    def claim(at, text):
        at.is_remote = lambda actor: actor != at.actor
        dot = at.run(SetText(text, "missing", until_ms := clock[0] + 60_000), clock[0])
        yield
        if dot is not None:
            at.run(Confirm(*dot, until_ms), clock[0])
            winners.append(text)
        yield
        at.run(AddInteger(Kind.STRING, 0), clock[0])

    running = [claim(at, b"%d" % 4**number) for number, at in enumerate(replicas)]
    while running:
        clock[0] += rng.choice((0, 1, 15))
        if next(step := rng.choice(running), "ended") == "ended":
            running.remove(step)
        gossip(rng, replicas, 0.2)
        content = read(merged(replicas), clock[0])
        if winners and (content is None or content.value not in winners):
            raise Broken("no winner's value is shown")
