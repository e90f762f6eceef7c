"""Planted bugs in ordered updates (see `bugs.py`)."""

from collections import Counter
from contextlib import contextmanager

from msgspec.structs import replace

from dynamo.core.datatypes import updates
from dynamo.core.expiry import expiry_times
from dynamo.core.versioning.siblings import EMPTY
from dynamo.core.versioning.stamps import (
    OrderPosition,
    ballot_of_ordered_update,
    cluster_of,
    term_of,
    timestamp_us_of,
)
from dynamo.features.redis.api.read_order import ReadRounds
from dynamo.features.redis.server import plans, set_runs
from dynamo.features.redis.server.write_order import BatchFootprint
from dynamo.node.paxos.acceptor import Acceptor
from dynamo.node.paxos.modes import UpdateMode, UpdateModeSelector
from dynamo.node.paxos.terms import Term, TermRegistry
from dynamo.node.stores.stores import Stores
from dynamo.node.updates import linearizable_reads, paxos_steps
from dynamo.node.updates.groups import UpdateGrouper
from dynamo.node.updates.updater import Updater
from dynamo.storage.promises import PaxosPromiseStore
from tests.planted.replacing import replaced


def _instead(owner, name, wrong):
    """`wrong` gets the right function before its arguments."""
    return replaced(
        owner, name, lambda right: lambda *given, **named: wrong(right, *given, **named)
    )


def _always(owner, name, result):
    return _instead(owner, name, lambda *_, **__: result)


def _lifted_to(floor_us):
    """Ordered updates are stamped as if their ballot had the floor `floor_us(terms, base, own)`."""

    def stamp(right, terms, base, ballot):
        if term := term_of(ballot):
            ballot = ballot_of_ordered_update(
                cluster_of(ballot), floor_us(terms, base, timestamp_us_of(ballot)), term
            )
        return right(terms, base, ballot)

    return _instead(TermRegistry, "new_stamp", stamp)


# -- stamps and terms ----------------------------------------------------------------------------


def set_ignores_own_copy():
    """A SET is stamped above what it has read, but not above what its node has stored since."""

    def stamping(right, it, key_request, found):
        return right(it, key_request, found if key_request.attempt.term else key_request.state)

    return _instead(paxos_steps, "assign_stamp", stamping)


def update_takes_a_new_root():
    """An ordered update is stamped with the time, as a SET is."""
    return _lifted_to(lambda terms, *_: timestamp_us_of(terms.ballot_of_plain_set()))


def read_skipped():
    """A coordinator takes its own copy for the latest."""

    def apply(right, it, key_request, held, *rest):
        key_request.state = key_request.state if held.is_empty else EMPTY
        return right(it, key_request, held, *rest)

    return _instead(Updater, "apply", apply)


def own_copy_ignored():
    """An update is built on its read alone, without the updates of its term since then."""

    def apply(right, it, key_request, held, actor, minted_count):
        if key_request.attempt.term:
            key_request.attempt.term.last_stamps.clear()
        return held.merge(
            right(
                it,
                key_request,
                EMPTY,
                actor,
                max(minted_count, held.version_vector().get(actor, 0)),
            )
        )

    return _instead(Updater, "apply", apply)


def failed_write_is_forgotten():
    """A term forgets its last write of a key as soon as no update of that key is under way."""

    def leave(right, term, key):
        term.failed_keys.clear()
        right(term, key)

    return _instead(Term, "record_update_ended", leave)


def replaced_record_counts():
    """Any state that replaces a damaged record repairs it."""
    return _always(Stores, "may_have_lost", False)


def no_write_back():
    """An update that changes nothing answers from a state that only a minority may hold."""
    return _always(paxos_steps, "_is_agreed", True)


def no_restamp():
    """It writes back what an earlier term has left, with that term's stamp."""
    return _always(OrderPosition, "can_skip_restamping", True)


def puts_pass_the_promise():
    """Replicas refuse the reads of a lower term, but not its writes."""

    def check_write(right, acceptor, key, stamp):
        return term_of(stamp) or right(acceptor, key, stamp)

    return _instead(Acceptor, "check_write", check_write)


def promise_not_durable():
    """A node that starts has promised no term."""

    def load(right, promises, *given):
        right(promises, *given)
        promises.terms = [b""] * len(promises.terms)

    return _instead(PaxosPromiseStore, "__init__", load)


def _copied_without(forget):
    """A node that takes over keys stores only what `forget` leaves of a promise."""

    async def fetch(right, acceptor, source, partitions):
        promises = acceptor.promises
        if acceptor._rebuild.has_all_data and not acceptor._view.placement.targets:
            return await right(acceptor, source, partitions)
        promises.promise = lambda *given: PaxosPromiseStore.promise(promises, *forget(*given))
        fetching[acceptor] += 1
        try:
            return await right(acceptor, source, partitions)
        finally:
            fetching[acceptor] -= 1
            if not fetching[acceptor]:
                del promises.promise

    fetching = Counter()
    return _instead(Acceptor, "fetch_promises", fetch)


def terms_do_not_travel():
    """A rebuild or a move copies the keys and the floor, but not the promised terms."""
    return _copied_without(lambda _terms, floor_us, on_done: ({}, floor_us, on_done))


# -- collection and expiry -----------------------------------------------------------------------


def floor_does_not_travel():
    """A rebuild or a move copies the keys and the terms, but not the floor."""
    return _copied_without(lambda terms, _floor_us, on_done: (terms, 0, on_done))


def no_floor():
    """A replica forgets the stamp of a key that it collects."""
    return _always(PaxosPromiseStore, "add_derived_operations", lambda: None)


@contextmanager
def floor_is_not_promised():
    """Replicas refuse a ballot below their floor, but do not raise their floor to a higher one."""

    def lowered(acceptor, ballot):
        floor_us = min(timestamp_us_of(ballot), acceptor.promises.floor_us)
        return (
            ballot_of_ordered_update(cluster_of(ballot), floor_us, term)
            if (term := term_of(ballot))
            else ballot
        )

    def admits(right, acceptor, key, ballot):
        return right(acceptor, key, lowered(acceptor, ballot))

    def holds_back(right, acceptor, request, *rest):
        return right(acceptor, replace(request, ballot=lowered(acceptor, request.ballot)), *rest)

    with (
        _instead(Acceptor, "admits_read", admits),
        _instead(Acceptor, "delay_read_until_promised", holds_back),
    ):
        yield


def floor_of_one_replica():
    """An update is lifted to its node's floor, although no majority has promised that."""
    return _lifted_to(lambda terms, *_: terms.acceptor.promises.floor_us)


def sets_pass_the_floor():
    """Replicas store a SET that is below their floor."""

    def check_write(right, acceptor, key, stamp):
        return term_of(stamp) and right(acceptor, key, stamp)

    return _instead(Acceptor, "check_write", check_write)


def only_a_miss_is_lifted():
    """An update of a value keeps that value's root, even below the floor."""
    return _lifted_to(lambda _terms, base, floor_us: 0 if base else floor_us)


def delete_is_not_lifted():
    """A delete of a deleted key keeps the old tombstone."""
    return _instead(
        OrderPosition, "can_skip_restamping", lambda right, it, **_: right(it, deletes=False)
    )


def delete_keeps_the_floor():
    """A SET that is stranded for more than 20 s still takes effect after a DEL."""
    return replaced(
        TermRegistry,
        "ballot_for_update",
        lambda right: lambda self, term, **_: right(self, term, may_delete=False),
    )


def delete_of_a_miss_writes_nothing():
    """A key of which a majority holds nothing needs no tombstone."""

    def is_written(right, found, *given):
        return bool(found.values) and right(found, *given)

    return _instead(updates._StateBefore, "is_written_anyway", is_written)


def expiry_not_written():
    """An update that finds its key expired leaves it as it is."""

    def is_written(right, found, *given):
        found._has_expired = False
        return right(found, *given)

    return _instead(updates._StateBefore, "is_written_anyway", is_written)


# -- merging -------------------------------------------------------------------------------------


@contextmanager
def updates_merge():
    """Nothing is ordered."""
    with _always(UpdateModeSelector, "mode_of", UpdateMode.MERGE), claims_without_a_term():
        yield


def stamps_outrank_merging_writes():
    """No stamp is the lowest stamp."""
    return _instead(expiry_times, "winning_stamps", lambda _, found: {max(found)})


def absorbs_from_a_minority():
    """A stamped write replaces a value without a stamp that only its own node holds."""
    return _always(paxos_steps, "_is_replicated", True)


def claims_without_a_term():
    """Where updates merge, a claim ignores the ordered updates that are still under way."""
    return _always(UpdateModeSelector, "conditional_writes_need_term", False)


# -- groups --------------------------------------------------------------------------------------


def group_is_repeated():
    """The members of a group run alone after any error, also if it may have been stored."""

    def end(right, groups, group):
        if group.error is not None:
            group.error.definite = True
        right(groups, group)

    return _instead(UpdateGrouper, "finish_group", end)


@contextmanager
def pipeline_runs_backwards():
    """Reorders grouped commands, even within a pipeline."""

    def group_of(right, groups, members):
        return right(groups, members[::-1])

    def end(right, groups, group):
        right(groups, group)
        group.members = group.members[::-1]

    with (
        _instead(UpdateGrouper, "_group_of", group_of),
        _instead(UpdateGrouper, "finish_group", end),
    ):
        yield


# -- the order of a connection's writes ----------------------------------------------------------


def writes_run_side_by_side():
    """A batch holds writes of different keys."""
    return _instead(BatchFootprint, "admit", lambda *_arguments, **_options: True)


def set_run_is_not_atomic():
    """A run of plain SETs is written in parallel, without a transaction."""

    async def write(_right, client, _source, run, input_bytes):
        return list(await plans.run(client, run, input_bytes))

    return _instead(set_runs, "write", write)


def reads_are_never_repeated():
    """The reads of a pipeline keep their first results, however recently those were written."""
    return _instead(ReadRounds, "_end_of_kept_results", lambda _right, _rounds, _start, end: end)


def repeated_reads_are_trusted():
    """The second round of a pipeline's reads is kept whole."""

    def kept(right, rounds, start, end):
        return end if start else right(rounds, start, end)

    return _instead(ReadRounds, "_end_of_kept_results", kept)


def multi_writes_several_keys():
    """A MULTI runs without a transaction, so each of its keys can fail independently."""
    return _instead(plans, "_needs_transaction", lambda *_arguments: False)


# -- reads ---------------------------------------------------------------------------------------


def linearizable_reads_are_plain():
    """A read of a majority is taken for linearizable."""

    def on_gossip_record(right, modes, record):
        right(modes, record)
        modes.linearizable = set()

    return _instead(UpdateModeSelector, "_on_gossip_record", on_gossip_record)


def trusts_equal_answers():
    """What a majority holds is taken for final, although repair also spreads losers."""

    def can_keep_base(right, stamping, *, deletes):
        return stamping.is_agreed or right(stamping, deletes=deletes)

    return _instead(OrderPosition, "can_skip_restamping", can_keep_base)


def read_ignores_promises():
    """A read returns what a majority holds, although a higher ballot may have missed it."""
    return _instead(linearizable_reads, "is_below_promise", lambda *_arguments: False)


def read_ignores_expiry():
    """A read finds its key expired, and leaves no tombstone."""
    return _instead(linearizable_reads.LinearizableReads, "_is_expiring", lambda *_arguments: False)


def write_back_passes_the_promise():
    """An update that changes nothing writes back as read repair does, without its stamp."""

    def apply(right, it, key_request, *rest):
        state = right(it, key_request, *rest)
        key_request.attempt.stamp = (
            key_request.attempt.stamp if key_request.attempt.updated.is_changed else b""
        )
        return state

    return _instead(Updater, "apply", apply)
