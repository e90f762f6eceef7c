"""Redirects the standard library's clocks and randomness to the simulation, for application code.

Normally these functions raise inside a simulation (`io_guard.py`), since a node gets its clock and
randomness as arguments. But an application calls them directly. time-machine replaces the wall
clock at the C level, which also covers `datetime.now`. The other functions are replaced in their
modules, and in each module that has imported them by name.
"""

import datetime
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from types import BuiltinFunctionType, ModuleType
from typing import Any, Final

import time_machine

from chaos.simulation.interception import Handler, InterceptedFunction, intercept_functions
from chaos.simulation.io_guard import GUARDED_SITES, SHARED_GENERATOR_METHODS
from chaos.simulation.world import EPOCH_MS, World

_UPTIME_S: Final = 1000.0
"""The initial value of the simulated monotonic clocks. Not 0, which code often uses for "never"."""

_CLOCKS: Final = ("monotonic", "perf_counter", "process_time")
_KEYS_OF_BUILTINS: Final = {
    **{("time", name + unit): f"time.{name}{unit}" for name in _CLOCKS for unit in ("", "_ns")},
    ("posix", "urandom"): "os.urandom",
}
"""The functions that are also replaced in modules that use `from ... import` on them. Maps each
(module, name) to the key of its handler."""

_SHARED_GENERATOR: Final[random.Random] = vars(random)["_inst"]

_TEST_RUNNERS: Final = ("_pytest", "pytest", "xdist", "execnet")


@contextmanager
def replace_attribute(owner: object, name: str, value: object) -> Iterator[None]:
    """Set an attribute until the block ends. Modules and classes need `intercept_functions`."""
    own = vars(owner)
    was_own = name in own
    before = own.get(name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        if was_own:
            setattr(owner, name, before)
        else:
            delattr(owner, name)


def is_freezegun_active() -> bool:
    """Whether freezegun controls the clock. Only newer time-machine releases check this."""
    return "freezegun" in sys.modules and datetime.datetime.__name__ == "FakeDatetime"


@contextmanager
def simulated_time_and_randomness(world: World) -> Iterator[None]:
    """Inside the block, this thread's clocks and randomness come from the simulation `world`."""
    rng = world.rng("application")
    handlers = _make_handlers(world, rng)
    sites = [site for site in GUARDED_SITES if site.key in handlers]
    sites += find_imports_by_name()
    with ExitStack() as undo:
        undo.enter_context(intercept_functions(sites, handlers))
        undo.callback(_SHARED_GENERATOR.setstate, _SHARED_GENERATOR.getstate())
        _SHARED_GENERATOR.seed(rng.getrandbits(64))
        if is_freezegun_active():
            raise world.loop.seal.record_violation("a frozen clock")
        wall = undo.enter_context(time_machine.travel(0, tick=False))
        undo.enter_context(
            replace_attribute(
                wall, "time_ns", lambda: EPOCH_MS * 10**6 + int(world.true_time_s() * 1e9)
            )
        )
        yield


def _make_handlers(world: World, rng: random.Random) -> dict[str, Handler]:
    def now_s(_: object) -> float:
        return float(_UPTIME_S + world.loop.time())

    def seed(
        original: Callable[..., None], generator: random.Random, a: object = None, version: int = 2
    ) -> None:
        original(generator, rng.getrandbits(64) if a is None else a, version)

    def draw(name: str, _: object, /, *args: object, **options: object) -> Any:  # noqa: ANN401
        return getattr(_SHARED_GENERATOR, name)(*args, **options)

    return {
        **{f"time.{name}": now_s for name in _CLOCKS},
        **{f"time.{name}_ns": lambda _: int(now_s(_) * 1e9) for name in _CLOCKS},
        # time-machine simulates `clock_gettime`, so these work even if a test patches `time.time`.
        "time.time": lambda _: time.clock_gettime(time.CLOCK_REALTIME),
        "time.time_ns": lambda _: time.clock_gettime_ns(time.CLOCK_REALTIME),
        **{f"random.{name}": partial(draw, name) for name in SHARED_GENERATOR_METHODS},
        "random.Random.seed": seed,
        "random.SystemRandom": lambda _, size: rng.randbytes(size),
        "os.urandom": lambda _, size: rng.randbytes(size),
    }


def find_imports_by_name() -> list[InterceptedFunction]:
    """Find the module globals that hold a clock or `urandom`, as after `from time import ...`.

    Each module is searched only once, and the result is cached.
    """
    return [
        site
        for name, module in list(sys.modules.items())
        if type(module) is type(sys) and not name.startswith(_TEST_RUNNERS)
        for site in _search_module(module)
        if site.name in vars(module)
    ]


@cache
def _search_module(module: ModuleType) -> list[InterceptedFunction]:
    return [
        InterceptedFunction(module, name, key)
        for name, value in vars(module).items()
        if type(value) is BuiltinFunctionType
        and (key := _KEYS_OF_BUILTINS.get((value.__module__, value.__name__)))
    ]
