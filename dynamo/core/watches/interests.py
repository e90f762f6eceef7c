"""What is watched, and an index that finds the watchers of a key."""

from collections import Counter
from typing import Generic, NamedTuple, TypeVar

_T = TypeVar("_T")


class Interest(NamedTuple):
    """A key, or all keys with a prefix. `name` is encoded, and has no generation tag."""

    name: bytes
    is_prefix: bool


class InterestIndex(Generic[_T]):
    """A value for each interest. A lookup costs one step for each distinct prefix length."""

    def __init__(self) -> None:
        self.by_interest: dict[Interest, _T] = {}
        self._prefix_lengths = Counter[int]()

    def add(self, interest: Interest, value: _T) -> None:
        """Add an interest that is not in the index yet."""
        self.by_interest[interest] = value
        if interest.is_prefix:
            self._prefix_lengths[len(interest.name)] += 1

    def remove(self, interest: Interest) -> None:
        """Remove an interest that is in the index."""
        del self.by_interest[interest]
        if interest.is_prefix:
            length = len(interest.name)
            self._prefix_lengths[length] -= 1
            if not self._prefix_lengths[length]:
                del self._prefix_lengths[length]

    def matching(self, key: bytes) -> list[_T]:
        """The values of the interests that include a key."""
        names = [(key[:length], True) for length in self._prefix_lengths if length <= len(key)]
        names.append((key, False))
        # A plain tuple equals the `Interest` with the same fields, and is much quicker to build.
        found = map(self.by_interest.get, names)  # type: ignore[arg-type]
        return [value for value in found if value is not None]
