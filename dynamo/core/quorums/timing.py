"""The times at which a request probes, bypasses and gives up on a slow node. Pure.

Most are multiples of the *hedge delay*. With the default `hedge_delay_s` of 0.1, a request that
gets no reply from a node proceeds as follows:

      0 ms  The request is sent.
     10 ms  ALERT_CHECK_FRACTION        Checks begin, if a straggler was found recently.
     40 ms  serve_uncommitted_after_s   A replica whose disk is stalled serves the write to readers.
     50 ms  PROBE_FRACTION              The node is probed. Checks repeat every 25 ms.
     65 ms  1 - EARLY_BYPASS_FRACTION   A write that awaits forwarding can bypass a nearby primary.
    100 ms  the hedge delay             Witnesses are probed. Replies make the node a straggler.
    150 ms  OVERDUE_DELIVERY            A holder that has delivered no hint is a straggler too.
    180 ms  LAST_PRIMARY_SILENCE        A read can do without any primary, if all are silent.
    250 ms  NEW_TERM_SILENCE            A silent Paxos coordinator is replaced.

These are the earliest times: `stragglers.py` also allows for slow round trips, and the majority
rule (`grace.py`) can make a request wait longer. The delay itself grows under overload
(`StragglerDetector.delay_s`), so callers multiply these factors by its current value. Only
`serve_uncommitted_after_s` and `early_bypass_s` use the configured delay.
"""

from typing import Final

TIMER_SLACK_S: Final = 0.002
"""How early a timer may fire."""

ALERT_CHECK_FRACTION: Final = 0.1
"""The share of the hedge delay before a request's first check, if a straggler may be known."""

PROBE_FRACTION: Final = 0.5
"""The share of the hedge delay after which a node that has not replied is probed.

It is also the longest that a batch of reads waits before it asks a spare primary.
"""

HEAD_START: Final = 0.4
"""The least lead of an unanswered probe over a witness's probe, as a share of the hedge delay.

A probe or ping that is more recent than this is not yet evidence against a node.
"""

SERVE_UNCOMMITTED_FRACTION: Final = 0.4
"""The share of the hedge delay after which a write that is waiting for the disk is stalled."""

EARLY_BYPASS_FRACTION: Final = 0.35
"""The share of the hedge delay by which a nearby primary counts as a straggler sooner than usual.

A forwarded write pays for a slow coordinator three times: probe, forwarding and replication.
"""

LOCAL_PAUSE_FRACTION: Final = 0.5
"""A timer that is late by more than this share of the hedge delay shows that this node was paused.

Afterwards, only that much of the earlier wait is held against its peers.
"""

OVERDUE_DELIVERY: Final = 1.5
"""The hedge delays in which a nearby holder must deliver a hint that a read is waiting for."""

LAST_PRIMARY_SILENCE: Final = 1.8
"""How many hedge delays of complete silence pass before a key is read without any primary."""

NEW_TERM_SILENCE: Final = 2.5
"""The hedge delays of complete silence after which a Paxos coordinator is replaced.

A new term makes the old coordinator's writes in flight fail, so brief stalls are tolerated.
"""

CONFIRMING_SILENCE: Final = 0.5
"""Replaces `NEW_TERM_SILENCE` for a request that had waited that long before it was forwarded.

Otherwise each node on the request's way would wait for the same coordinator in turn.
"""

RESERVED_DELAYS: Final = 3
"""The hedge delays that a request keeps in reserve, to finish on stand-ins before its deadline."""

CHECKS_PER_DELAY: Final = 4
"""How often a waiting request is checked in one hedge delay. This sets the *check interval*."""

REPROBE_INTERVALS: Final = 0.9
"""The check intervals between probes of a node. It is below 1 because a timer may fire early."""

LATE_WITNESS_INTERVALS: Final = 0.5
"""The check intervals after which a node with an unanswered probe is not chosen as a witness."""


def serve_uncommitted_after_s(hedge_delay_s: float) -> float:
    """How long a write waits for a replica's disk before the replica serves it to readers anyway.

    After this time, the coordinator counts that replica towards the majority rule. Reads, queries
    and key counts must use the same time, or they could miss an acknowledged write.
    """
    return SERVE_UNCOMMITTED_FRACTION * hedge_delay_s


def early_bypass_s(hedge_delay_s: float) -> float:
    """How much sooner than usual a write that awaits forwarding can bypass a nearby primary."""
    return EARLY_BYPASS_FRACTION * hedge_delay_s
