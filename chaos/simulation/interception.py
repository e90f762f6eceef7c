"""Intercepts functions of other modules, only while a simulation runs and only in its thread.

A replacement can outlive its simulation: a module may import it by name, or `monkeypatch` may save
it and restore it later. A replacement therefore holds no simulation state. On each call it looks up
the calling thread's handler, and falls back to the original function if there is none.
"""

import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from types import FunctionType, MethodType
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary

Handler = Callable[..., Any]
"""Called with the original function, and then the arguments of the call."""


class InterceptedFunction(NamedTuple):
    """A function to intercept: the attribute `name` of `owner`. `key` selects its handler."""

    owner: object
    name: str
    key: str


class _ThreadHandlers(threading.local):
    def __init__(self) -> None:
        self.guards: Mapping[str, Handler] = {}
        self.simulated: Mapping[str, Handler] = {}


_handlers: Final = _ThreadHandlers()
_originals: Final[WeakKeyDictionary[FunctionType, Callable[..., Any]]] = WeakKeyDictionary()


@contextmanager
def intercept_functions(
    sites: Iterable[InterceptedFunction],
    handlers: Mapping[str, Handler],
    *,
    are_guards: bool = False,
) -> Iterator[None]:
    """Inside the block, this thread's calls of the functions at `sites` go to `handlers`.

    :param are_guards: the handlers are fallbacks. One applies only if no block without
        `are_guards` has a handler for that function.
    """
    table = "guards" if are_guards else "simulated"
    with ExitStack() as undo:
        undo.callback(setattr, _handlers, table, outer := getattr(_handlers, table))
        setattr(_handlers, table, {**outer, **handlers})
        for site in sites:
            replacement = _make_replacement(site, is_guard=are_guards)
            undo.callback(_restore, site, vars(site.owner).get(site.name), replacement)
            setattr(site.owner, site.name, replacement)
        yield


def _make_replacement(site: InterceptedFunction, *, is_guard: bool) -> Callable[..., Any]:
    original = _unwrap(getattr(site.owner, site.name))
    key = site.key

    def call(*args: object, **options: object) -> object:
        handler = _handlers.simulated.get(key) or (is_guard and _handlers.guards.get(key))
        return handler(original, *args, **options) if handler else original(*args, **options)

    def call_without_self(_: str, /, *args: object, **options: object) -> object:
        return call(*args, **options)

    is_method = isinstance(site.owner, type)
    function: Any = call if is_method else call_without_self
    function.__name__ = function.__qualname__ = site.name
    _originals[function] = original
    # Like a built-in function, a bound method gets no `self` if a class keeps it as an attribute.
    return call if is_method else MethodType(function, key)


def _unwrap(value: Any) -> Any:  # noqa: ANN401
    """The original of a replacement. Any other value is returned as it is."""
    function = value.__func__ if type(value) is MethodType else value
    return _originals.get(function, value) if type(function) is FunctionType else value


def _restore(site: InterceptedFunction, before: object, replacement: object) -> None:
    """Set the attribute back to `before`, its value before the interception.

    If other code has set the attribute since, only a function of the standard library is put back.
    Any other `before` may be a patch, such as `monkeypatch`'s, that has already been undone.
    """
    own = vars(site.owner)
    if before is None:
        if site.name in own:
            delattr(site.owner, site.name)
    elif own.get(site.name) is replacement or _is_standard(_unwrap(before), site.name):
        setattr(site.owner, site.name, before)


def _is_standard(function: object, name: str) -> bool:
    """Whether this is the standard library's function of that name."""
    module = getattr(function, "__globals__", {}).get("__name__")
    is_standard = type(function) is type(len) or module in sys.stdlib_module_names
    return is_standard and name.endswith(function.__name__)  # type: ignore[attr-defined]
