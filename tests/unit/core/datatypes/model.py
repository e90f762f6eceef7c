"""One key on three replicas, with the real join and updates, and judges that know only history.

loose    no quorums: any replica takes any command; late messages, restarts, lost disks, collection
strict   R = W = 2, one command at a time: the answers are those of a single copy
sliding  as loose, and each update gives the key a TTL: nothing that it has seen is lost before then
racing   updates of one state at one instant: only those that name an expiry have a say in it
claims   the steps of SET NX in any order: the winner's value and expiry are shown

Command `n` adds or assigns 4**n, so a number tells which commands it counts, and how often.
"""

import itertools
import math
from collections import defaultdict
from typing import NamedTuple

from dynamo.core.datatypes import join, updates
from dynamo.core.datatypes.content import ActorScoreTotal, ActorTotal, Kind, Presence, Score, Text
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    AddScores,
    Assign,
    Confirm,
    Delete,
    Remove,
    Scores,
    SetText,
    Touch,
    Trim,
    Update,
)
from dynamo.core.versioning.siblings import EMPTY
from tests.unit.core.datatypes.encodings import apply_update

STEPS = 24

MIXES = (
    ("set", "set", "delete", "touch"),
    ("add", "add", "remove", "delete"),
    ("add", "add", "remove"),
    ("increment",),
    ("increment", "increment", "delete", "set"),
    ("add", "remove", "touch", "delete"),
    ("set", "delete", "touch", "increment", "add", "remove"),
    ("increment", "increment", "delete", "assign"),
    ("add in", "add in", "remove in", "increment in", "assign in", "remove field"),
)
SORTED_MIXES = (
    ("add scored", "add scored", "remove scored", "delete"),
    ("increment score",),
    ("increment score", "increment score", "remove scored", "add scored", "delete"),
    ("add scored", "increment score", "remove scored", "remove all scores", "touch"),
)


class Broken(Exception):
    """A rule does not hold."""


class Command(NamedTuple):
    """`path` is where it adds, and below which it removes what it has seen, if it `replaces`."""

    name: str
    operation: object
    path: tuple
    replaces: bool


def draw(rng, names, number, now_ms):
    name, member, amount = rng.choice(names), rng.choice((b"a", b"b")), 4**number
    at_ms = rng.choice((None, now_ms + 10, now_ms + 40, now_ms + 100))
    field = rng.choice((b"s_set", b"n_counter", b"r_register"))
    text, inner = b"%d" % amount, (b"m_map",)
    members, counter = (*inner, b"s_set"), (*inner, b"n_counter")
    commands = {
        "set": (SetText(text, expires_at_ms=at_ms), (), True),
        "assign": (SetText(text), (), True),
        "delete": (Delete(), (), True),
        "touch": (Touch(at_ms), (), False),
        "increment": (AddInteger(Kind.STRING, amount), (), False),
        "add": (Add(Kind.SET, (member,)), (member,), True),
        "remove": (Remove(Kind.SET, (member,)), (member,), True),
        "add scored": (AddScores(((member, float(amount)),)), (member,), True),
        "increment score": (
            AddScores(((member, float(amount)),), increments=True),
            (member,),
            False,
        ),
        "remove scored": (Remove(Kind.ZSET, (member,)), (member,), True),
        "remove all scores": (Trim(Scores(0, math.inf)), (), True),
        "add in": (Add(Kind.MAP, (member,), members), (*members, member), True),
        "remove in": (Remove(Kind.MAP, (member,), members), (*members, member), True),
        "increment in": (AddInteger(Kind.MAP, amount, counter), counter, False),
        "assign in": (
            Assign(Kind.MAP, {b"r_register": text}, inner),
            (*inner, b"r_register"),
            True,
        ),
        "remove field": (Remove(Kind.MAP, (field,), inner), (*inner, field), True),
    }
    return Command(name, *commands[name])


def read(state, now_ms):
    return join.content_of(join.decoded_siblings_of(state), now_ms)


def is_dead(state, now_ms):
    return len(state) and not any(
        value.is_alive(now_ms) for value in join.decoded_siblings_of(state)
    )


class Replica:
    """`past` is the commands that it has heard of; unlike its state, it is never collected."""

    def __init__(self, actors, skew_ms, encoding=3):
        self.encoding, self.deletes_win, self.is_remote = encoding, False, lambda _actor: False
        self.actors, self.skew_ms, self.state, self.past = actors, skew_ms, EMPTY, frozenset()
        self.restart()

    def restart(self):
        self.actor, self.floor = next(self.actors).to_bytes(8), 0

    def take(self, state, past=frozenset()):
        self.state, self.past = self.state.merge(state), self.past | past

    def run(self, operation, now_ms, context=None, *, settled_ms=0, touch=()):
        """Returns the dot of the write; None if there was none."""
        before, update = self.state, Update((operation, *touch), context)
        moment = updates.UpdateContext(
            now_ms, now_ms, settled_ms, self.encoding, self.deletes_win, self.is_remote
        )
        after = apply_update(before, self.actor, self.floor, update, moment, 2**20)
        self.state, self.floor = after.state, self.floor + 1
        return (
            None
            if after.state is before
            else (self.actor, after.state.version_vector()[self.actor])
        )


def commands_in(content, by_dot):
    """The numbers of the commands whose effect is shown."""
    if content is None:
        return set()
    entries = [
        entry for node in (content.root, *content.root.descendants()) for entry in node.entries
    ]
    total = sum(entry.total for entry in entries if type(entry) is ActorTotal)
    total += sum(int(entry.text) for entry in entries if type(entry) is Text)
    total += sum(int(entry.score) for entry in entries if type(entry) is Score)
    total += sum(int(sum(entry.parts)) for entry in entries if type(entry) is ActorScoreTotal)
    digits = [total >> 2 * at & 3 for at in range(total.bit_length())]
    if max(digits, default=0) > 1:
        raise Broken("a command counts twice")
    added = {by_dot[entry.actor, entry.counter] for entry in entries if type(entry) is Presence}
    return added | {at for at, digit in enumerate(digits) if digit}


class Loose:
    def __init__(self, rng, mixes=MIXES):
        self.rng, self.actors, self.now_ms = rng, itertools.count(1), 1000
        self.replicas = [Replica(self.actors, rng.choice((-30, 0, 30, 1500))) for _ in range(3)]
        self.encodings = rng.choice(((2, 3, 3), (3, 4), (4,), (4,)))
        for replica in self.replicas:
            replica.encoding = rng.choice(self.encodings)
        self.names = rng.choice(mixes)
        self.flying, self.history, self.by_dot = [], [], {}
        self.removed_by, self.seen_by_a_removal = defaultdict(set), set()
        self.added_again = set()

    def step(self):
        rng = self.rng
        one, other, choice = rng.choice(self.replicas), rng.choice(self.replicas), rng.random()
        if choice < 0.45:
            self.command(one, other)
        elif choice < 0.63:
            other.take(one.state, one.past)
        elif choice < 0.71 and self.flying:
            other.take(*self.flying.pop(rng.randrange(len(self.flying))))
        elif choice < 0.82:
            self.now_ms += rng.choice((1, 15, 120))
        elif choice < 0.87:
            one.restart()
        elif choice < 0.89 and other is not one:
            other.take(one.state, one.past)
            self.replicas[self.replicas.index(one)] = Replica(
                self.actors, one.skew_ms, one.encoding
            )
        else:
            self.synchronise()
            if all(is_dead(one.state, self.now_ms + one.skew_ms) for one in self.replicas):
                self.flying.clear()  # the waits of the collector
                for one in rng.sample(self.replicas, rng.choice((1, 2, 3))):
                    one.state = EMPTY

    def command(self, at, read_at):
        number, now_ms = len(self.history), self.now_ms + at.skew_ms
        command, context, seen = draw(self.rng, self.names, number, now_ms), None, at.past
        if command.name.startswith("remove") and self.rng.random() < 0.5:
            context, seen = read_at.state.version_vector(), at.past & read_at.past
        dot = at.run(command.operation, now_ms, context, settled_ms=self.rng.choice((0, now_ms)))
        if dot is None:
            return
        for earlier in at.past if command.replaces else ():
            if self.history[earlier].path[: len(command.path)] == command.path:
                self.seen_by_a_removal.add(earlier)
                if earlier in seen and command.name in ("add", "add in"):
                    self.added_again.add(earlier)  # it may stay in an incarnation that had expired
                elif earlier in seen:
                    self.removed_by[earlier].add(number)
        self.history.append(command)
        self.by_dot[dot] = number
        at.past |= {number}
        self.flying.append((at.state, at.past))

    def synchronise(self):
        for one, other in itertools.permutations(self.replicas, 2):
            other.take(one.state, one.past)

    def judge(self, replica):
        before = None
        for ahead_ms in (0, 20, 60, 2000):
            content = read(replica.state, self.now_ms + replica.skew_ms + ahead_ms)
            shown = commands_in(content, self.by_dot)
            if any(self.removed_by[number] & replica.past for number in shown):
                raise Broken("a removed value is back")
            if before is not None and not shown <= before:
                raise Broken("expiry uncovers a hidden value")
            before = shown

    def judge_the_end(self):
        self.synchronise()
        self.judge(self.replicas[0])
        first, *others = (read(replica.state, self.now_ms) for replica in self.replicas)
        if any(other != first for other in others):
            raise Broken("replicas differ")
        if {"set", "touch"} & set(self.names):
            return
        shown = commands_in(first, self.by_dot)
        removals = [command.path for command in self.history if command.replaces]
        for number, command in enumerate(self.history):
            is_replaced = self.removed_by[number] or number in self.added_again
            is_add = command.name.startswith("add") and not is_replaced
            # Below encoding 4, a removal may also drop the increments that it has not seen.
            is_reset = any(command.path[: len(path)] == path for path in removals)
            if self.encodings == (4,):
                is_reset = number in self.seen_by_a_removal
            is_increment = command.name.startswith("increment") and not is_reset
            if (is_add or is_increment) and number not in shown:
                raise Broken("an addition is lost")


def loose(rng, mixes=MIXES):
    world = Loose(rng, mixes)
    for _ in range(STEPS):
        before = [replica.state for replica in world.replicas]
        world.step()
        for replica, state in zip(world.replicas, before, strict=True):
            if replica.state is not state:
                world.judge(replica)
    world.judge_the_end()


def loose_sorted(rng):
    loose(rng, SORTED_MIXES)


class SingleCopy:
    """What one copy holds: by member or command, the number of the command that put it there."""

    def __init__(self):
        self.kind, self.held, self.expires_at_ms = None, {}, None

    def run(self, command, number, now_ms):
        name, operation = command.name, command.operation
        if self.expires_at_ms is not None and self.expires_at_ms <= now_ms:
            self.__init__()
        if name in ("set", "assign"):
            self.kind, self.held = "string", {number: number}
            self.expires_at_ms = operation.expires_at_ms
        elif name == "touch":
            self.expires_at_ms = operation.expires_at_ms
        elif name == "increment" and self.kind != "set":
            self.kind, self.held[number] = "string", number
        elif name == "add" and self.kind != "string":
            self.kind, self.held[command.path] = "set", number
        elif name == "remove":
            self.held.pop(command.path, None)
        if name == "delete" or not self.held:
            self.__init__()


def strict(rng):
    actors, now_ms, single, by_dot = itertools.count(1), 1000, SingleCopy(), {}
    replicas, names = [Replica(actors, 0, 2) for _ in range(3)], rng.choice(MIXES[:-1])
    upgrade_at, highest = rng.randrange(-STEPS, 2 * STEPS), rng.choice((3, 4))
    for number in range(STEPS):
        for replica in replicas:
            replica.encoding = highest if number >= upgrade_at else 2
        at, asked = rng.sample(replicas, 2)
        receiver = rng.choice([other for other in replicas if other is not at])
        now_ms += rng.choice((0, 0, 1, 15))
        if rng.random() < 0.1:
            at.restart()
        command = draw(rng, names, number, now_ms)
        at.take(asked.state)
        by_dot[at.run(command.operation, now_ms, settled_ms=rng.choice((0, now_ms)))] = number
        receiver.take(at.state)
        single.run(command, number, now_ms)
        whole = replicas[0].state.merge(replicas[1].state).merge(replicas[2].state)
        if rng.random() < 0.3 and is_dead(whole, now_ms):
            now_ms += 60
            for replica in replicas:
                replica.state = rng.choice((whole, EMPTY))
        for one, other in itertools.combinations(replicas, 2):
            content = read(one.state.merge(other.state), now_ms)
            found = commands_in(content, by_dot), content and content.expires_at_ms
            if found != (set(single.held.values()), single.expires_at_ms):
                raise Broken("a read differs from that of a single copy")


TTL_MS = 100


def sliding(rng):
    actors, now_ms, by_dot = itertools.count(1), 1000, {}
    replicas = [Replica(actors, 0, rng.choice((3, 4))) for _ in range(3)]
    names, until_ms, removed = rng.choice((["increment"], ["add", "add", "remove"])), {}, set()
    for number in range(STEPS // 2):  # so few that no replica has too many incarnations
        now_ms += rng.choice((1, TTL_MS // 2, TTL_MS - 1))
        at, name, settled_ms = rng.choice(replicas), rng.choice(names), 0
        if rng.random() < 0.25:
            read_at = rng.choice((replicas, rng.sample(replicas, 1)))
            for other in read_at:
                at.take(other.state)
            settled_ms = now_ms if read_at is replicas else 0
        touch, own = [Touch(now_ms + TTL_MS)], b"%d" % number
        operation = Add(Kind.SET, (own,)) if len(names) > 1 else AddInteger(Kind.STRING, 4**number)
        by_dot[at.run(operation, now_ms, settled_ms=settled_ms, touch=touch)] = number
        until_ms |= dict.fromkeys(commands_in(read(at.state, now_ms), by_dot), now_ms + TTL_MS)
        if name == "remove" and (others := sorted({*read(at.state, now_ms).value} - {own})):
            member = rng.choice(others)
            at.run(Remove(Kind.SET, (member,)), now_ms, settled_ms=settled_ms)
            removed.add(int(member))
        shown = commands_in(read(merged(replicas), now_ms), by_dot)
        if shown & removed:
            raise Broken("a removed value is back")
        if {number for number, at_ms in until_ms.items() if now_ms < at_ms} - removed - shown:
            raise Broken("an addition is lost")


def merged(replicas):
    return replicas[0].state.merge(replicas[1].state).merge(replicas[2].state)


def racing(rng):
    actors, now_ms = itertools.count(1), 1000
    replicas = [Replica(actors, 0) for _ in range(3)]
    if rng.random() < 0.7:
        replicas[0].encoding = rng.choice((2, 3))
        replicas[0].run(SetText(b"0", expires_at_ms=rng.choice((None, 1500))), now_ms - 10)
        replicas[0].encoding = 3
        for other in replicas:
            other.take(replicas[0].state)
    named = set()
    for number, at in enumerate(replicas):
        at_ms = rng.choice((None, 1100 + number, 1900 + number))
        naming = SetText(b"%d" % 4**number, expires_at_ms=at_ms), Touch(at_ms)
        silent = AddInteger(Kind.STRING, 1), SetText(b"0", keeps_expiry=True)
        operation = rng.choice((*naming, *silent))
        if at.run(operation, now_ms + rng.randrange(3)) and operation in naming:
            named.add(at_ms)
    if named and read(merged(replicas), now_ms + 3).expires_at_ms not in named:
        raise Broken("an update without a TTL has changed the expiry")


def claims(rng):
    actors, clock, winners = itertools.count(1), [1000], []
    replicas = [Replica(actors, 0) for _ in range(3)]

    def claim(at, text):
        others = [other for other in replicas if other is not at]
        found = at.state.merge(rng.choice(others).state)
        yield
        at.take(found)
        until_ms = clock[0] + rng.choice((20, 60, 200))
        dot = at.run(SetText(text, "missing", until_ms), clock[0], settled_ms=0)
        written = at.state
        yield
        rng.choice(others).take(written)
        yield
        found = at.state.merge(rng.choice(others).state)
        if dot is None or any(
            a != at.actor and n > written.version_vector().get(a, 0)
            for a, n in found.version_vector().items()
        ):
            return
        yield
        at.run(Confirm(*dot, until_ms), clock[0])
        rng.choice(others).take(at.state)
        winners.append((text, until_ms))

    def meddle():
        for _ in range(3):
            yield
            one, other = rng.sample(replicas, 2)
            one.take(other.state)
            one.run(AddInteger(Kind.STRING, 0), clock[0]) if read(one.state, clock[0]) else None

    running = [claim(at, b"%d" % 4**number) for number, at in enumerate(replicas)]
    running += [meddle()] * (rng.random() < 0.3)
    while running:
        clock[0] += rng.choice((0, 1, 1, 15))
        if next(step := rng.choice(running), "ended") == "ended":
            running.remove(step)
        holders = [(text, until_ms) for text, until_ms in winners if clock[0] < until_ms]
        if len(holders) > 1:
            raise Broken("a lease has two holders")
        for text, until_ms in holders:
            for one, other in itertools.combinations(replicas, 2):
                content = read(one.state.merge(other.state), clock[0])
                if content is None or content.value != text or content.expires_at_ms != until_ms:
                    raise Broken("a claim that lost has replaced the winner")
