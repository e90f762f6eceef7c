"""Request traces and hint reports show whether a read has its key's hints delivered first."""

import asyncio

import pytest
from rich.console import Console

from chaos.demo.page.sequence import build_diagram
from chaos.simulation.world import until
from dynamo.commands.printing import print_receipt
from dynamo.core.ids import Bucket, encode_key
from dynamo.core.receipts import HintWaitOutcome, decode_receipt
from dynamo.core.sizes import USUAL_TIMEOUT_BYTES_MAX
from dynamo.errors import StaleEpoch
from dynamo.node.repair import awaited_hints
from dynamo.node.repair.handoff import Handoff
from dynamo.rpc.messages.replicas import ReplicaPut
from tests.simulation.support.key_under_test import with_key

pytestmark = pytest.mark.simulation


@pytest.fixture(autouse=True)
def endless_backlog(monkeypatch):
    """Ordinary handoff never reaches the key."""
    monkeypatch.setattr(Handoff, "_begin", lambda _handoff, _target: None)


async def write_to_stand_ins(key, value=b"new"):
    """Returns a second before the partition ends."""
    key.isolate(key.others, for_s=6)
    await asyncio.sleep(5)
    assert (await key.ask(key.others[0], "PUT", value)).status == 204


async def traced_read(key, node):
    reply = await key.ask(node, "GET", query="?trace=true")
    return decode_receipt(reply.headers["x-dynamo-replicas"])


def printed(receipt):
    console = Console(width=200, color_system=None)
    with console.capture() as capture:
        print_receipt(console, receipt)
    return capture.get()


@pytest.mark.parametrize(
    ("entry", "size_bytes"),
    [("primaries", 3), ("others", 3), ("others", USUAL_TIMEOUT_BYTES_MAX + 1)],
)
def test_trace_names_the_holder_that_delivered_each_hint(entry, size_bytes):
    async def scenario(key):
        await write_to_stand_ins(key, bytes(size_bytes))
        await asyncio.sleep(3)
        held = {
            (target, holder)
            for holder in key.others
            for target in key.world.node(holder).stores.hints.counts_by_target()
        }
        node = getattr(key, entry)[0]
        receipt = await traced_read(key, node)
        traced = {
            (replica.node, hint.holder)
            for replica in receipt.read.replicas
            for hint in replica.awaited_hints
            if hint.outcome is HintWaitOutcome.DELIVERED and 0 < hint.waited_ms <= replica.took_ms
        }
        assert traced == held
        assert printed(receipt).count("delivered early") == len(held) == 3
        steps = build_diagram("get", node, receipt, "", failed=False).steps
        rows = [(step.label.rpartition(" ")[2], *step.path) for step in steps]
        for replica, holder in held:
            story = [
                ("read", node, replica),
                ("hint", replica, holder),
                ("early", holder, replica),
                ("A", replica, node),
            ]
            assert [row for row in rows if row in story] == story

        again = await traced_read(key, node)
        assert not any(replica.awaited_hints for replica in again.read.replicas)

    with_key(scenario, anti_entropy=False)


def test_trace_shows_a_wait_that_gave_up():
    async def scenario(key):
        await write_to_stand_ins(key)
        await asyncio.sleep(3)
        for holder in key.others:
            key.world.pause(holder)
        receipt = await traced_read(key, key.primaries[0])
        hints = [hint for replica in receipt.read.replicas for hint in replica.awaited_hints]
        assert {hint.outcome for hint in hints} == {HintWaitOutcome.GAVE_UP}
        assert "gave up" in printed(receipt)
        steps = build_diagram("get", key.primaries[0], receipt, "", failed=False).steps
        assert sum(step.label == "gave up on hint" for step in steps) == len(hints)

    with_key(scenario, anti_entropy=False)


def test_untraced_read_does_not_report_its_wait(monkeypatch):
    reports = []
    monkeypatch.setattr(awaited_hints, "encode_awaited_hints", reports.append)

    async def scenario(key):
        await write_to_stand_ins(key)
        await asyncio.sleep(3)
        assert (await key.ask(key.others[0], "GET", query="?pr=3&r=3")).body == b"new"

    with_key(scenario, anti_entropy=False)
    assert not reports


def early_deliveries(key):
    """The state of each target's hints."""
    return {
        target: node.maintenance.hint_announcer.early_delivery(target)
        for node in map(key.world.node, key.others)
        for target in node.stores.hints.counts_by_target()
    }


def test_early_delivery_is_active_only_while_the_target_confirms_it():
    async def scenario(key):
        await write_to_stand_ins(key)
        assert early_deliveries(key) == dict.fromkeys(key.primaries, "unreachable")
        await asyncio.sleep(3)
        active = dict.fromkeys(key.primaries, "active")
        assert early_deliveries(key) == active
        target = key.primaries[0]
        key.world.node(target).ctx.repairs.hints_before_reads = False
        await asyncio.sleep(1)
        assert early_deliveries(key) == active | {target: "disabled_on_target"}
        key.world.pause(target)
        await asyncio.sleep(10)
        assert early_deliveries(key) == active | {target: "unreachable"}

    with_key(scenario, anti_entropy=False)


@pytest.mark.parametrize(
    ("switch", "state"),
    [("hints_before_reads", "disabled"), ("hinted_handoff", "handoff_disabled")],
)
def test_holder_names_the_switch_that_is_off(switch, state):
    async def scenario(key):
        await write_to_stand_ins(key)
        await asyncio.sleep(3)
        assert early_deliveries(key) == dict.fromkeys(key.primaries, state)

    with_key(scenario, anti_entropy=False, **{switch: False})


async def set_n_val(world, n_val):
    bucket = Bucket(b"default", b"b")
    await world.call("n1", lambda node: node.bucket_properties.change(bucket, {"n_val": n_val}))
    await asyncio.sleep(1)
    await until(
        lambda: not any(n.view.replica_count_overrides.is_changing for n in world.running_nodes()),
        within_s=60,
    )


def test_added_replicas_have_the_writes_that_were_hinted_before_an_increase_of_n_val(
    monkeypatch,
):
    async def scenario(key):
        world = key.world
        await set_n_val(world, 1)
        await write_to_stand_ins(key)
        await asyncio.sleep(3)
        assert early_deliveries(key) == {key.primaries[0]: "active"}
        monkeypatch.undo()  # the increase waits for ordinary handoff
        await set_n_val(world, 3)
        assert early_deliveries(key) == {}
        world.crash(key.primaries[0])
        assert (await key.ask(key.primaries[1], "GET", query="?r=1")).body == b"new"

    with_key(scenario, anti_entropy=False)


def test_stand_in_rejects_a_hint_that_was_routed_before_an_increase_of_n_val():
    async def scenario(key):
        world = key.world
        await set_n_val(world, 1)
        stand_in = world.node(key.others[0])
        hint = ReplicaPut(encode_key(key.key), b"", key.primaries[0], stand_in.view.ring.epoch)
        await set_n_val(world, 3)
        with pytest.raises(StaleEpoch):
            await world.call(
                key.primaries[1], lambda node: node.links.peers.call(key.others[0], hint, 1.0)
            )

    with_key(scenario)


def test_hints_that_are_newer_than_an_increase_of_n_val_are_protected():
    async def scenario(key):
        await set_n_val(key.world, 1)
        await set_n_val(key.world, 3)
        await write_to_stand_ins(key)
        await asyncio.sleep(3)
        assert early_deliveries(key) == dict.fromkeys(key.primaries, "active")

    with_key(scenario, anti_entropy=False)
