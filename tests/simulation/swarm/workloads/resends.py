"""Every kind of write is sent twice with one idempotency key, and undone in between.

second effect  The copy changes nothing, if only crashes and disk faults happen between the two.
"""

import asyncio
import json
from uuid import UUID

from tests.simulation.swarm.engine.guarantees import DETECTION_S, Needs
from tests.simulation.swarm.engine.ports import ask_http
from tests.simulation.swarm.engine.site import path_of
from tests.simulation.swarm.engine.workload import Workload

TEXT = {"Content-Type": "text/plain"}
CONNECTED_FAULTS = {"kill", "power-off", "blackout", "slow-disk", "hanging-disk", "full-disk"}


class _Resends(Workload):
    pause_s = 0.5

    async def set_up(self):
        self._allowed = {}  # by path: the statuses and bodies that a final read may return

    async def step(self, _client):
        began_s = self.site.now_s()
        if (support := await ask_http(self.any_node(), "GET", self._path("retries"))).failure:
            return
        uuid = UUID(int=support.json["time_ms"] << 80 | 7 << 76 | 2 << 62 | self.new_number())
        stamp = {"Idempotency-Key": str(uuid), "X-Dynamo-Attempt": "1"}
        if (written := await self.write(f"k{self.new_number()}", stamp)) is None:
            return
        (method, path, body, headers), read_path, allowed = written
        await asyncio.sleep(self.rng.choice((0, 0, 0.1, 2, 8)))
        await ask_http(self.any_node(), method, self._path(path), headers, body)
        faults = self.site.faults_between(began_s - DETECTION_S, self.site.now_s())
        if all(fault.name in CONNECTED_FAULTS for fault in faults):
            self._allowed[read_path] = allowed
            self.count("checked after a fault" if faults else "checked")

    async def check(self):
        for path, allowed in ({} if self.site.loses_data else self._allowed).items():
            keys = [path.split("/")[1]]
            found = await self.insist(lambda at=path, keys=keys: self.http("GET", at, keys=keys))
            if (None if found.status == 404 else found.body) not in allowed:
                self.report("second effect", path, f"{found.status} {found.body!r:.80}")

    def _path(self, path):
        return f"{path_of(self.bucket)}/{path}"

    def send(self, request, key):
        method, path, body, headers = request
        needs = Needs.MAJORITY if "If-None-Match" in headers or "/touch" in path else None
        return self.http(method, path, body, keys=[key], headers=headers, needs=needs)


class ResentObjects(_Resends):
    name = "resent-objects"

    async def write(self, key, stamp):
        path = f"keys/{key}"
        kind = self.rng.choice(("put", "create", "post", "bulk", "delete", "touch"))
        if kind in ("delete", "touch"):
            request = ("DELETE", path) if kind == "delete" else ("POST", f"{path}/touch?ttl_s=9")
            request = (*request, b"", stamp)
            newer = ("PUT", path, b"newer", TEXT)
            for one in ("PUT", path, b"first", TEXT), request, newer:
                if (await self.send(one, key)).failure:
                    return None
            return request, path, [b"newer"]
        request = {
            "put": ("PUT", path, b"own", TEXT | stamp),
            "create": ("PUT", path, b"own", TEXT | stamp | {"If-None-Match": "*"}),
            "post": ("POST", "keys", b"own", TEXT | stamp),
            "bulk": ("POST", "bulk/put", {"keys": [{"key": key, "value": "own"}]}, stamp),
        }[kind]
        if kind in ("post", "bulk"):  # the table of guarantees needs their keys or witnesses
            first = await ask_http(self.any_node(), "POST", self._path(request[1]), *request[:1:-1])
            key = first.headers.get("location", key).rpartition("/")[2]
        else:
            await self.send(request, key)
        found = await self.http("GET", f"keys/{key}", keys=[key])
        if found.status != 200:
            return None
        undo = ("DELETE", f"keys/{key}", b"", {"X-Riak-Vclock": found.headers["x-riak-vclock"]})
        return None if (await self.send(undo, key)).failure else (request, undo[1], [None])


class ResentIncrements(_Resends):
    name = "resent-increments"
    bucket_type = "counters"

    async def write(self, key, stamp):
        request = "POST", f"datatypes/{key}", {"increment": 1}, stamp
        await self.send(request, key)
        once = json.dumps({"type": "counter", "value": 1}, separators=(",", ":")).encode()
        return request, request[1], [None, once]
