"""Redirects the standard library's clocks and randomness to the simulation, for application code.

Normally these functions raise inside a simulation (`seal.py`), since a node gets its clock and
randomness as arguments. But an application calls them directly. time-machine replaces the wall
clock at the C level, which also covers `datetime.now`. The other functions are replaced in their
modules, and in each module that has imported them by name.
"""

import os
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from typing import Any, Final

import time_machine

from chaos.simulation.world import EPOCH_MS, World

_UPTIME_S: Final = 1000.0
"""The initial value of the simulated monotonic clocks. Not 0, which code often uses for "never"."""

_current_simulation = threading.local()


def _replacement(
    original: Callable[..., Any], simulated: Callable[..., object]
) -> Callable[..., object]:
    """A function that calls `simulated` during a simulation, and `original` otherwise.

    It decides at each call, because a module that is imported during a simulation may keep a
    reference to this function after the simulation has ended.
    """

    def stand_in(*args: object) -> object:
        return simulated(*args) if hasattr(_current_simulation, "loop") else original(*args)

    return stand_in


def _now_s() -> float:
    return float(_UPTIME_S + _current_simulation.loop.time())


_CLOCKS: Final = ("monotonic", "perf_counter", "process_time")
_SIMULATED_FUNCTIONS: Final[dict[Any, Callable[..., object]]] = {
    **{getattr(time, name): _now_s for name in _CLOCKS},
    **{getattr(time, f"{name}_ns"): lambda: int(_now_s() * 1e9) for name in _CLOCKS},
    os.urandom: lambda size: _current_simulation.rng.randbytes(size),
}
_REPLACEMENTS: Final = {
    id(real): _replacement(real, ours) for real, ours in _SIMULATED_FUNCTIONS.items()
}

# (owner, name, value) of the functions to install where `seal.py` has put guards that raise. For
# `random` these are the original functions, since the simulation seeds their shared generator.
_UNGUARDED_FUNCTIONS: Final[list[tuple[object, str, object]]] = [
    *((time, name, getattr(time, name)) for name in ("time", "time_ns")),
    *((random, name, getattr(random, name)) for name in random.__all__),
    *(
        (time, real.__name__, _REPLACEMENTS[id(real)])
        for real in _SIMULATED_FUNCTIONS
        if real is not os.urandom
    ),
    (os, "urandom", _REPLACEMENTS[id(os.urandom)]),
    (random, "_urandom", _REPLACEMENTS[id(os.urandom)]),
]
_ORIGINAL_SEED_METHOD: Final = random.Random.seed

_TEST_RUNNERS: Final = ("_pytest", "pytest", "xdist", "execnet")


@contextmanager
def replaced(owner: object, name: str, value: object) -> Iterator[None]:
    """Set an attribute until the block ends."""
    own = vars(owner)
    was_own, before = name in own, own.get(name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        if was_own:
            setattr(owner, name, before)
        else:
            delattr(owner, name)


@contextmanager
def simulated_time_and_randomness(world: World) -> Iterator[None]:
    """Inside the block, this thread's clocks and randomness come from the simulation `world`."""
    rng = world.rng("application")

    def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:  # noqa: ANN401
        _ORIGINAL_SEED_METHOD(generator, rng.getrandbits(64) if a is None else a, version)

    with ExitStack() as undo:
        for owner, name, value in (*_UNGUARDED_FUNCTIONS, *_imported_by_name(len(sys.modules))):
            undo.enter_context(replaced(owner, name, value))
        undo.enter_context(replaced(random.Random, "seed", seed))
        undo.enter_context(replaced(_current_simulation, "loop", world.loop))
        undo.enter_context(replaced(_current_simulation, "rng", rng))
        undo.callback(random.setstate, random.getstate())
        random.seed(rng.getrandbits(64))
        wall = undo.enter_context(time_machine.travel(0, tick=False))
        undo.enter_context(
            replaced(wall, "time_ns", lambda: EPOCH_MS * 10**6 + int(world.true_s() * 1e9))
        )
        yield


@lru_cache(1)
def _imported_by_name(_modules_count: int) -> list[tuple[object, str, object]]:
    return [
        (module, name, _REPLACEMENTS[id(value)])
        for module_name, module in list(sys.modules.items())
        if type(module) is type(sys) and not module_name.startswith(_TEST_RUNNERS)
        for name, value in vars(module).items()
        if id(value) in _REPLACEMENTS
    ]
