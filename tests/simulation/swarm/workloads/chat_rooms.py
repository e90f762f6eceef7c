"""Clients that post and delete messages in groups, and page through them.

The runner checks that each query is as available as a read. Unless a disk has been lost:

missing      A query has every message that was acknowledged before it began. During a fault, that
             holds for the messages that its own node has accepted since the fault was detected.
resurrected  Under the same conditions, it has no message whose deletion was acknowledged.
foreign      It has only keys of its group, in order.
"""

from types import MappingProxyType

from tests.simulation.swarm.engine.guarantees import DETECTION_S
from tests.simulation.swarm.engine.workload import Workload

ROOMS = ("a", "ab", "b", "c", "d", "e")
QUERIES = (
    "bulk/range?prefix={}:&reverse=true&max_results=1000",
    "keys?group={}",
    "index/at_int/0/999999?group={}",
)


class ChatRooms(Workload):
    name = "chat-rooms"
    bucket_type = "grouped"
    conflicts = MappingProxyType({"upgrade": "the previous feature level has no groups"})
    tolerates_flushes = True

    async def set_up(self):
        self._changes = {}  # by key: (exists, node, began_s, ended_s) of its last certain change

    async def step(self, _client):
        room = self.rng.choice(ROOMS)
        node = self.any_node()
        if self.rng.random() < 0.4:
            await self._query(room, node)
            return
        number = self.new_number()
        key = f"{room}:{number:06}"
        began_s = self.site.now_s()
        headers = {"x-riak-index-at_int": str(number)}
        path = f"keys/{key}?returnbody=true"
        response = await self.http("PUT", path, "text", keys=[key], node=node, headers=headers)
        exists = self.rng.random() < 0.7
        if not (exists or response.failure):
            headers = {"x-riak-vclock": response.headers["x-riak-vclock"]}
            response = await self.http(
                "DELETE", f"keys/{key}", keys=[key], node=node, headers=headers
            )
        if not response.failure:
            self._changes[key] = exists, node, began_s, self.site.now_s()

    async def check(self):
        for room in ROOMS:
            await self.insist(lambda room=room: self._query(room, self.any_node()))

    async def check_restored(self, node, dump):
        for room in ROOMS:
            response = await self.insist(
                lambda room=room: self.http("GET", f"keys?group={room}", keys=[room], node=node)
            )
            earlier = {key: one for key, one in self._changes.items() if one[3] < dump.began_s}
            self._compare(room, response.json["keys"], earlier)

    async def _query(self, room, node):
        site = self.site
        changes = dict(self._changes)
        began_s = site.now_s()
        query = self.rng.choice(QUERIES)
        response = await self.http("GET", query.format(room), keys=[room], node=node)
        if response.failure or response.json.get("continuation"):
            return response
        keys = response.json.get("keys")
        if keys is None:
            keys = [entry["key"] for entry in reversed(response.json["results"])]
        if keys != sorted({key for key in keys if key.startswith(f"{room}:")}):
            self.report("foreign", room, f"{query} returned {keys}")
        faults = site.faults_between(began_s - DETECTION_S, site.now_s())
        if all(fault.is_steady and site.now_s() < fault.ended_s for fault in faults):
            since_s = max((fault.began_s + DETECTION_S for fault in faults), default=0)
            own = {key: one for key, one in changes.items() if one[1] == node and one[2] > since_s}
            self._compare(room, keys, own if faults else changes)
        return response

    def _compare(self, room, keys, changes):
        site = self.site
        for key, (exists, node, began_s, _) in {} if site.loses_data else changes.items():
            self.count("compared")
            if not key.startswith(f"{room}:") or exists == (key in keys):
                continue
            if not (exists and site.may_be_flushed(self.bucket, began_s)):
                rule = "missing" if exists else "resurrected"
                self.report(rule, key, f"{node} changed it at {began_s:.3f} s")
