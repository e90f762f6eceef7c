"""The table of all kinds of fault, and of their options.

Everything that names a fault reads this table: the parser, the fixtures' methods, the demo's
commands, experiment files and the generator. A link fault needs only its row here. A node fault
also needs its effect in `clusters/real/cluster.py` and `clusters/simulated.py`.
"""

import enum
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from chaos.faults import links
from chaos.faults.links import CutKind, Toxic

DELAY_MS_DEFAULT: Final = 200
DELAY_MS_MAX: Final = 5000
CLOCK_OFFSET_S_MAX: Final = 86_400

_SLICE_GAP_US: Final = 300


class FaultOption(NamedTuple):
    """A fault option. Each corresponds to a field of `Fault`.

    Attributes:
        flag: its flag, such as `--ms`; "" for a value that follows the nodes without a flag.
        allows: whether a value is valid.
        rule: the valid values, in words.
    """

    flag: str
    value_type: type
    allows: Callable[..., bool]
    rule: str


def _whole_number(flag: str, noun: str, least: int, most: int, unit: str) -> FaultOption:
    rule = f"{noun} must be an integer between {least} and {most} {unit}"
    return FaultOption(flag, int, lambda value: type(value) is int and least <= value <= most, rule)


def _number(flag: str, noun: str, least: float, most: float, unit: str) -> FaultOption:
    rule = f"{noun} must be a number between {least} and {most} {unit}"
    return FaultOption(
        flag, float, lambda value: type(value) in (int, float) and least <= value <= most, rule
    )


def _choice(flag: str, *choices: str) -> FaultOption:
    return FaultOption(
        flag, str, ("", *choices).__contains__, f"{flag} must be {' or '.join(choices)}"
    )


OPTIONS: Final = {
    "one_way": FaultOption("--one-way", bool, lambda _: True, ""),
    "only": _choice("--only", "requests", "replies"),
    "how": _choice("--how", *CutKind),
    "delay_ms": _whole_number("--ms", "delay", 0, DELAY_MS_MAX, "ms"),
    "jitter_ms": _whole_number("--jitter-ms", "jitter", 0, DELAY_MS_MAX, "ms"),
    "kb_per_s": _whole_number("--kb-per-s", "rate", 1, 10**6, "kB/s"),
    "size_bytes": _whole_number("--bytes", "size", 1, 10**9, "bytes"),
    "percent": _number("--percent", "packet loss", 0.1, 50, "percent"),
    "offset_s": FaultOption(
        "",
        float,
        lambda value: type(value) in (int, float) and abs(value) <= CLOCK_OFFSET_S_MAX,
        f"clock offset must be a number of at most {CLOCK_OFFSET_S_MAX} s in either direction",
    ),
    "every_s": _number("--every-s", "the period (every_s)", 0.2, 600, "s"),
    "lasts_s": _number("--lasts-s", "each occurrence (lasts_s)", 0.1, 600, "s"),
}

REPETITION_OPTIONS: Final = ("every_s", "lasts_s")
"""The options that make a fault repeat. They belong to no particular kind."""


class FaultScope(enum.Enum):
    """What a kind of fault breaks."""

    CUT = "links, which carry nothing"
    TRAFFIC = "links, which carry their bytes badly"
    PROCESS = "nodes, which do not run until `start`"
    DISK = "the disks of running nodes"
    CLOCK = "the clocks of running nodes"


class FaultKind(NamedTuple):
    """A kind of fault. Its key in `KINDS` is the first word in the text form of such a fault.

    Attributes:
        example: correct usage, shown in help and after a syntax error.
        summary: one line of help.
        sentence: the template for `Fault.sentence`, filled with the options and `fault._phrases`.
        recorded_as: its `kind` in recordings.
        groups: how many groups of nodes it takes.
        options: the options that it takes, with their defaults.
        toxic: makes the Toxiproxy toxic for one stream from the options. Only kinds with
            `FaultScope.TRAFFIC` have one.
        can_repeat: false if the node must be rebuilt after each occurrence.
    """

    scope: FaultScope
    example: str
    summary: str
    sentence: str
    recorded_as: str
    groups: range = range(1, 2)
    options: Mapping[str, object] = {}
    toxic: Callable[..., Toxic] | None = None
    can_repeat: bool = True


_SIDES: Final = range(1, 1000)
_BOTH_WAYS: Final = {"one_way": False, "only": ""}

KINDS: Final[Mapping[str, FaultKind]] = {
    "split": FaultKind(
        FaultScope.CUT,
        "split n1,n2 n3,n4,n5",
        "Partition the network into groups of nodes.",
        "{separation}",
        recorded_as="cut",
        groups=_SIDES,
        options={"how": ""},
    ),
    "cut": FaultKind(
        FaultScope.CUT,
        "cut n1 n2 [--one-way]",
        "Cut the links between two nodes or groups.",
        "{separation}",
        recorded_as="cut",
        groups=range(2, 3),
        options={**_BOTH_WAYS, "how": ""},
    ),
    "ring": FaultKind(
        FaultScope.CUT,
        "ring n1,n2,n3,n4,n5",
        "Connect each node only to its neighbours, so each sees a different majority.",
        "{nodes} can reach only their neighbours in a ring",
        recorded_as="cut",
        options={"how": ""},
    ),
    "delay": FaultKind(
        FaultScope.TRAFFIC,
        "delay n1 [n2] --ms 200",
        "Add latency between two groups, or to all links of one group.",
        "{messages} are delayed by {delay} ms",
        recorded_as="latency",
        groups=_SIDES,
        options={**_BOTH_WAYS, "delay_ms": DELAY_MS_DEFAULT, "jitter_ms": 0},
        toxic=lambda stream, delay_ms, jitter_ms, **_: links.latency(stream, delay_ms, jitter_ms),
    ),
    "lose-packets": FaultKind(
        FaultScope.TRAFFIC,
        "lose-packets n1 [n2] --percent 5",
        "Simulate packet loss on these links, as the stalls that TCP retransmissions cause.",
        "{messages} lose {percent:g}% of their packets",
        recorded_as="loss",
        groups=_SIDES,
        options={**_BOTH_WAYS, "percent": 5},
        toxic=lambda stream, percent, **_: links.packet_loss(stream, percent),
    ),
    "throttle": FaultKind(
        FaultScope.TRAFFIC,
        "throttle n1 [n2] --kb-per-s 50",
        "Limit the bandwidth of each connection on these links.",
        "{messages} are limited to {kb_per_s} kB/s",
        recorded_as="bandwidth",
        groups=_SIDES,
        options={**_BOTH_WAYS, "kb_per_s": 50},
        toxic=lambda stream, kb_per_s, **_: links.bandwidth(stream, kb_per_s),
    ),
    "slice": FaultKind(
        FaultScope.TRAFFIC,
        "slice n1 [n2] --bytes 20",
        "Fragment the data on these links into small pieces.",
        "{messages} arrive in slices of {size_bytes} bytes",
        recorded_as="torn",
        groups=_SIDES,
        options={**_BOTH_WAYS, "size_bytes": 20},
        toxic=lambda stream, size_bytes, **_: links.slicer(
            stream, size_bytes, size_bytes // 2, _SLICE_GAP_US
        ),
    ),
    "tear": FaultKind(
        FaultScope.TRAFFIC,
        "tear n1 [n2] --bytes 500",
        "Close each connection on these links in the middle of a message.",
        "{messages} are truncated after {size_bytes} bytes per connection",
        recorded_as="torn",
        groups=_SIDES,
        options={**_BOTH_WAYS, "size_bytes": 500},
        toxic=lambda stream, size_bytes, **_: links.limit_data(stream, size_bytes),
    ),
    "reset-links": FaultKind(
        FaultScope.TRAFFIC,
        "reset-links n1 [n2]",
        "Reset each connection on these links when it next carries data.",
        "{messages} trigger a connection reset",
        recorded_as="reset",
        groups=_SIDES,
        options={**_BOTH_WAYS, "delay_ms": 0},
        toxic=lambda stream, delay_ms, **_: links.reset_peer(stream, delay_ms),
    ),
    # Reset the connection rather than drop the reply, which would hang a client with no timeout.
    "lose-replies": FaultKind(
        FaultScope.TRAFFIC,
        "lose-replies n1",
        "Let nodes execute client requests, but drop the replies.",
        "{nodes_carry} out client requests, but the replies are lost",
        recorded_as="reset",
        toxic=links.reset_peer,
    ),
    "kill": FaultKind(
        FaultScope.PROCESS,
        "kill n1",
        "Crash nodes with SIGKILL, keeping their data.",
        "{nodes_are} killed",
        recorded_as="kill",
    ),
    "pause": FaultKind(
        FaultScope.PROCESS,
        "pause n1",
        "Freeze nodes without closing their connections.",
        "{nodes_are} paused",
        recorded_as="pause",
    ),
    "power-cut": FaultKind(
        FaultScope.PROCESS,
        "power-cut n1",
        "Crash nodes and discard any data that was not synced to disk.",
        "{nodes_are} without power",
        recorded_as="kill",
    ),
    "wipe": FaultKind(
        FaultScope.PROCESS,
        "wipe n1",
        "Crash nodes and erase their disks.",
        "{nodes_are} killed, and {their_disks_are} wiped",
        recorded_as="kill",
        can_repeat=False,
    ),
    "fill-disk": FaultKind(
        FaultScope.DISK,
        "fill-disk n1",
        "Fill the nodes' disks so that no free space remains.",
        "{disks_are} full",
        recorded_as="full",
    ),
    "slow-disk": FaultKind(
        FaultScope.DISK,
        "slow-disk n1 --ms 200",
        "Add latency to every durable write on the nodes.",
        "{disks_are} slowed by {delay_ms} ms per write",
        recorded_as="slow-disk",
        options={"delay_ms": DELAY_MS_DEFAULT},
    ),
    "old-disk": FaultKind(
        FaultScope.DISK,
        "old-disk n1",
        "Snapshot the nodes' disks, and restore the snapshots when the fault ends.",
        "{disks_are} rolled back to this moment when the fault ends",
        recorded_as="kill",
        can_repeat=False,
    ),
    "clock": FaultKind(
        FaultScope.CLOCK,
        "clock n1 +30",
        "Restart nodes with their clocks set ahead or behind.",
        "{clocks_are} {offset}",
        recorded_as="clock",
        options={"offset_s": 0.0},
    ),
}


def kinds_in(*scopes: FaultScope) -> tuple[str, ...]:
    """The names of the kinds with these scopes."""
    return tuple(name for name, kind in KINDS.items() if kind.scope in scopes)
