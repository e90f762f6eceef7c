"""The invariants of a key. They use only what its users have seen, and the times of the faults.

lost          An acknowledged put or update is reflected in the final state, unless a put or delete
              that may be ordered after it is. No write is ordered after those that began once it
              was acknowledged, had failed, or was abandoned.
twice         No update is applied twice, or is retried after it has taken effect.
invented      No value reflects a write that failed definitely.
resurrected   What an acknowledged put or delete had to replace is gone. Only a merging update can
              keep it, or any update if the put or delete had no majority, or an interrupted
              update that arrives after a merging update has replaced the put or delete.
sibling       A key has siblings only after a merging update that raced with another write, or a
              put or delete without a majority.
attributes    A value has exactly the metadata, indexes and links of the puts that it reflects.
expiry        A value expires exactly when one of those puts, or a touch, has said.
lost touch    An acknowledged touch gives way only to a put or touch that may be ordered after it,
              or is replaced by a put or delete, whose siblings then do not have its expiry.
unavailable   A request succeeds if its node reaches most primaries. In a partition, reads, puts and
              merging updates succeed on each side that has two nodes.
minority      An update without a merge function is not acknowledged without most primaries.
"""

import json
import math
from typing import NamedTuple

from chaos.simulation.world import EPOCH_MS
from tests.simulation.support.checks import Violation
from tests.simulation.swarm.updates.history import (
    OVERWRITES,
    SHORT_TTL_S,
    TTL_STEP_S,
    UPDATES,
    attributes_of_put,
)

NOTICE_S = 0.03
"""A node learns within this time that a client has left. It exceeds the longest latency spike."""

DEADLINE_S = 2.0
"""If its coordinator crashes, nothing records that a write has failed, and only this limits it."""

ROUNDING_S = 0.002
DELETES = ("delete", "delete_if_match")


class Version(NamedTuple):
    """A sibling of the final state that is not a tombstone."""

    numbers: list[int]
    value: object

    def __str__(self):
        expires_at_ms = self.value.expires_at_ms
        expiry = "never" if expires_at_ms is None else f"at {(expires_at_ms - EPOCH_MS) / 1000}"
        return f"{self.numbers} (expires {expiry})"


class KeyCheck:
    """Checks a key's history against a read of all its replicas, made after they have converged.

    Args:
        primaries: the key's primaries throughout the last round; None if they may have changed.
        skew_s: the largest error of a node's clock.
    """

    def __init__(self, key, siblings, primaries, skew_s):
        self._key = key
        self._primaries = primaries
        self._skew_s = skew_s
        self._versions = [
            Version(json.loads(value.body), value) for value in siblings if not value.deleted
        ]
        self.has_conflict = bool(self._versions) and len(siblings) > 1
        self._present = {number for version in self._versions for number in version.numbers}
        self._writes = key.writes(*OVERWRITES, *UPDATES, "delete_if_match")
        self._updates = key.writes(*UPDATES)
        self._by_number = {write.number: write for write in self._writes}

    def violations(self):
        rules = {
            "lost": self._lost,
            "twice": self._twice,
            "invented": self._invented,
            "resurrected": self._resurrected,
            "sibling": self._siblings,
            "attributes": self._attributes,
            "expiry": self._expiries,
            "lost touch": self._lost_touches,
            "unavailable": self._unavailable,
            "minority": self._minority,
        }
        found = [(rule, text) for rule, check in rules.items() if (text := next(check(), None))]
        if not found:
            return []
        final = ", ".join(map(str, self._versions)) or "missing"
        history = f"{self._key}\n    finally {final}{' in conflict' * self.has_conflict}"
        name = f"{self._key.bucket_type}/{self._key.name} on {self._primaries}"
        return [Violation(rule=rule, key=name, text=text + history) for rule, text in found]

    # -- values ------------------------------------------------------------------------------------

    def _lost(self):
        """A chain of replacements must end at a write that is present or expired, or a delete."""
        expired = [put for put in self._writes if self._may_have_expired(put)]
        accounted = [
            write
            for write in self._writes
            if write.step in DELETES
            or write.number in self._present
            or any(write is put or write.has_read(put) for put in expired)
        ]
        missing = [write for write in self._writes if write not in accounted]
        while accounted:
            successor = accounted.pop()
            accounted += [write for write in missing if self._may_replace(successor, write)]
            missing = [write for write in missing if write not in accounted]
        for write in missing:
            if write.is_acknowledged:
                yield f"{write.number} is missing, and nothing may have replaced it"

    def _may_have_expired(self, put):
        if put.ttl_s != SHORT_TTL_S:
            return False
        expiry_s = put.began_s + SHORT_TTL_S - self._skew_s
        return not any(
            touch.has_majority and touch.ended_s < expiry_s and self._has_found(touch, put)
            for touch in self._key.writes("touch")
        )

    def _may_replace(self, write, other):
        if write.step == "delete_if_match":
            return write.has_read(other)
        if write.step not in OVERWRITES:
            return False
        if write.is_cut_off_from(other):
            # An unanswered overwrite can finish its read after healing, and find an earlier write.
            return not write.is_acknowledged and other.ended_s < write.began_s
        return other.began_s <= self._latest_effect_s(write)

    def _latest_effect_s(self, write):
        """The latest time at which a write may be ordered."""
        if write.has_majority:
            return write.ended_s
        if self._key.is_consistent and not write.is_acknowledged:
            return write.settled_s
        if write.is_acknowledged:
            return write.ended_s
        if any(period.is_crash for period in write.faults):
            return max(write.ended_s + NOTICE_S, write.began_s + DEADLINE_S)
        return write.ended_s + NOTICE_S

    def _values_seen(self):
        for request in self._key.requests:
            yield from request.inputs
        for version in self._versions:
            yield version.numbers

    def _twice(self):
        for numbers in self._values_seen():
            if len(numbers) > len(set(numbers)):
                yield f"{numbers} repeats an update"
        for update in self._key.requests:
            if update.has_read(update):
                yield f"{update.number} was retried on its own result"

    def _invented(self):
        for numbers in self._values_seen():
            if failed := set(numbers) - self._by_number.keys():
                yield f"{sorted(failed)} failed definitely, but appears in {numbers}"

    def _reflected_in(self, version, *steps):
        writes = filter(None, map(self._by_number.get, version.numbers))
        return [write for write in writes if write.step in steps]

    def _resurrected(self):
        for version in self._versions:
            reflected = self._reflected_in(version, "put", *UPDATES)
            for write in self._writes:
                survivors = [old for old in reflected if self._must_replace(write, old)]
                carriers = [
                    update
                    for update in reflected
                    if update not in survivors and self._may_conflict_with(update, write)
                ]
                for old in survivors:
                    if not any(update.has_read(old) for update in carriers):
                        yield f"{old.number} is present after {write.step} {write.number}"

    def _must_replace(self, write, other):
        if not write.is_acknowledged:
            return False
        if write.step == "delete_if_match":
            return write.has_read(other)
        if write.step not in OVERWRITES:
            return False
        if write.has_majority or self._key.is_consistent:
            return other.precedes(write)
        return write.step == "delete" and other.settled_s <= write.began_s

    def _may_conflict_with(self, update, write):
        """Whether an update may have missed a put or delete, and been kept as its sibling."""
        if self._key.is_consistent or (write.precedes(update) and update.has_majority):
            return False
        is_ordered = update.step == "update" and write.has_majority
        if not is_ordered:
            return True
        # An interrupted update is superseded only if it arrives before the put or delete is gone.
        return not update.is_acknowledged and any(
            write.began_s <= merging.last_effect_s and merging.began_s < update.settled_s
            for merging in self._key.writes("merging_update")
        )

    def _siblings(self):
        if not self._key.is_consistent and any(map(self._may_leave_sibling, self._writes)):
            return
        for request in self._key.requests:
            if request.has_conflict:
                yield f"{request.step} {request.number} has found siblings without a real conflict"
        if self.has_conflict:
            yield "the key has siblings without a real conflict"

    def _may_leave_sibling(self, write):
        if write.step in OVERWRITES:
            return not write.has_majority
        if write.step != "merging_update":
            return False
        others = [other for other in self._writes if other is not write]
        is_alone = all(other.precedes(write) or write.precedes(other) for other in others)
        return not (write.is_calm and write.is_acknowledged and is_alone)

    # -- attributes --------------------------------------------------------------------------------

    def _attributes(self):
        for version in self._versions:
            puts = self._reflected_in(version, "put")
            successors = self._successors(version)
            # A sibling that expires during a merging update no longer has attributes to keep.
            may_outlive = len(self._creators(version)) > 1
            unreplaced = [
                put
                for put in puts
                if not any(_may_follow(write, put) for write in successors)
                and not (may_outlive and self._may_have_expired(put))
            ]
            for name in ("meta", "indexes", "links"):
                stored = getattr(version.value, name)
                required = _entries(unreplaced, name)
                is_complete = required <= set(stored) <= _entries([*puts, *successors], name)
                if not is_complete or len(stored) > len(set(stored)):
                    yield f"{version} has the {name} {stored}, expected {sorted(required)}"

    def _successors(self, version):
        """The new values that may have replaced what a merging update had read, before it wrote.

        The attributes that it would have kept are then gone, so it keeps those of the successor.
        """
        return [
            write
            for update in self._reflected_in(version, "merging_update")
            for write in self._writes
            if write.is_creation
            and write is not update
            and not self._key.is_consistent
            and write.began_s <= update.last_effect_s
            and any(
                update.has_read(creator) and _may_follow(write, creator)
                for creator in self._creators(version)
            )
            and write.number not in update.inputs[-1]
        ]

    def _creators(self, version):
        return [
            write for write in self._reflected_in(version, "put", *UPDATES) if write.is_creation
        ]

    def _origins(self, version):
        """The requests that may have given a value its expiry."""
        creators = [*self._creators(version), *self._successors(version)]
        created_s = min((write.began_s for write in creators), default=0)
        touches = [touch for touch in self._key.writes("touch") if created_s <= touch.last_effect_s]
        expires_at_ms = version.value.expires_at_ms
        ttl_s = 0
        if expires_at_ms is not None:
            ttl_s = round((expires_at_ms - EPOCH_MS) / 1000 / TTL_STEP_S) * TTL_STEP_S
        return [request for request in (*creators, *touches) if request.ttl_s == ttl_s]

    def _expiries(self):
        for version in self._versions:
            origins = self._origins(version)
            if not origins:
                yield f"no put or touch explains the expiry of {version}"
            elif origins[0].ttl_s:
                yield from self._moved_expiry(version, origins[0])

    def _moved_expiry(self, version, origin):
        expires_at_ms = version.value.expires_at_ms
        tolerance_s = self._skew_s + ROUNDING_S
        set_s = (expires_at_ms - EPOCH_MS) / 1000 - origin.ttl_s
        if not origin.began_s - tolerance_s <= set_s <= origin.last_effect_s + tolerance_s:
            yield f"the expiry of {version} has moved since {origin.step} {origin.number}"
        first_ms = self._key.expiries_ms.setdefault(origin, expires_at_ms)
        if first_ms != expires_at_ms and origin.step == "put":
            yield f"the expiry of {version} has moved by {expires_at_ms - first_ms} ms"

    def _lost_touches(self):
        for version in self._versions:
            origins = self._origins(version)
            creators = self._creators(version)
            if not origins or len(creators) != 1:
                continue
            for touch in self._key.writes("touch"):
                if not self._has_found(touch, creators[0]) or self._is_replaced(touch, version):
                    continue
                if not any(self._may_prevail(origin, touch, version) for origin in origins):
                    yield f"{version} has lost touch {touch.number}"

    def _is_replaced(self, touch, version):
        """Whether a put or delete may have replaced a touch, and have this version as a sibling."""
        return any(
            self._may_replace(write, touch) and self._may_conflict_with(update, write)
            for write in self._key.writes(*OVERWRITES)
            if write.number not in version.numbers
            for update in self._reflected_in(version, *UPDATES)
            if _may_follow(update, write)
        )

    def _has_found(self, touch, creator):
        """Whether a touch has certainly found this write's value, or one derived from it."""
        if not touch.is_acknowledged or not self._is_found_by(creator, touch):
            return False
        rivals = [
            write
            for write in self._writes
            if write.is_creation and write is not creator and write.began_s <= touch.ended_s
        ]
        return all(creator.has_majority and rival.precedes(creator) for rival in rivals)

    def _is_found_by(self, write, touch):
        if self._key.is_consistent:
            return write.is_acknowledged and write.ended_s < touch.began_s
        return write.precedes(touch) if touch.is_calm else write.settled_s <= touch.began_s

    def _may_prevail(self, origin, touch, version):
        """Whether the expiry from `origin` may be in effect despite a touch."""
        if origin is touch or not self._is_found_by(origin, touch):
            return True
        # Merged siblings keep the latest expiry, which can undo a touch that shortens the TTL.
        is_longer = (origin.ttl_s or math.inf) > (touch.ttl_s or math.inf)
        return is_longer and any(
            not update.precedes(touch) and not (touch.precedes(update) and update.has_majority)
            for update in self._reflected_in(version, "merging_update")
            if not self._key.is_consistent
        )

    # -- availability ------------------------------------------------------------------------------

    def _unavailable(self):
        for request in self._key.requests:
            if not request.error or request.patience_s or request.has_conflict:
                continue
            if request.step == "delete_if_match" and "ConditionFailed" in request.error:
                continue
            if request.meets_freeze and "coordinator changed during the write" in request.error:
                continue  # a coordinator that is replaced in mid-write cannot know the outcome
            if not request.faults:
                yield f"{request.step} {request.number} has failed in a healthy cluster"
            if request.meets_onset or len(request.faults) > 1 or not self._primaries:
                continue
            if request.is_calm:
                yield f"{request.step} {request.number} has failed despite a majority"
            is_sloppy = request.step in ("read", "put", "merging_update")
            if is_sloppy and len(request.side or ()) > 1 and not self._key.is_consistent:
                yield f"{request.step} {request.number} has failed on its side of a partition"

    def _minority(self):
        for update in self._key.writes("update"):
            if not (self._primaries and update.side):
                continue
            reachable = update.side.intersection(self._primaries)
            if update.is_acknowledged and 2 * len(reachable) < len(self._primaries):
                yield f"{update.number} was acknowledged among {sorted(update.side)}"


def _may_follow(write, other):
    return write is not other and not (other.has_majority and write.precedes(other))


def _entries(writes, name):
    """The entries of one attribute that these writes have stored."""
    puts = [write for write in writes if write.step == "put" and write.has_attributes]
    return {entry for put in puts for entry in attributes_of_put(put.number)[name]}
