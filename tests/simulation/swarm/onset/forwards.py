"""Records the coordinators that writes are forwarded to, which responses do not reveal."""

import asyncio
from collections import defaultdict

from dynamo.core.ids import encode_key
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate
from dynamo.rpc.peers import Peers
from tests.planted.replacing import replaced


class ForwardLog:
    """The forwarded writes of all nodes, by key."""

    def __init__(self):
        self._hops = defaultdict(list)

    def installed(self):
        """A context manager that records the forwards of the nodes started within it."""
        return replaced(Peers, "send", lambda send: lambda *call: self._send(send, *call))

    def hops_during(self, key, request):
        """The source and target of each forward for `key` while `request` was in progress."""
        hops = self._hops[encode_key(key)]
        return [hop for sent_s, hop in hops if request.began_s <= sent_s <= request.ended_s]

    def _send(self, send, peers, node, message, *arguments):
        if isinstance(message, ForwardPut | ForwardUpdate):
            now_s = asyncio.get_running_loop().time()
            self._hops[message.key].append((now_s, (peers.identity.node_id, node)))
        send(peers, node, message, *arguments)
