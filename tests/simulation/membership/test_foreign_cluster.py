"""Nodes accept nothing from another cluster, even if it has the same name and node ids."""

import asyncio
from dataclasses import replace

import pytest

from chaos.simulation.network import HostWire
from chaos.simulation.world import World, WorldOptions, until
from dynamo.api.readiness import FrontEnd
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import NotReady, PeerUnreachable, QuorumError
from dynamo.node.assembly import rebalancing
from dynamo.node.membership.seed_check import CALLING_S, SeedCheck
from tests.planted.replacing import replaced
from tests.simulation.support.accidents import other_cluster, restore, snapshot_of
from tests.simulation.support.asking import BUCKET, get, key_of, put, seen_in
from tests.simulation.support.restoring import states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

KEY = key_of("k")
R2, W1, W3 = ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=1), WriteQuorum(n=3, w=3)
SMALL = WorldOptions(nodes=3, partitions=8)


async def change_a_property(world, at):
    bucket = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)
    await world.call(at, lambda node: node.bucket_properties.change(bucket, {"r": 1}))


@pytest.mark.parametrize("same_instant", [False, True])
def test_foreign_node_at_member_address_is_ignored(same_instant):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "live", W3)
        other = await other_cluster(world, [KEY])
        gossip_records = world.node("n1").view.gossip_records.hash
        world.crash("n3")
        await other.start("n3")
        await change_a_property(other, "n3")
        await asyncio.sleep(5)
        assert world.node("n1").view.gossip_records.hash == gossip_records
        assert seen_in(await get(world, "n1", KEY, R2)).values == {"live"}
        assert world.node("n1").gate.nodes_of_other_clusters == ["n3"]
        world.crash("n2")
        world.crash("n1")
        await world.start("n1")  # it reaches only the foreign node, and still starts
        await until(lambda: world.machines["n1"].is_serving, within_s=5)

    def founded(right):
        return lambda *given: right(*given[:-1], 1 if same_instant else given[-1])

    with replaced(rebalancing, "founding_placement", founded):
        in_world(1, SMALL, scenario)


@pytest.mark.parametrize("holds", ["a key", "a property", "nothing"])
def test_founder_joins_another_cluster_only_if_empty(holds):
    async def scenario(world):
        await world.start_all()
        machine = world.machines[world.add_machine()]
        seeds, machine.seeds = machine.seeds, {"n4": "n4"}
        await world.start("n4")
        await until(lambda: machine.is_serving, within_s=5)
        if holds == "a key":
            await put(world, "n4", KEY, "own", W1)
        elif holds == "a property":
            await change_a_property(world, "n4")
        await world.stop("n4")
        machine.seeds, gossip_records = seeds, world.node("n1").view.gossip_records.hash
        await world.start("n4")
        if holds == "nothing":
            await until(lambda: "n4" in world.node("n1").ring.nodes, within_s=10)
            return
        await until(lambda: machine.gave_up, within_s=5)
        assert "empty data directory" in machine.gave_up
        assert world.node("n1").view.gossip_records.hash == gossip_records

    in_world(1, SMALL, scenario)


def test_wiped_founder_cannot_rejoin_after_accepting_writes_alone():
    async def scenario(world):
        await world.start_all()
        world.crash("n1")
        world.wipe("n1")
        split(world, ["n1"], ["n2", "n3"])
        await world.start("n1")
        await until(lambda: world.machines["n1"].is_serving, within_s=10)
        await put(world, "n1", KEY, "alone", W1)
        world.network.heal_all()
        await until(lambda: world.machines["n1"].gave_up, within_s=5)
        assert not seen_in(await get(world, "n2", KEY, R2)).values

    in_world(1, SMALL, scenario)


@pytest.mark.parametrize("entry", ["n1", "n4"], ids=["founder", "new node"])
def test_wiped_founder_does_not_report_an_empty_cluster(entry):
    bucket = Bucket(DEFAULT_BUCKET_TYPE, BUCKET)

    async def list_keys(api):
        return [page async for page in api.buckets.list_keys(bucket, 5)]

    async def list_buckets(api):
        return [page async for page in api.buckets.list_buckets(DEFAULT_BUCKET_TYPE, 5)]

    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "old", W3)
        world.crash("n1")
        world.wipe("n1")
        split(world, ["n1", world.add_machine()], ["n2", "n3"])
        await world.start("n1")
        await world.start("n4")
        await asyncio.sleep(20)
        assert world.machines[entry].is_serving
        for listing in (list_keys, list_buckets):
            with pytest.raises(QuorumError):
                await world.ask(entry, listing)
        with pytest.raises(NotReady, match="seed"):
            await take_dump(world, entry, best_effort=True)
        for front_end in (None, FrontEnd.HTTP):
            with pytest.raises(NotReady):
                await world.ask(entry, lambda api, to=front_end: api.readiness.require_ready(to))
        world.network.heal_all()
        await asyncio.sleep(60)
        await world.ask(entry, lambda api: api.readiness.require_ready(None))
        assert list(states_in(await take_dump(world, entry))) == [KEY]

    in_world(1, SMALL, scenario)


@pytest.mark.parametrize("newcomer_is_first", [True, False])
def test_wiped_founder_does_not_form_second_cluster_with_new_node(newcomer_is_first):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "old", W3)
        world.crash("n1")
        world.wipe("n1")
        split(world, ["n1", world.add_machine()], ["n2", "n3"])
        await world.start("n4" if newcomer_is_first else "n1")
        await asyncio.sleep(10)
        await world.start("n1" if newcomer_is_first else "n4")
        await asyncio.sleep(20)
        with pytest.raises(QuorumError):
            await put(world, "n1", KEY, "apart", WriteQuorum(n=3, w=2))
        world.network.heal_all()
        await until(
            lambda: all(len(node.ring.nodes) == 4 for node in world.running_nodes()), within_s=60
        )
        assert seen_in(await get(world, "n4", KEY, R2)).values == {"old"}

    in_world(1, SMALL, scenario)


def test_new_node_stops_with_error_on_wrong_cluster_name():
    async def scenario(world):
        await world.start_all()
        world.cluster = replace(world.cluster, name="dynmao")
        machine = world.machines[world.add_machine()]
        await world.start("n4")
        await until(lambda: machine.gave_up, within_s=5)
        assert "[cluster] name" in machine.gave_up
        assert world.machines["n1"].is_serving

    in_world(1, SMALL, scenario)


@pytest.mark.parametrize(
    "seeds",
    [
        {"n1": "elsewhere"},
        {"n1": "elsewhere", "n3": "n3"},
        {"n3": "n3", "n4": "elsewhere"},  # the new node founds its cluster alone
        {"n2": "n1"},
        {"": "elsewhere"},
        {"": "n3", "n1": "elsewhere"},
    ],
    ids=str,
)
def test_new_node_at_member_address_does_not_join_the_members(seeds):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "live", W3)
        await world.stop("n3")
        own_disk = snapshot_of(world.machines["n3"])
        gossip_records = world.node("n1").view.gossip_records.hash
        last_answer = world.node("n1").gate.answers.get("n3")
        world.wipe("n3")
        world.machines["n3"].seeds = seeds
        await world.start("n3")
        await asyncio.sleep(10)
        assert not world.node("n3").view.peers()
        assert not world.machines["n3"].gave_up
        assert world.node("n1").view.gossip_records.hash == gossip_records
        assert world.node("n1").gate.answers.get("n3") is last_answer
        world.crash("n3")
        restore(world.machines["n3"], own_disk)
        world.machines["n3"].seeds = None
        await world.start("n3")
        await until(lambda: world.machines["n3"].is_serving, within_s=5)

    in_world(1, SMALL, scenario)


@pytest.mark.parametrize(
    "seeds",
    [
        {"n1": "n1"},
        {"n1": "n1", "n3": "n3"},
        {"n1": "alias-of-n1"},
        {"n0": "elsewhere", "n1": "n1"},
        {"n3": "n3"},
        {"": "n1"},
        {"": "alias-of-n1"},
        {"": "n3"},
    ],
    ids=str,
)
def test_wiped_member_rejoins_while_its_seeds_are_down(monkeypatch, seeds):
    async def resolve(_wire, host):
        return [host.removeprefix("alias-of-")]

    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "live", W3)
        world.crash("n1")
        world.crash("n3")
        world.wipe("n3")
        world.machines["n3"].seeds = seeds
        await world.start("n3")
        await until(lambda: world.machines["n3"].is_serving, within_s=6)
        assert seen_in(await get(world, "n3", KEY, ReadQuorum(n=3, r=1))).values == {"live"}

    monkeypatch.setattr(HostWire, "resolve", resolve)
    in_world(1, SMALL, scenario)


async def restart_first_node_empty(world, seeds):
    """Start a cluster, and replace n1 with an empty node that the other members keep dialling."""
    await world.start_all()
    await put(world, "n1", KEY, "live", W3)
    world.crash("n1")
    world.wipe("n1")
    world.machines["n1"].seeds = seeds
    await world.start("n1")


@pytest.mark.parametrize("other_seed", ["n2", ""], ids=["named", "unnamed"])
@pytest.mark.parametrize("has_newcomer", [False, True])
def test_wiped_founder_with_outdated_seeds_waits_and_names_a_seed(caplog, other_seed, has_newcomer):
    async def scenario(world):
        await restart_first_node_empty(world, {"n1": "n1", other_seed: "elsewhere"})
        if has_newcomer:
            world.machines[world.add_machine()].seeds = {"n1": "n1"}
            await world.start("n4")
        await asyncio.sleep(30)
        assert world.node("n1").ring.placement is None
        assert not world.machines["n1"].is_serving
        [caller, *_] = [record.caller for record in caplog.records if hasattr(record, "caller")]
        name, address = caller.split("@")
        world.crash("n1")
        world.machines["n1"].seeds = {"n1": "n1", name: address.split(":")[0]}
        await world.start("n1")
        await until(lambda: world.machines["n1"].is_serving, within_s=10)
        assert seen_in(await get(world, "n1", KEY, R2)).values == {"live"}

    in_world(1, SMALL, scenario)


def test_wiped_founder_waits_while_it_cannot_check_its_callers(monkeypatch):
    async def fail(*_arguments):
        raise PeerUnreachable("cannot connect")

    async def scenario(world):
        await restart_first_node_empty(world, {"n1": "n1", "n9": "elsewhere"})
        await asyncio.sleep(30)
        assert world.node("n1").ring.placement is None

    monkeypatch.setattr(SeedCheck, "_fetch_members", fail)
    in_world(1, SMALL, scenario)


@pytest.mark.parametrize("evidence", ["other seed IDs", "the calls end"])
def test_founder_at_a_former_address_starts_alone(evidence):
    async def scenario(world):
        other_seed = "n9" if evidence == "other seed IDs" else "n2"
        await restart_first_node_empty(world, {"n1": "n1", other_seed: "elsewhere"})
        if evidence == "the calls end":
            await asyncio.sleep(5)
            world.crash("n2")
            world.crash("n3")
            await asyncio.sleep(CALLING_S)
        await until(lambda: world.machines["n1"].is_serving, within_s=6)
        assert not world.node("n1").view.peers()

    in_world(1, SMALL, scenario)


@pytest.mark.parametrize("other_seed", ["n2", ""], ids=["named", "unnamed"])
def test_new_cluster_with_the_same_node_ids_starts_at_a_former_address(other_seed):
    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "live", W3)
        host = world.add_duplicate_node("n2", copied=False)
        world.crash("n1")
        world.wipe("n1")
        for name in ("n1", host):
            world.machines[name].seeds = {"n1": "n1", other_seed: host}
            await world.start(name)
            await asyncio.sleep(5)
        await until(lambda: world.machines[host].is_serving, within_s=10)
        assert set(world.node("n1").ring.nodes) == {"n1", "n2"}
        assert world.node("n1").view.membership.get("n2").rpc.host == host

    in_world(1, SMALL, scenario)


@pytest.mark.parametrize(
    ("successor", "settings"),
    [
        ("cluster", "same"),
        ("cluster", "different"),
        ("empty founder", "same"),
        ("waiting nodes", "same"),
        ("waiting nodes", "different"),
    ],
)
def test_moved_cluster_ignores_the_nodes_at_its_former_addresses(successor, settings):
    cluster = SMALL.cluster if settings == "same" else replace(SMALL.cluster, stragglers_s_max=20.0)

    async def start_successor(world):
        other = World(world.loop, 2, replace(SMALL, cluster=cluster))
        if successor == "cluster":
            await other.start_all()
            for name in other.names:
                other.crash(name)
        other.network = world.network
        names = {"cluster": other.names, "empty founder": ["n1"], "waiting nodes": ["n2", "n3"]}
        for name in names[successor]:
            if successor == "empty founder":
                other.machines[name].seeds = {name: name}
            await other.start(name)
        await asyncio.sleep(3)
        return [other.machines[name] for name in names[successor]]

    async def scenario(world):
        await world.start_all()
        await put(world, "n1", KEY, "moved", W3)
        hosts = {}
        for name in [*world.names]:
            await world.stop(name)
            hosts[name] = world.add_duplicate_node(name, copied=True)
            world.retire(name)
        successors = await start_successor(world)
        for host in reversed(hosts.values()):
            world.machines[host].seeds = hosts
            await world.start(host)
            await asyncio.sleep(4)
        for host in hosts.values():
            assert world.machines[host].is_serving, world.machines[host].gave_up
            assert not world.node(host).gate.nodes_of_other_clusters
        assert seen_in(await get(world, hosts["n1"], KEY, ReadQuorum(n=3, r=3))).values == {"moved"}
        for machine in successors:
            assert not machine.gave_up
            assert all(
                record.rpc.host == record.node_id
                for record in machine.node.view.membership.all_members()
            )

    in_world(1, SMALL, scenario)
