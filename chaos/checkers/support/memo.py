"""Caches what is computed from a recording: several rules need it, and it takes seconds.

Recordings are immutable but too large to hash, so the cache is keyed by identity.
"""

from collections.abc import Callable, Hashable, Iterator
from functools import lru_cache, update_wrapper
from typing import Concatenate, Generic, ParamSpec, TypeVar, cast

_Of = TypeVar("_Of")
_Options = ParamSpec("_Options")
_Result = TypeVar("_Result")

_KEPT = 8


class _Same(Generic[_Of]):
    """Wraps an object so that it compares and hashes by identity."""

    def __init__(self, argument: _Of) -> None:
        self.argument = argument

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and self.argument is other.argument

    def __hash__(self) -> int:
        return id(self.argument)


def cache_by_identity(
    function: Callable[Concatenate[_Of, _Options], _Result],
) -> Callable[Concatenate[_Of, _Options], _Result]:
    """Cache a function's last few results, comparing its first argument by identity."""

    @lru_cache(maxsize=_KEPT)
    def computed(same: _Same[_Of], *args: Hashable, **options: Hashable) -> _Result:
        return cast("Callable[..., _Result]", function)(same.argument, *args, **options)

    def looked_up(argument: _Of, /, *args: _Options.args, **options: _Options.kwargs) -> _Result:
        if isinstance(argument, list | Iterator):  # mutable, or can be read only once
            return function(argument, *args, **options)
        return computed(_Same(argument), *args, **cast("dict[str, Hashable]", options))

    return update_wrapper(looked_up, function)
