"""A model of packet loss, as the stalls that TCP's retransmissions cause. No IO.

The proxies and the simulation carry byte streams, so they have no packets to drop. An application
does not see a lost packet either: the stream stalls until the packet has been retransmitted.

Like Linux, the model retransmits as soon as a later packet arrives and reveals the gap (RFC 8985),
and otherwise after a timeout that doubles with each attempt (RFC 6298). It assumes a negligible
round-trip time, and has no congestion window. `tests/benchmarks/packet_loss.py` compares it with
real dropped packets.
"""

from collections.abc import Callable
from typing import Final

PACKET_BYTES: Final = 1448
"""The TCP payload of one Ethernet frame."""

TIMEOUT_S: Final = 0.2
"""Linux's minimum retransmission timeout."""

_TIMEOUT_S_MAX: Final = 120.0


class LossRecovery:
    """Decides when one direction of a TCP connection is stalled.

    Attributes:
        retry_at_s: when a lost packet is next retransmitted; None if the stream is not stalled.
    """

    def __init__(self, is_lost: Callable[[], bool]) -> None:
        """`is_lost` draws whether the network drops the next packet."""
        self.retry_at_s: float | None = None
        self._is_lost = is_lost
        self._timeout_s = TIMEOUT_S

    def send(self, now_s: float, size_bytes: int) -> None:
        """Send bytes, which may begin a stall or end one early."""
        for _ in range(0, size_bytes, PACKET_BYTES):
            if self.retry_at_s is None:
                if self._is_lost():
                    self._timeout_s = TIMEOUT_S
                    self.retry_at_s = now_s + TIMEOUT_S
            # After a timeout, TCP sends no new data until the gap is filled. Before that, both the
            # new packet and the retransmission that it triggers must arrive.
            elif self._timeout_s == TIMEOUT_S and not self._is_lost() and not self._is_lost():
                self.retry_at_s = None

    def retransmit_if_due(self, now_s: float) -> None:
        """Retransmit the lost packet if its timeout has expired."""
        if self.retry_at_s is not None and self.retry_at_s <= now_s:
            self._timeout_s = min(2 * self._timeout_s, _TIMEOUT_S_MAX)
            self.retry_at_s = now_s + self._timeout_s if self._is_lost() else None
