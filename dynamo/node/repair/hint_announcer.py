"""Tells each reachable replica for which keys this node holds hints (see `awaited_hints.py`).

A replica first gets the whole filter, and then the keys of later hints. It keeps them only in
memory and for a limited time, so announcements are renewed until the hints are gone. Whatever
goes wrong, be it a lost message or a restart of either side, the whole filter is sent again.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from dynamo.core.hints.held_keys import HeldKeys, TargetKeys, replicas_that_await
from dynamo.core.hints.key_filter import KeyFilter
from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import EarlyDelivery
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.hints import AnnounceHints, AnnouncementReceived

PAUSE_S: Final = 0.02
"""The least time between two rounds, in which new hints gather for one message."""

RENEWAL_S: Final = 0.5
"""How often an announcement is renewed, and a change of the settings is noticed."""

POSITIONS_MAX: Final = 8192
"""The most new keys that are queued for a replica. Beyond that, it gets the whole filter."""

_IDLE_S: Final = 3600.0

_Filters = Mapping[NodeId, TargetKeys]


@dataclass(slots=True)
class _Announcement:
    """What one replica has been told.

    Attributes:
        filters: the filters that it is known to have, by target; None if that is unknown.
        epoch: the placement for which it got them.
        positions: the keys that were added to them since the last message.
        is_confirmed: it has acknowledged those filters.
        last_reply: its latest acknowledgement, which tells whether it would ask for the hints.
    """

    filters: _Filters | None = None
    epoch: int = 0
    positions: set[int] = field(default_factory=set)
    renew_at_s: float = 0.0
    is_in_flight: bool = False
    is_confirmed: bool = False
    last_reply: AnnouncementReceived | None = None


class HintAnnouncer(Part):
    """Announces the hints that handoff can deliver now."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        held: HeldKeys,
        send: Send,
        can_deliver: Callable[[NodeId], bool],
    ) -> None:
        self._ctx = ctx
        self._view = view
        self._held = held
        self._send = send
        self._can_deliver = can_deliver
        self._announcements: dict[NodeId, _Announcement] = {}
        self._wake = asyncio.Event()
        held.on_added = self._on_hint_added
        view.on_return.append(self._renew_all)
        view.on_placement.append(self._renew_all)

    def jobs(self) -> Mapping[str, Job]:
        return {"hint announcements": self.announce}

    @property
    def is_enabled(self) -> bool:
        """Whether the repair switches allow early deliveries."""
        return self._ctx.repairs.delivers_hints_early

    def is_announced(self, target: NodeId) -> bool:
        """Whether every replica that awaits the hints for `target` has been told about them."""
        keys = self._held.by_target.get(target)
        if keys is None or not (self.is_enabled and self._can_deliver(target)):
            return False
        for replica in self._replicas_of(target, keys):
            announcement = self._announcements.get(replica, _Announcement())
            if not (announcement.is_confirmed and target in (announcement.filters or ())):
                return False
        return True

    def early_delivery(self, target: NodeId) -> EarlyDelivery:
        """Whether reads have the hints for `target` delivered first, or else why not."""
        if not self._ctx.repairs.hinted_handoff:
            return EarlyDelivery.HANDOFF_DISABLED
        if not self._ctx.repairs.hints_before_reads:
            return EarlyDelivery.DISABLED
        if not self._can_deliver(target):
            return EarlyDelivery.UNREACHABLE
        if not self.is_announced(target):
            return EarlyDelivery.UNCONFIRMED
        for replica in sorted(self._replicas_of(target, self._held.by_target[target])):
            reply = self._announcements[replica].last_reply
            if reply is None or not (reply.reaches_sender and replica in self._view.reachable):
                return EarlyDelivery.UNREACHABLE
            if reply.is_disabled:
                return EarlyDelivery.DISABLED_ON_TARGET
        return EarlyDelivery.ACTIVE

    async def announce(self) -> None:
        """Send the announcements that are due, and wait until more may be."""
        self._wake.clear()
        wanted = self._filters_by_replica()
        for replica in sorted(wanted.keys() | self._announcements.keys()):
            if replica in self._view.reachable:
                self._update(replica, wanted.get(replica, {}))
            else:
                self._announcements.pop(replica, None)
        is_active = self._announcements or any(map(self._can_deliver, self._held.by_target))
        await asyncio.sleep(PAUSE_S)
        await wait_for_event(self._wake, RENEWAL_S if is_active else _IDLE_S)

    def _filters_by_replica(self) -> Mapping[NodeId, _Filters]:
        filters = defaultdict[NodeId, dict[NodeId, TargetKeys]](dict)
        if self.is_enabled:
            for target, keys in self._held.by_target.items():
                if self._can_deliver(target):
                    for replica in self._replicas_of(target, keys):
                        filters[replica][target] = keys
        return filters

    def _replicas_of(self, target: NodeId, keys: TargetKeys) -> set[NodeId]:
        view = self._view
        if view.ring.placement is None:
            return set()
        n_vals = set(view.n_vals.now.values())
        replicas = replicas_that_await(target, keys.partitions, view.ring.placement, n_vals)
        return replicas - view.membership.removed

    def _update(self, replica: NodeId, filters: _Filters) -> None:
        announcement = self._announcements.setdefault(replica, _Announcement())
        now_s = self._ctx.clock_s()
        if announcement.is_in_flight or (
            announcement.filters is None and now_s < announcement.renew_at_s
        ):
            return
        epoch = self._view.ring.epoch
        if (announcement.filters, announcement.epoch) != (filters, epoch):
            message = AnnounceHints(
                KeyFilter.encode_union(filters.values()) if filters else b"", []
            )
            announcement.is_confirmed = False
        elif announcement.positions or now_s >= announcement.renew_at_s:
            message = AnnounceHints(None, sorted(announcement.positions))
        else:
            return
        announcement.filters = filters
        announcement.epoch = epoch
        announcement.positions.clear()
        announcement.renew_at_s = now_s + RENEWAL_S
        announcement.is_in_flight = True
        on_reply = partial(self._on_reply, announcement)
        self._send(replica, message, self._ctx.config.replica_timeout_s, on_reply)

    def _on_reply(
        self,
        announcement: _Announcement,
        replica: NodeId,
        reply: AnnouncementReceived | DynamoError,
    ) -> None:
        announcement.is_in_flight = False
        announcement.last_reply = None if isinstance(reply, DynamoError) else reply
        if announcement.filters == {}:  # if this message was lost, the announcement lapses instead
            self._announcements.pop(replica, None)
        elif isinstance(reply, DynamoError):
            announcement.filters = None
        elif reply.lacks_filter:
            announcement.filters = None
            announcement.renew_at_s = 0.0
        announcement.is_confirmed = announcement.filters is not None
        self._wake.set()

    def _on_hint_added(self, target: NodeId, position: int) -> None:
        for announcement in self._announcements.values():
            if announcement.filters is not None and target in announcement.filters:
                announcement.positions.add(position)
                if len(announcement.positions) > POSITIONS_MAX:
                    announcement.filters = None
                    announcement.renew_at_s = 0.0
        if target in self._view.reachable or target in self._view.membership.removed:
            self._wake.set()

    def _renew_all(self) -> None:
        for announcement in self._announcements.values():
            announcement.renew_at_s = 0.0
        self._wake.set()
