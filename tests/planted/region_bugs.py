"""Planted bugs in inter-region replication (see `docs/design/regions.md` and `bugs.py`)."""

from contextlib import ExitStack, contextmanager, nullcontext

from msgspec.structs import replace

from dynamo.core.objects.dead_keys import death_ms, is_dead
from dynamo.core.regions import changes
from dynamo.core.regions.gossip_records import NodePauseActors, RegionGossipRecords
from dynamo.core.regions.region_config import Region, ShareStage
from dynamo.core.versioning.actors import DotGenerator
from dynamo.features.regions.messages.requests import CollectionBlockers
from dynamo.features.regions.node.actor_renewal import ActorRenewer
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.regions import RegionReplication
from dynamo.features.regions.node.relay import TombstoneRelay
from dynamo.features.regions.node.rollback_guard import RollbackGuard
from dynamo.features.regions.node.sending.anti_entropy import RegionAntiEntropy
from dynamo.features.regions.node.sending.outbox import Outbox
from dynamo.features.regions.node.sending.pieces import RegionStateTransfer
from dynamo.features.regions.node.tombstone_collection import (
    CrossRegionClockPoller,
    CrossRegionTombstoneCheck,
)
from dynamo.node.stores.removal_tracker import RemovalTracker
from dynamo.node.tombstones import answers
from dynamo.node.tombstones.answers import state_clock_digest
from dynamo.rpc.messages.tombstones import TombstoneClockPoll, TombstoneCollect
from tests.planted.replacing import replaced
from tests.planted.tombstone_bugs import takes_messages_however_old


@contextmanager
def _all(*bugs):
    with ExitStack() as planted:
        for bug in bugs:
            planted.enter_context(bug)
        yield


def _instead(owner, name, wrong):
    return replaced(owner, name, lambda _right: wrong)


def local_proof():
    """Each region collects by the proof of one cluster.

    Failure: a region that was unreachable resurrects the value.
    """
    return _instead(RegionReplication, "_proof_of", lambda regions, key: None)


def expired_locally():
    """Only expired keys do, since they expire everywhere.

    Failure: an expired value is still needed as the tombstone for the value it replaced.
    """

    def wrong(right):
        def proof_of(regions, key):
            state = regions._site.stores.objects.newest_state(key)
            return None if state and death_ms(state) else right(regions, key)

        return proof_of

    return replaced(RegionReplication, "_proof_of", wrong)


def grace_period():
    """A region that has long been silent is not asked.

    Failure: a region that was unreachable resurrects the value.
    """

    def wrong(right):
        def round_of(rounds, linked):
            now_s = rounds._ctx.clock_s()
            heard_s = vars(rounds).setdefault("heard_s", dict.fromkeys(linked, now_s))
            heard_s |= dict.fromkeys(filter(rounds._link.is_up, linked), now_s)
            return right(rounds, [region for region in linked if now_s - heard_s[region] < 5])

        return round_of

    return replaced(CrossRegionClockPoller, "_round", wrong)


def stored_there():
    """It is enough that one node of a region has the tombstone.

    Failure: another replica in the remote region still holds the value.
    """

    def only_reachable(right):
        def ask_each(region, requests):
            kept = region._view.reachable
            is_round = TombstoneClockPoll() in requests.values()
            return right(region, {n: r for n, r in requests.items() if n in kept or not is_round})

        return ask_each

    async def ask(relay, request):
        held = (state_clock_digest(relay._local._objects.newest_state(key)) for key in request.keys)
        return CollectionBlockers(
            ["" if a == b else "other" for a, b in zip(held, request.digests, strict=True)]
        )

    def collect_where_reachable(right):
        async def collect(relay, request):
            forget = TombstoneCollect(request.keys, request.digests)
            await relay._local.ask_each(dict.fromkeys(sorted(relay._view.reachable), forget))
            return replace(await right(relay, request), keys=[])

        return collect

    return _all(
        replaced(LocalRegion, "ask_each", only_reachable),
        _instead(TombstoneRelay, "ask_why_not_collectable", ask),
        replaced(TombstoneRelay, "collect", collect_where_reachable),
    )


def no_wait():
    """All nodes of all regions hold the tombstone now, so it can go.

    Failure: a stale state arrives after the tombstone has been collected.
    """
    return _all(
        _instead(CrossRegionClockPoller, "_wait_before", lambda rounds, end: end),
        _instead(RemovalTracker, "recently_removed_keys", lambda watch, storage_keys, since: set()),
    )


def no_age_limit():
    """The link delivers a state however late it is.

    Failure: a stale state arrives after the tombstone has been collected.
    """
    return takes_messages_however_old()


def queue_of_states():
    """The backlog keeps states, not names of keys.

    Failure: a stale state arrives after the tombstone has been collected.
    """

    def keeping(right):
        def note(outbox, key):
            vars(outbox).setdefault("kept", {})[key] = outbox._local._objects.newest_state(key)
            right(outbox, key)

        return note

    def sending(right):
        def read(outbox, keys):
            kept = vars(outbox).get("kept", {})
            return {key: kept.pop(key, None) or now for key, now in right(outbox, keys).items()}

        return read

    return _all(replaced(Outbox, "enqueue", keeping), replaced(Outbox, "_read", sending))


def askers_clock():
    """The collector's clock decides what has expired.

    Failure: the value has not yet expired in a region whose clock is behind.
    """
    return _instead(answers, "is_collectable", lambda state, now_ms: True)


def own_list():
    """The collector asks the regions that it knows, and compares no lists.

    Failure: some node still accepts messages from a removed region or node.
    """
    return _instead(CrossRegionClockPoller, "_check_terms", lambda *_: None)


def added_by_one():
    """One region adds another, and the rest hear of it later.

    Failure: a new region receives its initial sync from a region that is being removed.
    """

    def wrong(right):
        def with_share(region_config, share, theirs, **known):
            region_config = right(region_config, share, theirs, **known)
            share = region_config.entries[share.prefix.hex()]
            return region_config.with_share(
                replace(share, stage=max(share.stage, ShareStage.FILLING))
            )

        return with_share

    return replaced(changes, "with_share", wrong)


def serves_early():
    """A new region serves shared buckets before it is admitted and filled.

    Failure: a new region returns "not found" for keys that it has not received yet.
    """
    return _instead(RegionGossipRecords, "check_bucket_is_served", lambda gossip_records, key: None)


def removed_returns():
    """A removed region is listened to again, with its data.

    Failure: some node still accepts messages from a removed region or node.
    """
    return _instead(Region, "state", property(lambda region: "linked"))


def pause_own_actors():
    """In a pause, keys go that the paused region never wrote.

    Failure: the paused region received the value before every node had stopped sending.
    """
    return _instead(CrossRegionTombstoneCheck, "why_not_collectable", lambda questions, state: "")


def pause_unconfirmed():
    """In a pause, a node takes its inner actor without asking the others.

    Failure: the paused region received the value before every node had stopped sending.
    """

    async def seal(pauses, _rounds):
        local, view, dot_generator = (
            pauses._local,
            pauses._view,
            pauses._local._objects.dot_generator,
        )
        if (
            len(local.config.linked_regions) < len(local.config.regions)
            and view.me not in view.regions.pause_actors_by_node
        ):
            dot_generator.renew_actor()
            await local.publish(
                NodePauseActors().with_actor(dot_generator.actor, ()).to_gossip_record(view.me)
            )

    def sealed_by(gossip_records, _seal):
        return [actor for inner in gossip_records._inner.values() for actor, _ in inner.actors]

    return _all(
        _instead(ActorRenewer, "renew_actor_for_pause", seal),
        _instead(RegionGossipRecords, "actors_created_in_pause", sealed_by),
    )


def skips_expired():
    """Expired states are not sent, since they read as missing.

    Failure: an expired value is still needed as the tombstone for the value it replaced.
    """

    def wrong(right):
        def send(outbox, keys, **how):
            objects, now_ms = outbox._local._objects, outbox._ctx.wall_ms()
            states = {key: objects.newest_state(key) or b"" for key in keys}
            expired = {k for k, s in states.items() if death_ms(s) and is_dead(s, now_ms)}
            return right(outbox, [key for key in keys if key not in expired], **how)

        return send

    return replaced(Outbox, "send", wrong)


def queue_alone():
    """The queue delivers everything, so regions are not compared.

    Failure: the regions diverge after crashes and queue overflows.
    """

    async def equal(comparing, node, partitions):
        return True

    return _instead(RegionAntiEntropy, "_compare_with", equal)


def actor_per_region():
    """The nodes of a region are one actor, to keep clocks short.

    Failure: two nodes generate the same dots.
    """

    def wrong(right):
        def renew(dot_generator):
            right(dot_generator)
            dot_generator.actor = b"a region"

        return renew

    return replaced(DotGenerator, "renew_actor", wrong)


def forgets_removed_nodes():
    """A region does not tell the others which nodes it has removed.

    Failure: some node still accepts messages from a removed region or node.
    """
    return _instead(LocalRegion, "removed_nodes", ())


def keeps_no_rollback_counters():
    """Nobody notices that a region's disks are from the past.

    Failure: a region running on outdated disks resurrects deleted values
    (`features/regions/node/rollback_guard.py`).
    """
    return _instead(RollbackGuard, "remember_counter", lambda rollback_guard, region, counter: None)


def pieces_of_any_age():
    """Each piece of a large state is in time, so the state is.

    Failure: a stale state arrives after the tombstone has been collected.
    """

    def record_once(transfer):
        transfer._services.stores.watch.record_key_removal(transfer._key)
        return nullcontext()

    return _instead(RegionStateTransfer, "_holding_key", record_once)
