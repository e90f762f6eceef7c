"""The requests that the guarantee covers, beyond those of the other simulations."""

import json

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.grace.clients import (
    LargeValues,
    Plain,
    PlainBulk,
    PlainTraced,
    RedisHashField,
)
from tests.simulation.swarm.onset.workloads import (
    Bulk,
    HttpCounter,
    HttpSet,
    RedisCounter,
    RedisString,
    Siblings,
)

LARGE_SET_MEMBERS = 200


class Conditional(Plain):
    """Adds touches, and writes whose condition is that the key is absent or has the latest ETag."""

    _etag = None

    async def _exchange(self, request):
        if request.verb == "touch":
            await self._ask_http(request, "POST", f"keys/{self._name}/touch?ttl_s=3600", {})
            return
        headers = {"Content-Type": "text/plain"}
        if request.verb == "create":
            headers["If-None-Match"] = "*"
        elif request.verb == "replace":
            headers["If-Match"] = self._etag or "*"
        elif request.basis:
            headers["X-Riak-Vclock"] = request.basis.context
        path = f"keys/{self._name}"
        if request.verb == "get":
            await super()._exchange(request)
        elif request.verb == "delete":
            await self._ask_http(request, "DELETE", path, headers)
        else:
            body = f"<{request.number}>"
            reply = await self._ask_http(request, "PUT", f"{path}?returnbody=true", headers, body)
            if reply.status == 200:
                self._etag = reply.headers["etag"]


class RemovesLatestMember:
    """A delete removes the member that the latest write added, without a context."""

    @property
    def latest_member(self):
        requests = self.histories[0].requests
        return max((one.number for one in requests if one.verb == "put"), default=0)


class SetMembers(RemovesLatestMember, HttpSet):
    async def _exchange(self, request):
        if request.verb != "delete":
            await super()._exchange(request)
            return
        body = json.dumps({"remove": f"<{self.latest_member}>"})
        headers = {"Content-Type": "application/json"}
        await self._ask_http(request, "POST", f"datatypes/{self._name}", headers, body)
        if request.status == 412:
            request.outcome, request.error = Outcome.FAILED, "412 the member is missing"


class LargeSetMembers(SetMembers):
    """Its first write adds enough other members for the set to be stored in chunks."""

    def _update(self, number):
        is_first = sum(one.verb == "put" for one in self.histories[0].requests) == 1
        padding = [f"member {i:020}" for i in range(LARGE_SET_MEMBERS if is_first else 0)]
        return {"add_all": [f"<{number}>", *padding]}


class RedisSetMembers(RemovesLatestMember, RedisString):
    merges = True

    def _commands(self, number):
        return {
            "get": ("SMEMBERS", self._name),
            "put": ("SADD", self._name, f"<{number}>"),
            "delete": ("SREM", self._name, f"<{self.latest_member}>"),
        }


ACCUMULATING = (SetMembers, RedisSetMembers, HttpCounter, RedisCounter)
"""A write adds to the earlier ones instead of replacing them."""

CHECKS = {
    Plain: ("get", "get put", "delete"),
    Conditional: ("create", "replace", "touch"),
    LargeValues: ("get",),
    PlainTraced: ("get", "delete"),
    PlainBulk: ("get", "delete"),
    Siblings: ("get", "get put", "delete"),
    Bulk: ("get put",),
    SetMembers: ("get", "delete"),
    LargeSetMembers: ("get", "delete"),
    HttpCounter: ("get",),
    RedisString: ("get", "delete"),
    RedisCounter: ("get",),
    RedisSetMembers: ("get", "delete"),
    RedisHashField: ("get", "delete"),
}
"""For each workload, the first requests that its clients send after a fault."""
