"""One scenario for each documented guarantee of regions."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest

from chaos.simulation.world import until
from dynamo.api.api import Api
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Delete, Script, SetText, Touch
from dynamo.core.encoding.session_tokens import SessionState
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.regions.changes import ShareRequest
from dynamo.core.users.changes import UserChange
from dynamo.errors import BadRequest, DeadlineExceeded, NotReady
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import (
    KeySelection,
    RestoreKeysRequest,
    RestorePageRequest,
)
from dynamo.features.regions.messages.requests import RegionPut, RegionSessionSearch
from dynamo.node.membership.cluster_time import REPAIR_S
from dynamo.rpc.messages.base import REQUESTS
from dynamo.rpc.messages.replicas import ReplicaGet
from dynamo.storage.tree_index import state_digest
from tests.simulation.regions.globe import CARTS, cart, link_of, on_globe, options_of, redis
from tests.simulation.support.restoring import take_dump
from tests.simulation.swarm import runner
from tests.simulation.swarm.regions.channels import MARKER, ChannelClients
from tests.simulation.swarm.regions.clients import RESIDENT

pytestmark = pytest.mark.simulation

KEY, PLUS_ONE = cart("k"), AddInteger(Kind.COUNTER, 1)

CALM = options_of(10.0)
"""With the default time limit there are few rounds, which is cheap."""


async def sharing(globe, claims="each"):
    await globe.link("eu", "us")
    await globe.share("eu", "us", at=["eu", "us"], bucket_type="redis", bucket="0", claims=claims)
    await globe.share("eu", "us")


async def add_user(node, name):
    await Api(node, secret_bytes=node.rng.randbytes).users.create(name, UserChange())


@pytest.mark.slow
def test_concurrent_requests_to_replicate_buckets_all_succeed():
    async def story(globe):
        await globe.link("eu", "us")
        await asyncio.gather(
            *(globe.share("eu", "us", bucket_type="redis", bucket=n, claims="eu") for n in "012")
        )
        assert len((await globe.status("us")).shares) == 3

    on_globe(story, CALM)


def test_new_region_receives_existing_keys_and_then_new_writes_promptly():
    async def story(globe):
        await globe.link("eu", "us")
        for number in range(100):
            await globe.put("eu1", cart(f"k{number}"), "before")
        await globe.share("eu", "us")
        for number in range(100):
            assert await globe.shown("us2", cart(f"k{number}")) == {"before"}
        await globe.put("us1", KEY, "after")
        await asyncio.sleep(0.07)
        assert await globe.shown("eu3", KEY) == {"after"}

    on_globe(story, CALM)


@pytest.mark.slow
def test_link_outage_is_reported_and_region_catches_up_after_queue_overflow():
    async def story(globe):
        await sharing(globe)
        await globe.wait("eu", "us")
        globe.cut("eu", "us")
        session = SessionState()
        await globe.put("eu1", KEY, "first", session=session)
        for number in range(10):
            await globe.put("eu1", cart(f"k{number}"), "overflows")
        with pytest.raises(DeadlineExceeded, match="no response from eu"):
            await globe.shown("us1", KEY, SessionState.from_token(session.to_token()))
        with pytest.raises(DeadlineExceeded, match="us may still be missing writes"):
            await globe.wait("eu", "us", timeout_s=8)
        [us] = (await globe.status("eu")).regions
        assert us.problem
        assert us.lag_ms >= 10_000
        assert us.queued_keys <= 4
        health = await globe.worlds["eu"].call("eu1", lambda node: node.reports.health())
        assert health.verdict.sentence == "Region us cannot be reached."
        globe.heal("eu", "us")
        await globe.wait("eu", "us")
        assert all(globe.holders(cart(f"k{number}"), ["us"]) for number in range(10))
        await asyncio.sleep(3)
        assert (await globe.status("eu")).regions[0].lag_ms == 0

    on_globe(story, options_of(10.0, link_queue_keys_max=4))


@pytest.mark.slow
def test_session_reads_and_conditional_writes_are_consistent_across_regions():
    async def story(globe):
        await sharing(globe, claims="eu")
        session = SessionState()
        await globe.put("eu1", KEY, "mine", session=session)
        assert await globe.shown("us1", KEY) == set()
        assert await globe.shown("us1", KEY, session) == {"mine"}
        claim = SetText(b"me", only_if="missing")
        with pytest.raises(BadRequest, match="send it to eu"):
            await globe.update("us1", redis("lock"), claim)
        assert (await globe.update("eu1", redis("lock"), claim)).number == 1
        reading = Script(b"return 7", (b"lock",), (), (), is_read_only=True)
        assert (await globe.update("us1", redis("lock"), reading)).packed == b":7\r\n"

    on_globe(story, CALM)


@pytest.mark.slow
def test_changing_claims_region_requires_all_granted_claims_to_be_replicated():
    async def story(globe):
        await sharing(globe, claims="eu")
        claim = SetText(b"me", only_if="missing")
        globe.cut("eu", "us")
        assert (await globe.update("eu1", redis("lock"), claim)).number == 1
        await asyncio.sleep(12)
        globe.heal("eu", "us")
        hand_over = partial(globe.share, "eu", "us", bucket_type="redis", bucket="0", claims="us")
        with suppress(NotReady):  # the first call may use a connection from before the cut
            await hand_over(at=["eu"])
        await hand_over(at=["eu", "us"])
        assert (await globe.update("us1", redis("lock"), claim)).number == 0
        moved = {"bucket_type": "redis", "bucket": "0", "claims": "eu"}
        await globe.share("eu", "us", at=["us"], **moved)
        globe.worlds["us"].crash("us3")
        with pytest.raises(NotReady, match="may be missing claims granted in us"):
            await globe.share("eu", "us", at=["eu"], **moved)
        assert (await globe.status("eu")).shares[1].claims == "us"

    on_globe(story, CALM)


def test_initial_sync_blocks_only_dumps_of_that_bucket():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", at=["eu", "us"])
        globe.cut("eu", "us")
        us, carts = globe.worlds["us"], CARTS.encode()
        for selection in (KeySelection(), KeySelection(carts), KeySelection(carts, b"b")):
            with pytest.raises(NotReady, match="initial sync"):
                await us.ask(
                    "us1", lambda api, it=selection: api.installed[DumpService].begin_dump(it)
                )
        await us.ask(
            "us1", lambda api: api.installed[DumpService].begin_dump(KeySelection(b"default"))
        )

    on_globe(story, CALM)


def test_dump_of_another_region_does_not_resurrect_a_collected_key():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.put("eu1", KEY, "dumped")
        dump = await take_dump(globe.worlds["eu"], "eu1")
        await globe.delete("eu1", KEY)
        await globe.collected(KEY, "us", within_s=600)
        [page] = [page for page in dump[1] if page.keys]
        for undelete, outcome in ((False, "deleted"), (True, "restored")):
            given = RestorePageRequest(dump[0].origin, page.keys, page.states, undelete)
            us = globe.worlds["us"]
            assert await us.ask(
                "us1", lambda api, it=given: api.installed[DumpService].restore_page(it)
            ) == [outcome]

    on_globe(story, CALM)


def test_other_region_does_not_collect_a_key_during_a_roll_back():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us")
        await globe.put("eu1", KEY, "dumped")
        eu = globe.worlds["eu"]
        header, _ = await take_dump(eu, "eu1")
        request = RestoreKeysRequest(
            origin=header.origin, dumped_ms=header.began_at_ms, roll_back=True, undelete=True
        )
        await eu.ask("eu1", lambda api: api.installed[DumpService].restore_keys(request))
        await globe.delete("eu1", KEY)
        await asyncio.sleep(200)
        assert globe.holders(KEY, ["eu"])
        await globe.collected(KEY, within_s=200)

    on_globe(story)


def test_status_reports_conflict_policy_changed_by_settings():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", bucket_type="default", bucket="b")
        assert "policy" not in (await globe.status("us")).shares[0].problem
        us = globe.worlds["us"]
        for name in us.names:
            us.crash(name)
        us.cluster = replace(us.cluster, bucket_defaults={"last_write_wins": True})
        await us.start_all()
        assert "conflict policy" in (await globe.status("us")).shares[0].problem

    on_globe(story, CALM)


@pytest.mark.slow
def test_replication_wait_error_explains_why_remote_region_rejects_writes():
    async def story(globe):
        await globe.link("eu", "us")
        await globe.share("eu", "us", at=["eu"])
        with pytest.raises(DeadlineExceeded, match="us does not share"):
            await globe.wait("eu", "us", timeout_s=5)
        await globe.share("eu", "us")
        for machine in globe.worlds["us"].machines.values():
            machine.disk.full = True
        await globe.put("eu1", KEY, "finds no room")
        with pytest.raises(DeadlineExceeded, match="too few primaries in us"):
            await globe.wait("eu", "us", timeout_s=5)

    on_globe(story, CALM, excused=["failed to store a write"])


@pytest.mark.slow
def test_outage_loses_no_increments_or_ttl_extensions():
    async def story(globe):
        await sharing(globe)
        await asyncio.sleep(REPAIR_S)  # until then, no write drops an expired sibling
        counter, limit = redis("counter"), redis("limit")
        for at in ("us1", "us2", "us3"):
            await globe.update(at, counter, PLUS_ONE)
        await globe.put("us1", KEY, "extended", ttl_s=5)
        await globe.update("us1", limit, PLUS_ONE, Touch(None, ttl_ms=5000))
        await globe.wait("us", "eu")
        globe.cut("eu", "us")
        await globe.touch("us1", KEY, 600)
        await globe.update("us1", limit, Touch(None, ttl_ms=600_000))
        await globe.update("eu1", counter, Delete())
        await asyncio.sleep(12)
        for _ in range(20):
            await globe.update("us1", counter, PLUS_ONE)
        await globe.put("eu1", KEY, "blind")
        for _ in range(2):
            await globe.update("eu1", limit, PLUS_ONE)
        assert await globe.number("eu1", limit) == 2
        globe.heal("eu", "us")
        await globe.wait("us", "eu")
        assert await globe.number("eu1", counter) == 20
        assert await globe.number("eu1", limit) == 3
        assert await globe.shown("eu1", KEY) == {"extended", "blind"}

    on_globe(story, CALM)


@pytest.mark.slow
def test_expired_siblings_do_not_accumulate_while_link_is_up():
    async def story(globe):
        await sharing(globe)
        await asyncio.sleep(REPAIR_S)
        for _ in range(15):
            await globe.put("eu1", KEY, "brief", ttl_s=0.5)
            await asyncio.sleep(1)
        view = await globe.worlds["eu"].call("eu1", lambda node: _known(node, KEY))
        assert len(view) <= 6

    async def _known(node, key):
        return node.stores.merged_copy_and_hints(encode_key(key))

    on_globe(story, CALM)


@pytest.mark.slow
def test_data_in_unreplicated_buckets_never_leaves_its_region():
    """Also with hints, a move, tokens, channels and collection, and if a region asks for it."""
    digests = set()

    async def write_resident(globe, at):
        for key in RESIDENT:
            session = SessionState()
            await globe.put(at, key, f"{MARKER} value", session=session)
            await globe.shown(at, key, session)
            for node in globe.world_of(at).running_nodes():
                state = node.stores.objects.get(encode_key(key))
                digests.add(state_digest(encode_key(key), state))

    async def story(globe):
        await asyncio.gather(globe.found("eu"), globe.found("us"))
        eu = globe.worlds["eu"]
        await eu.call("eu1", lambda node: add_user(node, f"{MARKER}-user"))
        await write_resident(globe, "eu1")
        await sharing(globe)
        await globe.put("eu1", KEY, "shared value")
        await (channels := ChannelClients(globe, broken := [])).prepare()
        await channels.judge(globe.worlds)
        assert not broken
        await eu.start(eu.add_machine())
        await write_resident(globe, "eu2")
        await eu.wait_until_healthy()
        eu.crash(max(eu.node("eu1").view.primaries(encode_key(RESIDENT[0]))))
        await asyncio.sleep(3)
        await write_resident(globe, "eu1")
        await until(
            lambda: any(node.stores.hints.hint_count for node in eu.running_nodes()), within_s=1
        )
        await eu.start_all()
        await globe.delete("eu1", KEY)
        await globe.collected(KEY)
        crossed = [bytes(stream) for stream in globe.streams]
        assert any(b"shared value" in stream for stream in crossed)
        secrets = [MARKER.encode(), *(digest.to_bytes(8) for digest in digests - {0})]
        assert not [secret for secret in secrets for stream in crossed if secret in stream]

        region_config, resident = eu.node("eu1").view.regions.region_config, encode_key(RESIDENT[0])
        origin, link = region_config.share_of(encode_key(KEY)).origin, link_of(globe, "us1")
        assert globe.holders(RESIDENT[0])
        for request in (
            ReplicaGet(resident, "", False),
            RegionSessionSearch(origin, resident, b"", 0),
            RegionPut(origin, [resident], [b""]),
        ):
            with pytest.raises(
                (BadRequest, NotReady), match=r"not accepted from other regions|does not share"
            ):
                await globe.worlds["us"].call(
                    "us1", lambda _, it=request: link.call(region_config.me, it)
                )
        answered = {kind.__name__ for kind in link.handlers}
        assert answered == {
            k.__name__ for k in REQUESTS.values() if k.__name__.startswith("Region")
        }

    on_globe(story)


@pytest.mark.slow
def test_unreplicated_keys_are_collected_while_the_region_link_is_down():
    async def story(globe):
        await sharing(globe)
        globe.cut("eu", "us")
        for key in (KEY, RESIDENT[0]):
            await globe.put("eu1", key, "brief", ttl_s=1)
        await globe.collected(RESIDENT[0])
        await asyncio.sleep(6)
        assert sum(share.dead_keys for share in (await globe.status("eu")).shares) == 1

    on_globe(story)


def test_invalid_requests_are_rejected_without_effect():
    async def story(globe):
        await globe.link("eu", "us")
        eu, us = globe.worlds["eu"], globe.worlds["us"]
        bucket, default = Bucket(b"default", b"b"), {"bucket_type": "default", "bucket": "b"}
        await globe.share("eu", "us", at=["eu"])
        await globe.share("eu", "us", at=["eu"], **default)
        await globe.put("us1", KEY, "here first")
        await us.ask(
            "us1", lambda api: api.buckets.change_properties(bucket, {"last_write_wins": True})
        )
        configs = [
            node.view.regions.region_config for world in (eu, us) for node in world.running_nodes()
        ]
        for why, mistake in {
            "not empty in us": globe.share("eu", "us", at=["us"]),
            "last_write_wins here": globe.share("eu", "us", at=["us"], **default),
            "unknown region asia": globe.share("eu", "asia", at=["eu"]),
            "is already shared": globe.share("eu", "us", at=["eu"], bucket="b"),
            "--claims": globe.share("eu", "us", at=["eu"], bucket_type="redis", bucket="0"),
            "local region, eu": globe.operate("eu", lambda it: it.add_region(globe.cards["eu"])),
            "is not shared": globe.operate(
                "us", lambda it: it.share(ShareRequest(bucket_type=CARTS))
            ),
            "carts is shared as a whole": globe.operate(
                "eu", lambda it: it.share(ShareRequest(bucket_type=CARTS, bucket="b"))
            ),
            "cannot change": eu.ask(
                "eu1", lambda api: api.buckets.change_properties(bucket, {"allow_mult": True})
            ),
        }.items():
            with pytest.raises(BadRequest, match=why):
                await mistake
        assert configs == [
            node.view.regions.region_config for world in (eu, us) for node in world.running_nodes()
        ]
        await globe.put("eu1", Key(*bucket, b"k"), "eu serves")
        await until(lambda: link_of(globe, "eu1").is_up(globe.cards["us"].identity), within_s=5)
        assert "us does not share it" in (await globe.status("eu")).shares[0].problem

    on_globe(story, CALM)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_invariants_hold_in_swarm(seed):
    result = runner.run(seed, only="regions")
    assert not result.violations, f"{result.trace}\n{result}"


@pytest.mark.slow
def test_lag_is_unknown_after_removing_node_with_queued_writes():
    async def story(globe):
        await sharing(globe)
        await globe.wait("eu", "us")
        await asyncio.sleep(5)
        globe.cut("eu", "us")
        await globe.put("eu3", KEY, "queued")
        eu = globe.worlds["eu"]
        eu.retire("eu3")
        await eu.call("eu1", lambda node: node.removal.remove("eu3", even_if_up=True))
        await asyncio.sleep(1)
        assert (await globe.status("eu")).regions[0].lag_ms is None

    on_globe(story, CALM)
