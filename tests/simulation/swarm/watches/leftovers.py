"""Finds what the nodes still keep for watches, which must be nothing once the clients have left."""

from functools import partial

from chaos.simulation.process import process_of_context
from dynamo.features.watches.api.service import WatchService
from dynamo.features.watches.node.reporter import ChangeReporter
from dynamo.features.watches.node.subscriber import ChangeSubscriber


def leftovers(world):
    """The names of the tables that are not empty, and of the timers that are still set."""
    found = []
    for name in world.names:
        machine = world.machines[name]
        roots = (
            machine.api.installed[WatchService],
            machine.node.installed[ChangeSubscriber],
            machine.node.installed[ChangeReporter],
        )
        found += [f"{name}: {path}" for root in roots for path in _filled_tables(root, set())]
        stores = machine.node.stores
        if stores.objects.on_stored or stores.hints.on_stored:
            found.append(f"{name}: commits are still observed")
    return found + _timers(world)


def _is_of_watches(thing):
    return ".watches." in getattr(thing, "__module__", "")


def _filled_tables(part, visited):
    if id(part) in visited:
        return
    visited.add(id(part))
    for name, value in vars(part).items():
        is_total = name.endswith(("_bytes", "shown_count", "running_count"))
        tables = value if isinstance(value, list) else [value]
        if (is_total and value) or any(isinstance(one, dict | set) and one for one in tables):
            yield f"{type(part).__name__}.{name}"
        elif _is_of_watches(value) and not callable(value):
            yield from _filled_tables(value, visited)


def _timers(world):
    processes = [world.machines[name].process for name in world.names]
    timers = [timer for _, _, timer in world.loop._timers]
    timers = [timer for timer in timers if process_of_context(timer._context) in processes]
    callbacks = [timer._callback for timer in timers if not timer.cancelled()]
    callbacks = [one.func if isinstance(one, partial) else one for one in callbacks]
    return [f"a timer for {one.__qualname__}" for one in callbacks if _is_of_watches(one)]
