"""The schema of a user's experiment file, and its validation with error messages. No IO."""

import dataclasses
import sys
from collections.abc import Collection, Mapping
from itertools import combinations, product
from typing import Annotated, Any, Final, TypeVar, get_args

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from chaos.checkers.recordings.modes import (
    CAUSAL,
    CONSISTENT,
    LATEST,
    STRICT,
    Conflicts,
    ConsistencyMode,
    N,
)
from chaos.errors import SettingError
from chaos.experiments.bucket_names import BUCKET_NAMES, SHOWN_NAMES, translate_bucket_names
from chaos.faults.fault import Fault, parse_groups
from chaos.faults.kinds import FaultScope
from chaos.faults.schedule import KillTrigger, ScheduledFault
from chaos.faults.switches import SWITCHES, ScheduledSwitches
from chaos.workloads.sizes import PLACED_KEYS_MAX
from dynamo.core.quorums.quorum import majority
from dynamo.core.support.typos import probably_meant_name

TEMPLATE: Final = """\
# An experiment for `dynamo chaos run`. The nodes are n1, n2, ...
nodes = 5

# Reads and writes for each quorum below, from clients on every side of a split.
[load]
rate_hz = 25
keys = 40
read_fraction = 0.5

# Also: "cut n1 n2 --one-way", "delay n1 --ms 200", "kill n1", "pause n1", "lose-replies n1",
# "clock n1 +30", "fill-disk n1", "wipe n1" and more. Repeat the table for more faults.
# To make a fault flap, add every_s = 10 and times = 3.
[[faults]]
fault = "split n1,n2 n3,n4,n5"
at_s = 0
lasts_s = 6

# `expect` limits the percentage of failed requests, stale reads, lost writes and reads with
# siblings (refused_max, stale_max, lost_max, conflicts_max), the values of one key (siblings_max),
# latency (median_ms_max, p99_ms_max) and the seconds to converge (convergence_s_max).
# Each limit also exists with _min.
[[quorums]]
r = 2
w = 2
sloppy_quorum = true    # stand-ins count towards the quorum
conflicts = "siblings"  # or "causal", as in buckets without a type, or "lww" (last write wins)
expect = { refused_max = 5, lost_max = 0, convergence_s_max = 20 }

[[quorums]]
r = 2
w = 2
pr = 2                  # number of replies that must come from primaries
pw = 2
expect = { stale_max = 0, lost_max = 0 }
"""

_TABLES_MAX: Final = 20
_KEYS_MIN: Final = {"batches": 5, "transfers": 2}

UNLIMITED: Final = sys.maxsize
"""The default maximum of the effects that are not percentages."""

_EFFECTS_ON_VALUES: Final = ("stale", "lost", "conflicts", "siblings")
_VALUES: Final = ("siblings", CAUSAL, "lww", LATEST)
_PLAIN_OBJECTS: Final = (*_VALUES, "consistent")
WORKLOADS: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(("registers", "serial-updates", "deletes"), _PLAIN_OBJECTS),
    "batches": _VALUES,
    **dict.fromkeys(("write-once", "lists", "long-lists"), ("siblings",)),
    "updates": ("counter", "set"),
    **dict.fromkeys(("sessions", "counters", "locks", "leases"), ("redis",)),
    "transfers": ("redis", "consistent"),
}
"""The `conflicts` that each workload works with."""

_CHOICES: Final[Mapping[str, Collection[str]]] = {
    "workload": WORKLOADS,
    "trigger": ("any", "acknowledgement", "checkpoint"),
    "conflicts": (*Conflicts, CAUSAL, LATEST),
    "placement": ("any", "proportional", "minority"),
    "meets": ("siblings", "hint", "repair", "unmet-quorum"),
    "report": ("costs", "availability", "stale-reads", "phases"),
}
"""The allowed values of these TOML keys."""

_Count = Annotated[int, Meta(ge=1, le=12, description="an integer between 1 and 12")]
_PrimaryCount = Annotated[int, Meta(ge=0, le=12, description="an integer between 0 and 12")]
_Percent = Annotated[float, Meta(ge=0, le=100, description="a number between 0 and 100, without %")]
_Seconds = Annotated[float, Meta(ge=0, le=600, description="a number of seconds between 0 and 600")]
_Milliseconds = Annotated[
    float, Meta(ge=0, le=60_000, description="a number of milliseconds between 0 and 60000")
]
_Siblings = Annotated[
    int, Meta(ge=1, le=1000, description="an integer between 1 and 1000 (1 means no conflict)")
]
_Switch = Annotated[bool, Meta(description="true or false")]
_OptionalSwitch = Annotated[bool | None, Meta(description="true or false")]
_Text = Annotated[str, Meta(max_length=1000, description="a string of at most 1000 characters")]
_Nodes = Annotated[tuple[str, ...], Meta(description='a list such as ["n1", "n2"]')]
_Words = Annotated[tuple[str, ...], Meta(description="a list of strings")]
_Table = TypeVar("_Table", bound=Struct)


class Load(Struct, frozen=True):
    """The table `[load]`, or a quorum's own `load`: the requests that are sent with a quorum."""

    workload: _Text = "registers"
    rate_hz: Annotated[float, Meta(ge=1, le=1000, description="a number between 1 and 1000")] = 25
    keys: Annotated[int, Meta(ge=1, le=1000, description="an integer between 1 and 1000")] = 40
    read_fraction: Annotated[float, Meta(ge=0, lt=1, description="at least 0 and less than 1")] = (
        0.5
    )
    placement: _Text = "any"
    burst: _Count = 1
    preloaded: Annotated[int, Meta(ge=0, le=1000, description="an integer between 0 and 1000")] = 0
    filler_bytes: Annotated[
        int, Meta(ge=0, le=10**6, description="an integer between 0 and 1000000")
    ] = 0

    @property
    def options(self) -> dict[str, Any]:
        """The arguments of its workload."""
        own = {
            "registers": ["read_fraction"],
            "serial-updates": ["placement"],
            "write-once": ["burst", "preloaded", "filler_bytes"],
        }
        return {name: getattr(self, name) for name in ["keys", *own.get(self.workload, [])]}


class FaultTable(Struct, frozen=True):
    """A `[[faults]]` table: one fault. `at_s` counts from the end of the fault-free phase."""

    fault: Annotated[str, Meta(description='a string such as "split n1,n2 n3,n4,n5"')]
    at_s: _Seconds = 0
    lasts_s: _Seconds = 6
    every_s: Annotated[float | None, Meta(description="a number of seconds")] = None
    times: Annotated[int, Meta(ge=1, le=100, description="an integer between 2 and 100")] = 1
    trigger: _Text = "any"


class SwitchTable(Struct, frozen=True):
    """A `[[switches]]` table: the repair mechanisms to enable or disable at `at_s`."""

    at_s: _Seconds = 0
    hinted_handoff: _OptionalSwitch = None
    read_repair: _OptionalSwitch = None
    anti_entropy: _OptionalSwitch = None
    hints_before_reads: _OptionalSwitch = None

    @property
    def scheduled(self) -> ScheduledSwitches:
        """The time, and the switches that the table sets."""
        given = [name for name in SWITCHES if getattr(self, name) is not None]
        return ScheduledSwitches(self.at_s, {name: getattr(self, name) for name in given})


class NodeSettings(Struct, frozen=True, omit_defaults=True):
    """The table `[settings]`: settings of every node, with the lab's defaults."""

    hinted_handoff: _Switch = True
    read_repair: _Switch = True
    anti_entropy: _Switch = True
    replica_timeout_s: Annotated[
        float, Meta(ge=0.1, le=1, description="a number between 0.1 and 1")
    ] = 0.5
    hints_before_reads: _Switch = True


class MembersTable(Struct, frozen=True):
    """The table `[members]`: a membership change. The last `joining` nodes start as non-members."""

    joining: _PrimaryCount = 0
    leaving: _Nodes = ()
    through: _Text = "n1"
    before_faults: _Switch = False


class Limits(Struct, frozen=True):
    """The table `expect`: the range in which each effect of the faults must lie."""

    refused_min: _Percent = 0
    refused_max: _Percent = 100
    stale_min: _Percent = 0
    stale_max: _Percent = 100
    lost_min: _Percent = 0
    lost_max: _Percent = 100
    conflicts_min: _Percent = 0
    conflicts_max: _Percent = 100
    siblings_min: _Siblings = 0
    siblings_max: _Siblings = UNLIMITED
    convergence_s_min: _Seconds = 0
    convergence_s_max: _Seconds = UNLIMITED
    median_ms_min: _Milliseconds = 0
    median_ms_max: _Milliseconds = UNLIMITED
    p99_ms_min: _Milliseconds = 0
    p99_ms_max: _Milliseconds = UNLIMITED

    def ranges(self) -> dict[str, tuple[float, float]]:
        """The (min, max) of each effect that is limited, by the name of its keys."""
        ranges = {}
        for name in (key.removesuffix("_min") for key in self.__struct_fields__[::2]):
            least = getattr(self, f"{name}_min")
            most = getattr(self, f"{name}_max")
            if least or most != getattr(Limits(), f"{name}_max"):
                ranges[name] = (least, most)
        return ranges


class Quorum(Struct, frozen=True):
    """A `[[quorums]]` table: the quorum settings of requests, and the expected results."""

    r: _Count
    w: _Count
    pr: _PrimaryCount = 0
    pw: _PrimaryCount = 0
    n: _Count = N
    sloppy: _Switch = True
    token: _Switch = False
    conflicts: _Text = "siblings"
    load: tuple[Load, ...] = ()
    expect: Limits = Limits()

    @property
    def mode(self) -> ConsistencyMode:
        """These settings as the `ConsistencyMode` that the lab's clients take."""
        if self.conflicts == CAUSAL:
            return replace(replace(self, conflicts=Conflicts.SIBLINGS).mode, untyped=True)
        if self.conflicts == LATEST:
            return replace(replace(self, conflicts=Conflicts.LWW).mode, policy=LATEST)
        return msgspec.convert(self, ConsistencyMode, from_attributes=True)


class ExperimentFile(Struct, frozen=True):
    """The parsed content of an experiment file."""

    faults: tuple[FaultTable, ...]
    quorums: tuple[Quorum, ...]
    nodes: Annotated[int, Meta(ge=N, le=12, description=f"an integer between {N} and 12")] = 5
    load: Load = Load()
    settings: NodeSettings = NodeSettings()
    switches: tuple[SwitchTable, ...] = ()
    members: MembersTable = MembersTable()
    clients: _Nodes = ()
    before_s: _Seconds = 2.0
    after_s: _Seconds = 1.5
    each_cut: _Switch = False
    title: _Text = ""
    hypothesis: _Text = ""
    must_hold: _Text = ""
    predicted: _Text = ""
    meets: _Words = ()
    report: _Words = ("costs", "availability")

    @property
    def member_names(self) -> tuple[str, ...]:
        """The nodes that are members from the start."""
        return self.names[: max(0, self.nodes - self.members.joining)]

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes: n1, n2, ..."""
        return tuple(f"n{number}" for number in range(1, self.nodes + 1))

    @property
    def client_groups(self) -> list[tuple[str, ...]]:
        """The nodes that the clients of each side use: `clients`, or those of the first split."""
        faults = [self.make_fault(timed) for timed in self.faults]
        splits = [fault.groups for fault in faults if fault.kind == "split"] or [(self.names,)]
        return list(map(tuple, parse_groups(self.clients, self.names) or splits[0]))

    def loads_of(self, quorum: Quorum) -> tuple[Load, ...]:
        """The loads that are sent with a quorum."""
        return quorum.load or (self.load,)

    def make_fault(self, timed: FaultTable) -> Fault:
        """Parse one of the file's faults. The nodes that a split omits become one more side."""
        fault = Fault.parse(timed.fault).resolve_nodes(self.names)
        if fault.every_s or (timed.every_s is None) != (timed.times == 1):
            raise SettingError(
                "to repeat a fault, give its table both the keys every_s (the period) and times,"
                " which must be at least 2; for example, every_s = 10 and times = 3"
            )
        if timed.every_s is None:
            return fault
        return dataclasses.replace(fault, every_s=timed.every_s, lasts_s=timed.lasts_s)

    def schedule_fault(self, timed: FaultTable) -> list[ScheduledFault]:
        """Each occurrence of one of the file's faults."""
        trigger = KillTrigger[timed.trigger.upper()]
        first = ScheduledFault(
            self.make_fault(timed), timed.lasts_s, at_s=timed.at_s, trigger=trigger
        )
        return first.list_occurrences(timed.times)


_PLACES: Final[Mapping[type[Struct], str]] = {
    ExperimentFile: "at the top level, before the first table",
    Load: "in [load]",
    FaultTable: "in [[faults]]",
    Quorum: "in [[quorums]]",
    NodeSettings: "in [settings]",
    SwitchTable: "in [[switches]]",
    MembersTable: "in [members]",
    Limits: "in expect = { ... } of [[quorums]]",
}


def validate_file(tables: Mapping[str, object]) -> ExperimentFile:
    """Validate parsed TOML as an experiment. Raises `SettingError`, which locates the mistake."""
    file = _converted(ExperimentFile, tables, "")
    for number, timed in enumerate(file.faults, start=1):
        try:
            fault = file.schedule_fault(timed)[0].fault
        except SettingError as error:
            raise SettingError(f"[[faults]] number {number}: {error}") from None
        if fault.has_no_effect:
            raise SettingError(f"[[faults]] number {number}: `{fault}` has no effect")
        if timed.trigger != "any" and fault.kind != "kill":
            raise SettingError(f"[[faults]] number {number}: trigger is valid only for kill faults")
    _validate_switches(file)
    try:
        parse_groups(file.clients, file.names)
    except SettingError as error:
        raise SettingError(f"clients: {error}") from None
    staying = set(file.member_names) ^ set(file.members.leaving)
    if not staying <= set(file.member_names):
        raise SettingError(
            f"[members]: leaving nodes must be among the members: {', '.join(file.member_names)}"
        )
    if len(staying) < N or file.members.through not in staying:
        raise SettingError(
            f"[members]: at least {N} members must remain, including the `through` node"
        )
    for (first, a), (second, b) in combinations(enumerate(file.faults, start=1), 2):
        fault_a = file.make_fault(a)
        fault_b = file.make_fault(b)
        is_at_once = any(
            one.at_s < other.until_s and other.at_s < one.until_s
            for one, other in product(file.schedule_fault(a), file.schedule_fault(b))
        )
        shared = sorted(set(fault_a.nodes) & set(fault_b.nodes))
        if (
            is_at_once
            and shared
            and {fault_a.scope, fault_b.scope} <= {FaultScope.PROCESS, FaultScope.CLOCK}
        ):
            raise SettingError(
                f"[[faults]] number {first} and {second}: both stop {shared[0]} at the same time;"
                " increase at_s for one of them"
            )
    names = [quorum.mode.name for quorum in file.quorums]
    for index, quorum in enumerate(file.quorums):
        repeats = (
            names.index(quorum.mode.name) < index and f"{quorum.mode.name} is listed more than once"
        )
        if mistake := _mistake_in(quorum, file, len(staying)) or repeats:
            raise SettingError(f"[[quorums]] number {index + 1}: {mistake}")
    return file


def _validate_switches(file: ExperimentFile) -> None:
    seen = set()
    for number, table in enumerate(file.switches, start=1):
        where = f"[[switches]] number {number}"
        at_s, switches = table.scheduled
        if not switches:
            raise SettingError(f"{where}: set at least one of {', '.join(SWITCHES)}")
        for name in switches:
            if (at_s, name) in seen:
                raise SettingError(f"{where}: {name} is already set at {at_s:g} s; change at_s")
            seen.add((at_s, name))


def _mistake_in(quorum: Quorum, file: ExperimentFile, nodes: int) -> str:
    loads = file.loads_of(quorum)
    conflicts = f'with conflicts = "{quorum.conflicts}"'
    if quorum.n > nodes:
        return f"n_val is {quorum.n}, but there are only {nodes} nodes"
    if quorum.conflicts not in _PLAIN_OBJECTS and quorum.n != N:
        return f"{conflicts}, n_val must be {N}"
    if quorum.conflicts != "siblings" and quorum.token:
        return f"{conflicts}, token must be false"
    for name in ("r", "w", "pr", "pw"):
        if getattr(quorum, name) > quorum.n:
            return f"{name} must not exceed n_val ({quorum.n}), got {getattr(quorum, name)}"
    for name, (least, most) in quorum.expect.ranges().items():
        if least > most:
            return f"{name}_min must not exceed {name}_max"
        if name in _EFFECTS_ON_VALUES and quorum.conflicts not in _PLAIN_OBJECTS:
            return (
                f"{conflicts}, only failed requests, latency and the time to converge can be"
                f" limited; remove the limit on {name}, since the lab's invariants check the rest"
            )
        if name in ("stale", "conflicts") and not any(load.read_fraction for load in loads):
            return f"a limit on {name} requires reads; set read_fraction above 0"
    if len({load.workload for load in loads}) < len(loads):
        return "a workload is listed more than once"
    sizes = [len(group) for group in file.client_groups]
    if any(load.placement != "any" for load in loads) and not len(sizes) == len({*sizes}) == 2:
        return "placement requires a split into two sides of different sizes"
    return next(filter(None, (_mistake_in_load(load, quorum) for load in loads)), "")


def _mistake_in_load(load: Load, quorum: Quorum) -> str:
    name = f'the workload "{load.workload}"'
    allowed = WORKLOADS[load.workload]
    if quorum.conflicts not in allowed:
        return f"{name} requires conflicts = {_either(allowed)}"
    if quorum.conflicts == "consistent":
        half = majority(quorum.n)
        if quorum.mode != replace(CONSISTENT, n=quorum.n, r=half, w=half):
            return (
                f"a consistent bucket requires r = {half}, w = {half} and sloppy_quorum = false,"
                " without pr or pw"
            )
    # These requests cannot specify a quorum, so they use their bucket type's.
    has_own_quorum = quorum.conflicts != "redis" and not load.workload.endswith("lists")
    if not has_own_quorum and replace(quorum.mode, conflicts=Conflicts.SIBLINGS) != STRICT:
        return (
            f"{name} requires r = 2, w = 2 and sloppy_quorum = false, without n_val, pr, pw or"
            " token"
        )
    if load.keys > (keys_max := PLACED_KEYS_MAX.get(load.placement, load.keys)):
        return f'placement = "{load.placement}" requires keys = {keys_max} or fewer'
    if load.keys < (keys_min := _KEYS_MIN.get(load.workload, 1)):
        return f"{name} requires at least {keys_min} keys"
    unused = replace(load, **Load(load.workload).options) != Load(load.workload, load.rate_hz)
    return f"{name} accepts only rate_hz, {', '.join(load.options)}" if unused else ""


def _either(words: Collection[str]) -> str:
    return " or ".join(f'"{word}"' for word in words)


def _converted(cls: type[_Table], table: object, where: str) -> _Table:
    if not isinstance(table, dict):
        raise SettingError(f"{where}must be a table; `dynamo chaos new` writes an example")
    if cls is Quorum:
        table = translate_bucket_names(table, where)
    fields = {field.name: field for field in msgspec.structs.fields(cls)}
    for key in table:
        if key not in fields:
            raise SettingError(f"{where}unknown key {key!r:.40}; {_unknown_key_hint(key, cls)}")
    values = {key: _value(fields[key].type, table[key], where, key) for key in table}
    for name, field in fields.items():
        if field.required and name not in table:
            raise SettingError(f"{where}{name} is missing; `dynamo chaos new` writes an example")
    return cls(**values)


def _value(kind: Any, value: object, where: str, key: str) -> object:  # noqa: ANN401  a type hint
    if kind in _PLACES:
        return _converted(kind, value, f"{where}{key}: " if where else f"[{key}]: ")
    inner, meta = get_args(kind)
    if inner in _PLACES:
        tables = value if isinstance(value, list) else [value]
        if not 1 <= len(tables) <= _TABLES_MAX:
            raise SettingError(f"{where}expected between 1 and {_TABLES_MAX} [[{key}]] tables")
        numbered = enumerate(tables, start=1)
        return tuple(
            _converted(inner, entry, f"{where}[[{key}]] number {at}: ") for at, entry in numbered
        )
    try:
        converted = msgspec.convert(value, kind)
        words = converted if isinstance(converted, tuple) else [converted]
        if key not in _CHOICES or set(words) <= set(_CHOICES[key]):
            return converted
        wanted = _either(_CHOICES[key])
    except msgspec.ValidationError:
        wanted = meta.description
    shown = f"the string {value!r}" if isinstance(value, str) else str(value).lower()
    raise SettingError(f"{where}{SHOWN_NAMES.get(key, key)} must be {wanted}, got {shown:.50}")


def _unknown_key_hint(key: str, cls: type[Struct]) -> str:
    known = cls.__struct_fields__ + (BUCKET_NAMES if cls is Quorum else ())
    known = tuple(name for name in known if name not in SHOWN_NAMES)
    for other, place in _PLACES.items():
        if key in other.__struct_fields__ and not probably_meant_name(key, known):
            return f"it belongs {place}"
    meant = probably_meant_name(key[:40], known)
    return f"did you mean {meant!r}?" if meant else f"valid keys are {', '.join(known)}"
