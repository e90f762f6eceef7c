"""The previous release is upgraded, aligned and given more cores, under load through HAProxy."""

import asyncio
import json
import random
import subprocess
from functools import partial

import pytest

from dynamo import Client, DynamoError
from dynamo.client.errors import Lost
from tests.cluster.witnesses import Witnesses
from tests.support.http_proxies import running_proxy
from tests.support.processes import dynamo, eventually, free_base_port
from tests.support.releases import BAD_LOG, NEW

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(900)]

MACHINES = 3
PROCESSES_MAX = 3
NODES_MAX = MACHINES * PROCESSES_MAX
RESTARTS = 2 * MACHINES
WAIT_S_MAX = 200


class Machine:
    """One `dynamo serve --processes`, with settings that both releases know.

    Attributes:
        urls_by_node: the URL of each node that it can run.
        urls: the URLs of the nodes that it was last started with.
    """

    def __init__(self, home, base_port, number):
        name = f"n{number + 1}"
        first_ports = range(base_port, base_port + NODES_MAX, PROCESSES_MAX)
        seeds = [f"n{i + 1}@127.0.0.1:{port + NODES_MAX}" for i, port in enumerate(first_ports[:2])]
        port = first_ports[number]
        nodes = name, f"{name}-2", f"{name}-3"
        self.urls_by_node = {node: f"http://127.0.0.1:{port + i}" for i, node in enumerate(nodes)}
        self.urls = []
        self.log = home / f"{name}.log"
        self._process = None
        self._settings = home / f"{name}.toml"
        self._settings.write_text(
            f'[node]\nnode_id = "{name}"\ndata_dir = "{name}"\nseeds = {json.dumps(seeds)}\n'
            f"http_port = {port}\nrpc_port = {port + NODES_MAX}\n"
        )

    async def start(self, program, processes):
        self.urls = [*self.urls_by_node.values()][:processes]
        options = ("--config", self._settings, "--processes", str(processes), "--stop-on-eof")
        with self.log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *program, "serve", *options, stdin=subprocess.PIPE, stdout=log, stderr=log
            )

    async def stop(self):
        if self._process is not None and self._process.returncode is None:
            self._process.terminate()
            assert await asyncio.wait_for(self._process.wait(), WAIT_S_MAX) == 0
            self._process.stdin.close()


class Operator:
    """Runs the manual's procedures, and inspects the nodes without going through HAProxy."""

    def __init__(self, machines):
        self._machines = machines

    @property
    def urls(self):
        return [url for machine in self._machines for url in machine.urls]

    async def run(self, *arguments):
        async with dynamo(*arguments, "--node", self.urls[0]) as command:
            output, errors = await command.process.communicate()
            assert command.process.returncode == 0, (output + errors).decode()
        return output

    async def wait_until_settled(self):
        for url in self.urls:
            is_connected = partial(self._reaches_all_members, url)
            await eventually(is_connected, within_s=WAIT_S_MAX, what=f"{url} reaches all nodes")
        await self.run("cluster", "status", "--wait-s", WAIT_S_MAX)
        await self.run("status", "--wait-s", WAIT_S_MAX)

    async def restart_in_turn(self, witnesses, processes):
        for machine in self._machines:
            await self.run("hints", "wait")
            await machine.stop()
            await witnesses.go_on()
            await machine.start(NEW, processes)
            await self.wait_until_settled()
            await witnesses.go_on()

    async def replicas(self):
        async with Client(self.urls) as client:
            return (await client.placement())["replicas"]

    async def statistic_by_node(self, name):
        values = []
        for url in self.urls:
            async with Client([url]) as client:
                values.append((await client.stats())[name])
        return values

    async def counts_machines(self):
        return json.loads(await self.run("status", "--json")).get("quorum_unit") == "machine"

    async def _reaches_all_members(self, url):
        try:
            async with Client([url]) as client:
                members = (await client.members())["members"]
        except DynamoError:
            await asyncio.sleep(0.3)  # leave the CPU to the starting nodes
            return False
        states = [(member["state"], member["opinion"]) for member in members]
        return states == [("member", "up")] * len(self.urls)


@pytest.fixture
async def machines(tmp_path):
    base_port = free_base_port(2 * NODES_MAX)
    made = [Machine(tmp_path, base_port, number) for number in range(MACHINES)]
    yield made
    await asyncio.gather(*(machine.stop() for machine in made))


def replica_sets(replicas):
    return {frozenset(nodes) for nodes in replicas}


def is_interrupted_write(failure):
    """HAProxy disconnects a request that is trying a node just as its health check fails.

    The client repeats a read, but not a write. Only a write's outcome can be indefinite.
    """
    return isinstance(failure.error, Lost) and not failure.error.definite


async def forwards_no_writes(operator, witnesses):
    before = await operator.statistic_by_node("coord_redirs_total")
    await witnesses.go_on()
    return await operator.statistic_by_node("coord_redirs_total") == before


async def found_unaligned_cluster(operator, machines, program):
    """A cluster does not align itself if it grows while a node holds more than 64 MiB."""
    *founders, last = machines
    for machine in founders:
        await machine.start(program, processes=2)
    await operator.wait_until_settled()
    keys = [str(number) for number in range(100)]
    body = random.Random(1).randbytes(2**20)
    async with Client(operator.urls) as client:
        ballast = client.bucket("ballast")
        for key in keys:
            await ballast.put(key, body, w=3)
        await last.start(program, processes=2)
        await operator.wait_until_settled()
        for key in keys:
            await ballast.delete(key)


async def test_upgrade_alignment_and_more_processes_keep_reads_correct(old, machines, tmp_path):
    operator = Operator(machines)
    witnesses = Witnesses("cores", keys=1000, pause_s=0.04)
    is_routed_by_key = partial(forwards_no_writes, operator, witnesses)
    await found_unaligned_cluster(operator, machines, old)
    await witnesses.write_all(operator.urls)
    original = await operator.replicas()
    assert len(replica_sets(original)) > 2

    # The third node of each machine fails its health check until it is added.
    servers = {node: url for machine in machines for node, url in machine.urls_by_node.items()}
    async with running_proxy("haproxy-by-key", tmp_path, servers) as proxy_url:
        async with witnesses.asking([proxy_url], direct=False):
            await eventually(is_routed_by_key, within_s=60, what="HAProxy routes by key")
            await operator.restart_in_turn(witnesses, processes=2)
            await operator.run("cluster", "upgrade", "--yes")
            await eventually(operator.counts_machines, within_s=WAIT_S_MAX, what="the switch ends")
            await operator.wait_until_settled()
            assert await operator.replicas() == original
            assert not any(await operator.statistic_by_node("move_keys_copied_total"))

            preview = json.loads(await operator.run("cluster", "change", "--align", "--json"))
            await operator.run("cluster", "change", "--commit", preview["plan"])
            await operator.wait_until_settled()
            assert len(replica_sets(await operator.replicas())) == 2

            await operator.restart_in_turn(witnesses, processes=3)
            assert set().union(*await operator.replicas()) == servers.keys()
            await eventually(is_routed_by_key, within_s=60, what="HAProxy follows the placement")
            assert len(replica_sets(await operator.replicas())) == 3
        await witnesses.read_all([proxy_url], direct=False)
    assert witnesses.wrong == []
    assert [failure for failure in witnesses.failures if not is_interrupted_write(failure)] == []
    assert len(witnesses.failures) <= RESTARTS
    assert await operator.counts_machines()
    assert [
        found for machine in machines for found in BAD_LOG.findall(machine.log.read_text())
    ] == []
