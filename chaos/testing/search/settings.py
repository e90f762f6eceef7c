"""Fault search settings and their validation, shared by the pytest marker and the command."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Self

from chaos.clusters.simulated import why_impossible_in_simulation
from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.kinds import KINDS
from chaos.testing.runs.cases import CallerFault
from chaos.testing.runs.ports import BASE_PORTS
from chaos.testing.search.placements import SEARCHED_KINDS
from dynamo.core.support.typos import probably_meant_name

NODES_MAX: Final = 20
SEEDS_DEFAULT: Final = 20

POSSIBLE_KINDS: Final = (
    *(
        name
        for name in KINDS
        if not (KINDS[name].toxic and why_impossible_in_simulation(Fault.of(name, "n1")))
    ),
    *(fault.kind for fault in CallerFault if fault is not CallerFault.KILL),
)


def _is_whole_in(least: int, most: int = 10**9) -> Callable[[Any], bool]:
    return lambda value: type(value) is int and least <= value <= most


def _is_duration(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 < value < 1e9


_RULES: Final[Mapping[str, tuple[Callable[[Any], bool], str]]] = {
    "faults": (
        lambda value: (
            isinstance(value, list | tuple | set)
            and bool(value)
            and all(kind in POSSIBLE_KINDS for kind in value)
        ),
        f"a list of one or more of {', '.join(map(repr, POSSIBLE_KINDS))} (other faults require"
        " the dynamo_cluster fixture; to kill callers, set kill_caller=True)",
    ),
    "kill_caller": (lambda value: type(value) is bool, "True or False"),
    "require_complete": (lambda value: type(value) is bool, "True or False"),
    "isolate": (lambda value: type(value) is bool, "True or False"),
    "nodes": (_is_whole_in(3, NODES_MAX), f"an integer from 3 to {NODES_MAX}"),
    "base_port": (
        _is_whole_in(BASE_PORTS[0], BASE_PORTS[-1]),
        f"a port from 1 to {BASE_PORTS[-1]}",
    ),
    "pairs": (_is_whole_in(0), "a non-negative integer"),
    "seeds": (_is_whole_in(0), "a non-negative integer"),
    "budget_s": (_is_duration, "a positive number of seconds"),
    "timeout_s": (_is_duration, "a positive number of seconds"),
}
"""For each argument of the marker `dynamo_faults`: its validator, and the valid values in words."""


def _runs_in_ci() -> bool:
    return os.environ.get("CI", "").lower() not in ("", "0", "false")


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSettings:
    """The settings of the fault search for one test.

    Attributes:
        faults: the kinds of fault to try.
        kill_caller: also kill the application at each request.
        base_port: the first of the fixed ports; 0 to use any free ports.
        pairs: how many pairs of faults to try, and also how many interleavings of two callers.
        seeds: the number of random cases that must pass, regardless of the budget. If None, up to
            `SEEDS_DEFAULT` are tried within the budget.
        budget_s: the real time after which the search starts no new runs.
        require_complete: fail, instead of warning, if the budget cuts the search short. This is
            the default in CI, where nobody reads the output of a test that passes.
        timeout_s: how long a run may take, on the application's clock.
        continues_after_failure: keep searching after a failure, to count all failing runs.
    """

    faults: Sequence[str] = SEARCHED_KINDS
    kill_caller: bool = False
    nodes: int = 5
    base_port: int = 0
    pairs: int = 40
    seeds: int | None = None
    budget_s: float = 90.0
    require_complete: bool = field(default_factory=_runs_in_ci)
    timeout_s: float = 600.0
    first_seed: int = 0
    continues_after_failure: bool = False

    @classmethod
    def from_marker(cls, given: Mapping[str, Any]) -> Self:
        """Build the settings from the arguments of the marker `dynamo_faults`.

        Raises `SettingError` for an unknown or invalid argument.
        """
        for name, value in given.items():
            if name not in _RULES:
                meant = probably_meant_name(name, _RULES)
                hint = f"did you mean {meant}?" if meant else f"expected one of {', '.join(_RULES)}"
                raise SettingError(f"unknown dynamo_faults argument {name}; {hint}")
            is_valid, valid = _RULES[name]
            if not is_valid(value):
                raise SettingError(f"dynamo_faults: {name} must be {valid}, got {value!r:.60}")
        # `isolate` configures the plugin rather than the search.
        return cls(**{name: value for name, value in given.items() if name != "isolate"})

    def __post_init__(self) -> None:
        if "ring" in self.faults:  # raises if there are too few nodes
            Fault.of("ring", self.node_names).resolve_nodes(self.node_names)

    @property
    def kinds(self) -> frozenset[str]:
        """All kinds of fault to try."""
        if self.kill_caller:
            return frozenset([*self.faults, CallerFault.KILL.kind])
        return frozenset(self.faults)

    @property
    def node_names(self) -> list[str]:
        """The node names: n1, n2, ..."""
        return [f"n{number + 1}" for number in range(self.nodes)]
