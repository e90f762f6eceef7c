"""What operators do through the HTTP port, while clients work and faults occur.

A fault may make an operation fail. It then does not count as having met the other parts.
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import dataclass

from chaos.simulation.process import ProcessDied
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN
from dynamo.core.ids import Bucket
from dynamo.errors import NotReady
from dynamo.features.dumps.rules import contents
from tests.simulation.support.checks import Outcome
from tests.simulation.support.restoring import fetch_dump, states_in
from tests.simulation.swarm.engine.part import OneOf, Part
from tests.simulation.swarm.engine.ports import ask_http
from tests.simulation.swarm.engine.site import path_of

_BINARY = {"Content-Type": "application/octet-stream"}


class Operation(Part):
    """One action in one round. It begins shortly before or after the first fault."""

    def aim(self):
        """Prepare the action at the start of its round, before the faults choose their victims."""

    async def act(self):
        """Return whether the cluster has accepted the action."""
        raise NotImplementedError

    async def run(self):
        lead_s = self.site.round.onset_s - self.site.now_s()
        await asyncio.sleep(self.rng.uniform(0, lead_s + self.rng.choice((0, 0, 2))))
        return await self.act()

    async def ask(self, method, path, body=b"", headers=None, node=None):
        node = node or self.rng.choice(self.site.entry_nodes)
        response = await ask_http(node, method, path, headers, body, wait_s=60)
        self.site.note(f"{method} {path} at {node}: {response.failure or response.status}")
        if response.status == 500:
            self.report("rejected", path, response.failure)
        return response

    async def change_members(self, **changes):
        node = self.rng.choice(self.site.entry_nodes)
        response = await self.ask("POST", "/admin/cluster/plans", changes, node=node)
        if response.status != 200:
            return Outcome.FAILED
        plan = {"plan": response.json["plan"]}
        return (await self.ask("POST", "/admin/cluster/commit", plan, node=node)).outcome


class Join(Operation):
    name = "join"

    def aim(self):
        """The machine exists from the start of the round, so that link faults apply to it too."""
        self._node = self.world.add_machine()
        if self.site.globe:
            self.site.globe.spread()

    async def act(self):
        with suppress(ProcessDied):
            await self.world.start(self._node)
        return True


class Leave(Operation):
    name = "leave"

    async def act(self):
        site = self.site
        node = self.rng.choice(site.entry_nodes)
        if site.count_lasting_machines(without=node) < site.n_val_max:
            return False
        site.leaving.add(node)
        outcome = await self.change_members(leave=[node])
        if outcome is Outcome.FAILED:
            site.leaving.remove(node)
        return outcome is Outcome.ACKNOWLEDGED


class ChangeWeights(Operation):
    name = "change-weights"

    async def act(self):
        weights = {node: self.rng.randint(1, 5) for node in self.site.entry_nodes}
        return await self.change_members(weight=weights) is Outcome.ACKNOWLEDGED


class ChangeReplicaCount(Operation):
    name = "change-n_val"
    n_vals = (2, 2, 3, 3, 4, 5)

    async def act(self):
        site = self.site
        bucket_type = self.rng.choice(site.workloads).bucket.bucket_type
        node = self.rng.choice(site.entry_nodes)
        n_val = self.rng.choice(self.n_vals)
        if n_val > site.count_lasting_machines():
            return False
        response = await site.set_properties(Bucket(bucket_type, b""), {"n_val": n_val}, node)
        return response.status == 204


class ChangeProperties(Operation):
    """Changes a property that must not affect any result."""

    name = "change-properties"
    changes = ({"compression": "none"}, {"compression": "zstd"}, {"ttl_s": 86_400})

    async def act(self):
        bucket = self.rng.choice(self.site.workloads).bucket
        node = self.rng.choice(self.site.entry_nodes)
        response = await self.site.set_properties(bucket, self.rng.choice(self.changes), node)
        return response.status == 204


class Flush(Operation):
    """Flushes a workload's bucket if it tolerates that, and otherwise another of the same type."""

    name = "flush"

    async def act(self):
        workload = self.rng.choice(self.site.workloads)
        bucket = workload.bucket
        if not workload.tolerates_flushes:
            bucket = Bucket(bucket.bucket_type, b"13")
        request = self.ask("POST", f"{path_of(bucket)}/flush")
        response = await self.site.record_flush(bucket, request)
        return response.outcome is Outcome.ACKNOWLEDGED


class Upgrade(Operation):
    """Raises the feature level of a cluster that the previous release has founded."""

    name = "upgrade"
    weight = 0.5

    def prepare_machines(self, world):
        for machine in world.machines.values():
            machine.level_max = LEVEL_MIN

    async def set_up(self):
        for world in self.site.clusters:
            for name, machine in world.machines.items():
                if machine.level_max < LEVEL_MAX:
                    await world.stop(name)
                    machine.level_max = LEVEL_MAX
            await world.start_all()

    async def act(self):
        response = await self.ask("POST", "/admin/cluster/upgrade")
        if self.site.regions and response.outcome is not Outcome.FAILED:
            # Replication pauses until the levels are equal, so the operator must finish the job.
            for world in (self.world, *self.site.regions):
                self.site.in_background(self._insist(world))
        return response.status == 200

    async def _insist(self, world):
        while True:
            node = self.rng.choice(world.names)
            if (await self.ask("POST", "/admin/cluster/upgrade", node=node)).status == 200:
                return
            await asyncio.sleep(1)

    async def check(self):
        if not await self.act():
            self.report("upgrade", "*", "a healthy cluster has refused to raise its level")


@dataclass(slots=True)
class Dump:
    began_s: float
    header: contents.DumpHeader
    pages: list[contents.DumpPage]
    ended_s: float = math.inf


class DumpAndRestore(Operation):
    """Takes dumps. The last one is restored into a new cluster. Each workload checks both.

    Attributes:
        pause_s: the longest pause before a request, which stands for a large dump or a slow link.
    """

    name = "dump"
    weight = 2
    dump_count = 1
    pause_s = OneOf(0, 0, 0.05, 0.5)
    _dump = None

    async def act(self):
        return any([await self._take_dump() for _ in range(self.dump_count)])

    async def _take_dump(self):
        began_s = self.site.now_s()
        try:
            header, pages = await fetch_dump(self)
        except NotReady as error:
            self.site.note(f"the dump has failed: {error}")
            return False
        self._dump = Dump(began_s, header, pages, self.site.now_s())
        self.count("dumps")
        states = states_in((header, pages))
        for workload in self.site.workloads:
            workload.check_dumped(states)
        return True

    async def post(self, path, request, shape):
        """Each request goes to another node, as it may through a load balancer."""
        await asyncio.sleep(self.rng.uniform(0, self.pause_s))
        node = self.rng.choice(self.site.entry_nodes)
        if (answer := await self._post(node, path, request, shape)) is None:
            raise NotReady(f"{path} has failed")
        return answer

    async def retry(self, attempt, _retry_s):
        for failures in range(3):
            with suppress(NotReady):
                return await attempt(failures > 0)
            await asyncio.sleep(0.2)
        return await attempt(True)

    async def check(self):
        if (dump := self._dump) is None:
            return
        target = self.site.add_cluster(f"restored{int(dump.began_s * 1000)}-")
        await target.start_all()
        await asyncio.sleep(1)
        node = target.names[0]
        for workload in self.site.workloads:
            await workload.before_restore(node)
        preparation = contents.RestorePreparation(dump.header, keep_properties=True)
        notes = await self._post(node, "/admin/restore", preparation, contents.RestoreNotes)
        assert notes is not None and not notes.conflicts, notes  # noqa: PT018
        for page in dump.pages:
            request = contents.RestorePageRequest(
                dump.header.origin, page.keys, page.states, pieces=page.pieces
            )
            outcomes = await self._post(node, "/admin/restore/pages", request, list[str])
            if outcomes is None or "conflict" in outcomes:
                self.report("restore", "*", f"a new cluster has responded with {outcomes}")
                break
        else:
            for workload in self.site.workloads:
                await workload.check_restored(node, dump)
        for name in target.names:
            target.retire(name)

    async def _post(self, node, path, request, shape):
        response = await self.ask("POST", path, contents.encode(request), _BINARY, node)
        return contents.decode(response.body, shape) if response.status == 200 else None


OPERATIONS = (
    Join,
    Leave,
    ChangeWeights,
    ChangeReplicaCount,
    ChangeProperties,
    Flush,
    Upgrade,
    DumpAndRestore,
)
