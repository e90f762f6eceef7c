"""Faults of single requests for keys, which no failure detector notices.

Cuts and crashes seldom fall between the read and the write of one command. These always can.
"""

from collections import Counter
from dataclasses import dataclass

from dynamo.errors import PeerLost, PeerUnreachable
from dynamo.rpc.messages.base import EpochCheck, Precondition
from dynamo.rpc.peers import Peers
from tests.planted.replacing import replaced


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageFaults:
    """Shares of the requests.

    Attributes:
        stranded: writes that no other replica gets, so that only their coordinator stores them.
        lost: requests that do not arrive, or whose reply does not.
        slow: requests that others overtake; as many replies are late.
        unforwarded: updates that cannot be sent to their coordinator, so that another one begins.
    """

    stranded: float = 0.0
    lost: float = 0.0
    slow: float = 0.0
    unforwarded: float = 0.0


class FaultyMessages:
    """Stands between all nodes and their connections, from before they start."""

    def __init__(self):
        self.counts = Counter()
        self._faults = self._world = self._rng = None
        self._decided = None, False

    def installed(self):
        """A context in which nodes send through this."""
        return replaced(Peers, "send", lambda send: lambda *call: self._send(send, *call))

    def begin(self, world, faults):
        self._world, self._faults = world, faults
        self._rng = self._rng or world.rng("messages")

    def end(self):
        self._faults = None

    def _send(self, send, peers, node, request, timeout_s, on_reply, *lane):
        if self._faults is None or request.fence not in (EpochCheck.KEY, EpochCheck.KEYS):
            send(peers, node, request, timeout_s, on_reply, *lane)
            return
        later, source = self._world.loop.call_later, peers.identity.node_id
        delay_s = min(10 ** self._rng.uniform(-2.3, -0.7), timeout_s / 2)
        lost = PeerLost(f"the connection to {node} has ended")
        if fault := self._draw(source, request):
            self.counts[f"message {fault}"] += 1
            self._world.trace.note_readable_event(
                f"{type(request).__name__} {source}>{node}: {fault}"
            )
        match fault:
            case "unforwarded":
                later(0, on_reply, node, PeerUnreachable(f"{node} is being dialled"))
            case "stranded" | "lost":
                later(delay_s / 10, on_reply, node, lost)
            case "unanswered":
                send(peers, node, request, timeout_s, lambda *_: on_reply(node, lost), *lane)
            case "slow":
                self._hold(delay_s, timeout_s, send, peers, node, request, on_reply, *lane)
            case "answered late":
                send(
                    peers,
                    node,
                    request,
                    timeout_s,
                    lambda *got: later(delay_s, on_reply, *got),
                    *lane,
                )
            case _:
                send(peers, node, request, timeout_s, on_reply, *lane)

    def _hold(self, delay_s, timeout_s, send, peers, node, request, on_reply, *lane):
        """The deadline stays, also if the sender is frozen meanwhile."""
        loop = self._world.loop
        until_s = loop.time() + timeout_s
        loop.call_later(
            delay_s, lambda: send(peers, node, request, until_s - loop.time(), on_reply, *lane)
        )

    def _draw(self, source, request):
        faults, rng = self._faults, self._rng
        if request.is_write and request.awaits is Precondition.NOTHING:
            if rng.random() < faults.unforwarded:
                return "unforwarded"
        elif request.is_write:
            # What a node sends to several replicas in one instant has one fate.
            if self._decided[0] != (instant := (source, self._world.loop.time())):
                self._decided = instant, rng.random() < faults.stranded
            if self._decided[1]:
                return "stranded"
        if rng.random() < faults.lost:
            return rng.choice(["lost", "lost", "unanswered"])
        return rng.choice(["slow", "answered late"]) if rng.random() < 2 * faults.slow else None
