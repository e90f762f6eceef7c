"""What is watched, and an index that finds the watchers of a key."""

from collections import Counter
from itertools import takewhile
from typing import Generic, NamedTuple, TypeVar

from dynamo.core.ids import Bucket, encode_bucket
from dynamo.core.queries.query import Bounds, RangeQuery, prefix_query

_T = TypeVar("_T")

Scope = tuple[bytes, bool]
"""A name, and whether it is a prefix. Nodes report the changes of whole scopes to each other."""


class Interest(NamedTuple):
    """A key, or a range of keys. Keys are encoded, and have no generation tag.

    Attributes:
        name: the key, or a prefix that all keys of the range have.
        start: the range has no lower key.
        stop: the range has only lower keys; b"" for no such limit.
        group: if not b"", the range has only keys of one group. This is the encoded bucket, the
            group's name and the separator.
    """

    name: bytes
    is_range: bool
    start: bytes = b""
    stop: bytes = b""
    group: bytes = b""

    @property
    def scope(self) -> Scope:
        """The key, or the prefix that contains the range."""
        return self.name, self.is_range

    @property
    def size_bytes(self) -> int:
        """The size of its name and bounds."""
        return len(self.name) + len(self.start) + len(self.stop) + len(self.group)

    def is_within_bounds(self, key: bytes) -> bool:
        """Whether it includes a key of its scope."""
        if self.group and not (key + self.group[-1:]).startswith(self.group):
            return False
        return self.start <= key and (not self.stop or key < self.stop)

    def query(self, bucket: Bucket) -> RangeQuery:
        """The query for the keys of a range."""
        offset = len(encode_bucket(bucket))
        query = prefix_query(bucket, self.name[offset:])._replace(group=self.group[offset:])
        return query.narrowed_to(self.start[offset:], self.stop[offset:])

    def in_group(self, bucket: Bucket, separator: bytes, name: bytes | None) -> "Interest":
        """A range limited to a group, as by `RangeQuery.in_group`, which may raise `BadRequest`."""
        query = self.query(bucket).in_group(separator, name)
        if not query.group:
            return self
        group = query.bucket + query.group
        scope = max(self.name, group[:-1], key=len)
        stop = query.stop and query.bucket + query.stop
        return Interest(scope, True, query.bucket + query.start, stop, group)


def range_interest(
    bucket: Bucket, prefix: bytes = b"", start: bytes | None = None, end: bytes | None = None
) -> Interest:
    """The keys that have a prefix and lie between two inclusive bounds.

    Raises:
        BadRequest: no key can meet all the conditions.
    """
    bounds = Bounds(start=start, end=end).query(bucket)
    encoded = bounds.bucket
    first = bounds.start and encoded + bounds.start
    interest = Interest(encoded + prefix, True, first, bounds.stop and encoded + bounds.stop)
    query = Bounds(prefix, start, end).query(bucket)
    pairs = zip(query.start, query.stop, strict=False)
    shared = bytes(byte for byte, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
    return interest._replace(name=encoded + max(prefix, shared, key=len))


class InterestIndex(Generic[_T]):
    """A value for each interest.

    A lookup costs one step for each distinct prefix length, and one for each range whose scope has
    the key.
    """

    def __init__(self) -> None:
        self.by_interest: dict[Interest, _T] = {}
        self._by_scope: dict[Scope, dict[Interest, _T]] = {}
        self._prefix_lengths = Counter[int]()

    def add(self, interest: Interest, value: _T) -> None:
        """Add an interest that is not in the index yet."""
        self.by_interest[interest] = value
        self._by_scope.setdefault(interest.scope, {})[interest] = value
        if interest.is_range:
            self._prefix_lengths[len(interest.name)] += 1

    def remove(self, interest: Interest) -> None:
        """Remove an interest that is in the index."""
        del self.by_interest[interest]
        del self._by_scope[interest.scope][interest]
        if not self._by_scope[interest.scope]:
            del self._by_scope[interest.scope]
        if interest.is_range:
            length = len(interest.name)
            self._prefix_lengths[length] -= 1
            if not self._prefix_lengths[length]:
                del self._prefix_lengths[length]

    def matching(self, key: bytes) -> list[_T]:
        """The values of the interests that include a key."""
        scopes = [(key[:length], True) for length in self._prefix_lengths if length <= len(key)]
        scopes.append((key, False))
        return [
            value
            for values in filter(None, map(self._by_scope.get, scopes))
            for interest, value in values.items()
            if interest.is_within_bounds(key)
        ]
