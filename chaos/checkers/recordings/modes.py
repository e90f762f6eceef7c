"""Consistency modes: the quorums of a request, and what its bucket does with conflicts.

A system does not make a single CAP trade-off. N is set when the data is laid out; R, W and whether
stand-ins count are chosen per request; and the bucket determines whether conflicts are kept or
resolved by timestamp. A mode is one combination of these choices, so several modes can be measured
side by side under the same fault.
"""

import enum
import zlib
from typing import Final

import msgspec


class Conflicts(enum.StrEnum):
    """How concurrent writes are resolved. The value is the name of the lab's bucket type."""

    SIBLINGS = "siblings"
    """All are kept until a client resolves them."""

    LWW = "lww"
    """The write with the latest timestamp, by the nodes' clocks, is kept. The rest are dropped."""

    CONSISTENT = "consistent"
    """There are no conflicts: a write must name the current value, and the key is linearizable."""

    COUNTER = "counter"
    SET = "set"
    """The keys are data types, which the store merges."""

    REDIS = "redis"
    """The built-in type, whose clients speak the Redis protocol."""

    @property
    def is_datatype(self) -> bool:
        """Whether clients send operations, and not values."""
        return self in (Conflicts.COUNTER, Conflicts.SET)


BUCKET_TYPES: Final[dict[str, dict[str, object]]] = {
    Conflicts.SIBLINGS.value: {"allow_mult": True, "sloppy_quorum": False},
    Conflicts.LWW.value: {"last_write_wins": True, "allow_mult": False, "dvv_enabled": False},
    Conflicts.COUNTER.value: {"datatype": "counter"},
    Conflicts.SET.value: {"datatype": "set"},
}
"""The properties of the lab's bucket types. Only key listings use a type's quorum, which is a
strict R=2 for `siblings`. Other requests name their own."""

POLICY_PROPERTIES: Final[dict[str, dict[str, object]]] = {
    "siblings": {"allow_mult": True},
    "lww": BUCKET_TYPES[Conflicts.LWW.value],
    "latest": {"allow_mult": False},
    "consistent": {"consistent": True},
}
"""The properties that give a bucket type each conflict policy."""

UNTYPED: Final = "default"
"""The bucket type that stands for buckets without a type."""

N: Final = 3

LINEARIZABLE_NAME: Final = "linearizable"

CAUSAL: Final = "causal"
"""The policy of buckets without a type. It is measured with `ConsistencyMode.untyped`."""

LATEST: Final = "latest"
"""The policy of `allow_mult = false`. The rules of `Conflicts.LWW` apply to it."""

POLICY_SYNONYMS: Final = {"last_write_wins": Conflicts.LWW.value}
"""The lab's names for the values of `conflict_policy` that it abbreviates."""


class ConsistencyMode(msgspec.Struct, frozen=True, kw_only=True):
    """The consistency settings of a client's requests: quorums and conflict resolution.

    Attributes:
        r: how many replicas must reply to a read.
        w: how many replicas must store a write.
        sloppy: whether stand-ins take the place of replicas that cannot be reached.
        conflicts: how concurrent writes are resolved.
        n: the number of replicas of a key. Data types and Redis databases have three.
        token: a client sends the session token of its last response. Requires `Conflicts.SIBLINGS`.
        linearizable: the database has the property `linearizable_reads`. Only for Redis databases
            whose updates are linearizable.
        pr: how many primaries must reply to a read, even a sloppy one. Not for Redis databases.
        pw: how many primaries must store a write, even a sloppy one. Not for Redis databases.
        label: the user's name for these settings. Such a mode has a bucket type of its own, which
            the trial's plan must define, so any `n` works with any `conflicts`.
        untyped: its buckets have no type, and therefore the store's default policy, `causal`. That
            policy promises the same as `Conflicts.SIBLINGS` to a write with a context, so the mode
            has the same name and rules. After the preload, its workloads must send contexts.
        policy: the conflict policy with which the name ends, if a user asked for it by name.
        title: replaces the name that is derived from the settings, throughout a report.
    """

    r: int
    w: int
    sloppy: bool
    conflicts: Conflicts = Conflicts.SIBLINGS
    n: int = N
    token: bool = False
    linearizable: bool = False
    pr: int = 0
    pw: int = 0
    label: str = ""
    untyped: bool = False
    policy: str = ""
    title: str = ""

    @property
    def name(self) -> str:
        """The mode's label in tables and charts, with N/R/W, e.g. `sloppy 3/1/1 lww`."""
        return self.title or self._derive_name(f"{self.n}/{self.r}/{self.w}")

    @property
    def short_name(self) -> str:
        """The name with only R/W, which bucket names and the recordings of 0.15 and older use."""
        return self._derive_name(f"{self.r}/{self.w}", "" if self.n == N else f" N={self.n}")

    def _derive_name(self, counts: str, suffix: str = "") -> str:
        if self.label:
            return self._labelled_name
        if self.linearizable or self.conflicts is Conflicts.CONSISTENT:
            return LINEARIZABLE_NAME if self.n == N else f"N={self.n} {LINEARIZABLE_NAME}"
        quorum = f"{'sloppy' if self.sloppy else 'strict'} {counts}"
        quorum += f" PR={self.pr}" if self.pr else ""
        quorum += f" PW={self.pw}" if self.pw else ""
        quorum += suffix
        quorum += " token" if self.token else ""
        if self.conflicts is Conflicts.SIBLINGS:
            return quorum
        return f"{quorum} {self.policy or self.conflicts}"

    @property
    def _labelled_name(self) -> str:
        """The label, followed by N/R/W and any other settings, e.g. `sessions 3/2/2 lww`."""
        name = f"{self.label} {self.n}/{self.r}/{self.w}"
        name += f" PR={self.pr}" if self.pr else ""
        name += f" PW={self.pw}" if self.pw else ""
        if self.policy:
            return f"{name} {self.policy}"
        if self.conflicts is Conflicts.CONSISTENT:
            return f"{name} {LINEARIZABLE_NAME}"
        name += "" if self.sloppy else " strict"
        return name if self.conflicts is Conflicts.SIBLINGS else f"{name} {self.conflicts}"

    def with_title(self, title: str) -> "ConsistencyMode":
        """The same settings and buckets under another name."""
        return msgspec.structs.replace(self, title=title)

    @property
    def bucket_type(self) -> str:
        """The type of its buckets."""
        if self.untyped:
            return UNTYPED
        if self.label:
            return self.slug
        policy = self.policy or str(self.conflicts)
        return policy if self.n == N else f"{policy}-{self.n}"

    @property
    def database_properties(self) -> dict[str, bool | int]:
        """The properties that give a Redis database this mode. A command cannot name a quorum."""
        if self.conflicts is Conflicts.REDIS and self.sloppy:
            return {"sloppy_quorum": True, "r": self.r, "w": self.w, "dw": self.w}
        return {"linearizable_reads": True} if self.linearizable else {}

    @property
    def has_overlapping_quorums(self) -> bool:
        """Whether every read quorum shares a primary with every write quorum."""
        r, w = (0, 0) if self.sloppy else (self.r, self.w)
        return max(r, self.pr) + max(w, self.pw) > self.n

    @property
    def slug(self) -> str:
        """The name as part of a bucket's name, e.g. `strict-2-2`."""
        if self.label:  # it can be long, and contain any character
            return f"{self.conflicts}-{zlib.crc32(self.short_name.encode()):08x}"
        return self.short_name.replace(" ", "-").replace("/", "-").replace("=", "").lower()


STRICT: Final = ConsistencyMode(r=2, w=2, sloppy=False)
CONSISTENT: Final = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.CONSISTENT)
SLOPPY: Final = ConsistencyMode(r=2, w=2, sloppy=True)
DEFAULT_BUCKET: Final = ConsistencyMode(r=2, w=2, sloppy=True, untyped=True)
SLOPPY_ONE: Final = ConsistencyMode(r=1, w=1, sloppy=True)
SLOPPY_LWW: Final = ConsistencyMode(r=2, w=2, sloppy=True, conflicts=Conflicts.LWW)
