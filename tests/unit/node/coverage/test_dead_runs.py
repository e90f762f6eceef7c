"""Queries skip runs of dead keys, and never a live key, whatever is written and whenever."""

import asyncio
import random
from unittest.mock import patch

import pytest

from dynamo.core.encoding.codec import encode_value
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import KEYS, encode_term_prefix
from dynamo.core.values import Value
from dynamo.node.coverage import dead_runs
from dynamo.node.coverage.dead_runs import DeadRunRecorder
from dynamo.storage import dead_spans
from dynamo.storage.candidates import find_candidates
from dynamo.storage.dead_spans import DeadSpans
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from dynamo.storage.secondary_index import SecondaryIndex
from tests.search import sized
from tests.unit.storage.samples import TOMBSTONE, CommitWaiter, key, write_one

BUCKET = key(b"k")[:-1]
PARTITIONS = 3
FIELD = b"t_bin"
ROW_START = {KEYS: b"", FIELD: encode_term_prefix(FIELD, b"term")}


def indexed(expires_at_ms=None):
    return encode_value(Value(body=b"v", indexes=(("t_bin", "term"),), expires_at_ms=expires_at_ms))


class Replica:
    """An object store that is searched as the query handler searches it."""

    def __init__(self, rng):
        self.engine = MemoryEngine(SimulatedDisk())
        self.index = SecondaryIndex(self.engine)
        self.store = ObjectStore(self.engine, lambda key: key[-1] % PARTITIONS, rng, [self.index])
        self.now_ms = 10
        self.examined = 0

    def replace(self, name, encoded):
        def make_state(siblings, actor, floor):
            return siblings.write(actor, encoded, siblings.version_vector(), floor)

        commit = CommitWaiter()
        write_one(self.store, BUCKET + name, make_state, commit)
        return commit

    def is_live(self, name):
        state = self.store.get(BUCKET + name)
        return state is not None and not is_dead(state, self.now_ms)

    def spans(self, field):
        return self.store.dead_spans if field == KEYS else self.index.dead_spans

    def live_names(self, query, expected=5):
        spans = self.spans(query.field)
        spans.check_time(lambda: self.now_ms)
        recorder = DeadRunRecorder(self.engine, self.store, spans, query, lambda: self.now_ms)
        names = []
        for candidate in find_candidates(self.engine, spans, query, range(PARTITIONS), expected):
            self.examined += 1
            name = candidate.key.removeprefix(BUCKET)
            if self.is_live(name):
                names.append(name)
            else:
                recorder.record_from(candidate.storage_key)
        return names


async def search_while_writing(seed, field):
    rng = random.Random(seed)
    replica = Replica(rng)
    names = [b"%02d" % number for number in range(60)]
    for _ in range(100):
        commits = []
        for name in rng.sample(names, rng.choice([1, 1, 12])):
            choices = [indexed(), indexed(rng.randint(1, 20)), indexed(1), TOMBSTONE, TOMBSTONE]
            commits.append(replica.replace(name, rng.choice(choices)))
        if rng.random() < 0.1:
            replica.engine.fail_next_commit(CommitFault.FULL)
        if rng.random() < 0.2:
            replica.now_ms = rng.randint(1, 20)
        for commit in (commits[0], commits[-1]):  # before and after the writes are durable
            start, stop = sorted(rng.sample(names, 2))
            bounds = ROW_START[field] + start, ROW_START[field] + stop
            query = RangeQuery(BUCKET, field, *bounds, reverse=rng.random() < 0.5)
            live = [name for name in names if start <= name < stop and replica.is_live(name)]
            assert replica.live_names(query, rng.choice([1, 2, 9])) == query.in_order(live)
            await commit.error()
        edges = replica.spans(field).edges
        assert edges == sorted(set(edges))
        assert len(edges) <= 2 * dead_spans.SPANS_MAX


@pytest.mark.parametrize("field", [KEYS, FIELD])
@pytest.mark.parametrize("seed", range(sized(6, thorough=200)))
def test_search_finds_exactly_the_live_keys(seed, field, monkeypatch):
    if seed % 2:
        monkeypatch.setattr(dead_runs, "RUN_KEYS_MAX", 2)
    if seed % 3 == 2:
        monkeypatch.setattr(dead_spans, "SPANS_MAX", 5)
    asyncio.run(search_while_writing(seed, field))


@pytest.mark.parametrize("field", [KEYS, FIELD])
@pytest.mark.parametrize("rule", ["exclude", "check_time"])
def test_live_key_is_skipped_without_safety_rule(rule, field):
    with patch.object(DeadSpans, rule, lambda *_: None), pytest.raises(AssertionError):
        asyncio.run(search_while_writing(0, field))


@pytest.mark.parametrize("field", [KEYS, FIELD])
@pytest.mark.parametrize("reverse", [False, True])
def test_second_search_examines_no_dead_key(reverse, field):
    async def scenario():
        replica = Replica(random.Random(0))
        dead = TOMBSTONE if field == KEYS else indexed(expires_at_ms=1)
        for number in range(900):
            await replica.replace(b"%03d" % number, indexed() if number == 450 else dead).error()
        query = RangeQuery(BUCKET, field, reverse=reverse)
        assert replica.live_names(query) == [b"450"]
        assert replica.examined < 30
        replica.examined = 0
        assert replica.live_names(query) == [b"450"]
        assert replica.examined == 1

    asyncio.run(scenario())
