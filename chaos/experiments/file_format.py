"""The schema of a user's experiment file, and its validation with error messages. No IO."""

from collections.abc import Mapping
from itertools import combinations
from typing import Annotated, Any, Final, Literal, TypeVar, get_args

import msgspec
from msgspec import Meta, Struct

from chaos.checkers.recordings.modes import ConsistencyMode, N
from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.kinds import Scope
from dynamo.core.typos import suspected_name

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
[[faults]]
fault = "split n1,n2 n3,n4,n5"
at_s = 0
lasts_s = 6

# `expect` limits the percentage of refused requests and stale reads during the faults, and of
# lost writes: refused_max, stale_max, lost_max, and the same with _min.
[[quorums]]
r = 2
w = 2
sloppy = true           # stand-ins count
conflicts = "siblings"  # or "lww": the last write wins
expect = { refused_max = 5, lost_max = 0 }

[[quorums]]
r = 2
w = 2
pr = 2                  # so many of the answers must come from primaries
pw = 2
expect = { stale_max = 0, lost_max = 0 }
"""

_TABLES_MAX: Final = 20

_Count = Annotated[int, Meta(ge=1, le=12, description="a whole number from 1 to 12")]
_PrimaryCount = Annotated[int, Meta(ge=0, le=12, description="a whole number from 0 to 12")]
_Percent = Annotated[float, Meta(ge=0, le=100, description="a number from 0 to 100, without %")]
_Table = TypeVar("_Table", bound=Struct)


class Load(Struct, frozen=True):
    """The table `[load]`: the requests that are sent with each quorum setting."""

    rate_hz: Annotated[float, Meta(ge=1, le=1000, description="a number from 1 to 1000")] = 25
    keys: Annotated[int, Meta(ge=1, le=1000, description="a whole number from 1 to 1000")] = 40
    read_fraction: Annotated[float, Meta(ge=0, lt=1, description="from 0 to below 1")] = 0.5


class FaultTable(Struct, frozen=True):
    """A `[[faults]]` table: one fault. `at_s` counts from the end of the fault-free phase."""

    fault: Annotated[str, Meta(description='a text such as "split n1,n2 n3,n4,n5"')]
    at_s: Annotated[float, Meta(ge=0, le=600, description="seconds from 0 to 600")] = 0
    lasts_s: Annotated[float, Meta(ge=0.1, le=600, description="seconds from 0.1 to 600")] = 6


class Limits(Struct, frozen=True):
    """The expected ranges, in percent, of refused requests, stale reads and lost writes."""

    refused_min: _Percent = 0
    refused_max: _Percent = 100
    stale_min: _Percent = 0
    stale_max: _Percent = 100
    lost_min: _Percent = 0
    lost_max: _Percent = 100

    def ranges(self) -> dict[str, tuple[float, float]]:
        """The (min, max) of each measure whose range is narrower than 0 to 100."""
        ranges = {
            "refused": (self.refused_min, self.refused_max),
            "stale": (self.stale_min, self.stale_max),
            "lost": (self.lost_min, self.lost_max),
        }
        return {name: limits for name, limits in ranges.items() if limits != (0, 100)}


class Quorum(Struct, frozen=True):
    """A `[[quorums]]` table: the quorum settings of requests, and the expected results."""

    r: _Count
    w: _Count
    pr: _PrimaryCount = 0
    pw: _PrimaryCount = 0
    n: _Count = N
    sloppy: Annotated[bool, Meta(description="true or false")] = True
    conflicts: Annotated[Literal["siblings", "lww"], Meta(description='"siblings" or "lww"')] = (
        "siblings"
    )
    expect: Limits = Limits()

    @property
    def mode(self) -> ConsistencyMode:
        """These settings as the `ConsistencyMode` that the lab's clients take."""
        counts = {"r": self.r, "w": self.w, "pr": self.pr, "pw": self.pw, "n": self.n}
        return msgspec.convert(
            {**counts, "sloppy": self.sloppy, "conflicts": self.conflicts}, ConsistencyMode
        )


class ExperimentFile(Struct, frozen=True):
    """The parsed content of an experiment file."""

    faults: tuple[FaultTable, ...]
    quorums: tuple[Quorum, ...]
    nodes: Annotated[int, Meta(ge=N, le=12, description=f"a whole number from {N} to 12")] = 5
    load: Load = Load()

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes: n1, n2, ..."""
        return tuple(f"n{number}" for number in range(1, self.nodes + 1))

    def spec(self, timed: FaultTable) -> Fault:
        """Parse one of the file's faults. The nodes that a split omits become one more side."""
        return Fault.parse(timed.fault).among(self.names)


_PLACES: Final[Mapping[type[Struct], str]] = {
    ExperimentFile: "at the top, before the first table",
    Load: "in [load]",
    FaultTable: "in [[faults]]",
    Quorum: "in [[quorums]]",
    Limits: "in expect = { ... } of [[quorums]]",
}


def checked(tables: Mapping[str, object]) -> ExperimentFile:
    """Validate parsed TOML as an experiment. Raises `SettingError`, which locates the mistake."""
    file = _converted(ExperimentFile, tables, "")
    for number, timed in enumerate(file.faults, start=1):
        try:
            fault = file.spec(timed)
        except SettingError as error:
            raise SettingError(f"[[faults]] number {number}: {error}") from None
        if fault.has_no_effect:
            raise SettingError(f"[[faults]] number {number}: `{fault}` breaks nothing")
    for (first, a), (second, b) in combinations(enumerate(file.faults, start=1), 2):
        one, other = file.spec(a), file.spec(b)
        is_at_once = a.at_s < b.at_s + b.lasts_s and b.at_s < a.at_s + a.lasts_s
        shared = sorted({*one.nodes} & {*other.nodes})
        if is_at_once and shared and {one.scope, other.scope} <= {Scope.PROCESS, Scope.CLOCK}:
            raise SettingError(
                f"[[faults]] number {first} and {second}: both stop {shared[0]} at the same time;"
                " give one a later at_s"
            )
    modes = [quorum.mode for quorum in file.quorums]
    for index, quorum in enumerate(file.quorums):
        repeats = modes.index(quorum.mode) < index and f"{quorum.mode.name} is there twice"
        if mistake := _mistake_in(quorum, file) or repeats:
            raise SettingError(f"[[quorums]] number {index + 1}: {mistake}")
    return file


def _mistake_in(quorum: Quorum, file: ExperimentFile) -> str:
    if quorum.n > file.nodes:
        return f"n is {quorum.n}, but there are only {file.nodes} nodes"
    if quorum.n != N and quorum.conflicts == "lww":
        return f'with conflicts = "lww", n must be {N}'
    for name in ("r", "w", "pr", "pw"):
        if getattr(quorum, name) > quorum.n:
            return f"{name} is {getattr(quorum, name)}, but a key has only n = {quorum.n} replicas"
    for name, (least, most) in quorum.expect.ranges().items():
        if least > most:
            return f"{name}_min is above {name}_max"
        if name == "stale" and not file.load.read_fraction:
            return "no read can be stale, since read_fraction is 0"
    return ""


def _converted(cls: type[_Table], table: object, where: str) -> _Table:
    if not isinstance(table, dict):
        raise SettingError(f"{where}must be a table; `dynamo chaos new` writes an example")
    fields = {field.name: field for field in msgspec.structs.fields(cls)}
    for key in table:
        if key not in fields:
            raise SettingError(
                f"{where}the key {key!r:.40} is unknown; {_unknown_key_hint(key, cls)}"
            )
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
            raise SettingError(f"write from 1 to {_TABLES_MAX} tables [[{key}]]")
        numbered = enumerate(tables, start=1)
        return tuple(_converted(inner, one, f"[[{key}]] number {at}: ") for at, one in numbered)
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError:
        shown = f"the text {value!r}" if isinstance(value, str) else str(value).lower()
        raise SettingError(f"{where}{key} is {shown:.50}, but must be {meta.description}") from None


def _unknown_key_hint(key: str, cls: type[Struct]) -> str:
    known = cls.__struct_fields__
    for other, place in _PLACES.items():
        if key in other.__struct_fields__ and not suspected_name(key, known):
            return f"it belongs {place}"
    meant = suspected_name(key[:40], known)
    return f"did you mean {meant!r}?" if meant else f"the keys here are {', '.join(known)}"
