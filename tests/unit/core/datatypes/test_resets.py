"""The records of resets and of winning deletes last as long as they are needed, and no longer."""

import itertools

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import values_of
from dynamo.core.datatypes.operations import Delete, Increment, Remove, SetText
from dynamo.core.datatypes.resets import KEPT_MS
from dynamo.core.datatypes.updates import can_shrink
from dynamo.core.datatypes.versions import resets_of
from dynamo.core.deaths import tombstone_for
from tests.unit.core.datatypes.model import Replica, read


def pair():
    actors = itertools.count(1)
    return Replica(actors, 0, 4), Replica(actors, 0, 4)


def resets(replica):
    return [reset for value in values_of(replica.state) for reset in resets_of(value)]


def test_an_actor_forgets_the_resets_of_its_runs_once_it_has_seen_them():
    counting, removing = pair()
    for number in range(50):
        counting.run(Increment(Kind.HASH, 1, (b"%d" % number,)), 1000)
        removing.take(counting.state)
        removing.run(Remove(Kind.HASH, (b"%d" % number,)), 1000)
        counting.take(removing.state)
        assert len(resets(removing)) == 1


def test_the_reset_of_an_actor_that_has_gone_stays_until_long_after_it_is_settled():
    gone, removing = pair()
    gone.run(Increment(Kind.STRING, 1), 1000)
    removing.take(gone.state)
    removing.run(Delete(), 1000)
    for settled_ms, kept in (0, 1), (KEPT_MS, 1), (KEPT_MS + 1000, 0):
        assert can_shrink(removing.state, settled_ms) == (not kept)
        removing.run(Increment(Kind.STRING, 1), 2 * KEPT_MS, settled_ms=settled_ms)
        assert len(resets(removing)) == kept


def test_a_run_whose_total_no_longer_fits_is_removed_whole():
    counting, removing = pair()
    counting.run(Increment(Kind.STRING, 2**62), 1000)
    for _ in range(5):
        removing.take(counting.state)
        removing.run(Delete(), 1000)
        counting.run(Increment(Kind.STRING, 1), 1000)
        counting.take(removing.state)
        assert (content := read(counting.state, 1000)) is None or content.value == b"1"
        counting.run(Increment(Kind.STRING, 2**62), 1000)


def test_a_logout_stays_final_when_the_next_session_is_replaced_to_free_space():
    saving, leaving = pair()
    leaving.deletes_win = True
    leaving.run(SetText(b"ann"), 1000)
    saving.take(leaving.state)
    saving.run(SetText(b"ann, saved"), 3000)
    leaving.run(Delete(), 2000)
    leaving.run(SetText(b"bob", expires_at_ms=5000), 4000)
    full = leaving.state
    saving.take(full.write(leaving.actor, tombstone_for(full), full.seen(), leaving.floor))
    assert read(saving.state, 9000) is None
