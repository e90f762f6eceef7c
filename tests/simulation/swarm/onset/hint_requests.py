"""Records the holders that replicas ask for hints, since a request may also wait for those."""

from collections import defaultdict

from dynamo.core.ids import encode_key
from dynamo.node.repair.hint_holders import HintHolders
from tests.planted.replacing import replaced


class HintRequestLog:
    """Which replica asked which holder for the hints of a key, and when."""

    def __init__(self):
        self._by_key = defaultdict(list)

    def installed(self):
        def recording(request_delivery):
            def record_and_request(holders, holder, keys, on_reply):
                ctx = holders._ctx
                for key in keys:
                    self._by_key[key].append((ctx.loop.time(), ctx.me, holder))
                request_delivery(holders, holder, keys, on_reply)

            return record_and_request

        return replaced(HintHolders, "request_delivery", recording)

    def asked_during(self, key, request):
        """The pairs of a replica and a holder that it asked while the request was running."""
        return [
            (replica, holder)
            for asked_s, replica, holder in self._by_key[encode_key(key)]
            if request.began_s <= asked_s <= request.ended_s
        ]
