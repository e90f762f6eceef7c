"""Applies a map update to the names that clients show, for the parameter `plain_names`. Pure.

A stored name ends in its field's type. Clients add that suffix to each name that they write, and
strip it when they read, so a name identifies one field and an update replaces its other types.

Concurrent updates and the HTTP API can still store one name with several types. Clients show such
fields with their suffixes, as well as any field whose plain name is then taken. `paid_flag_flag` in
an update therefore means the stored `paid_flag` if a read shows that name.
"""

from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from dynamo.core.datatypes.content import FIELD_KINDS, ContentNode, Kind, map_field_kind
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    Assign,
    KeepEmpty,
    Operation,
    Path,
    Remove,
    Update,
)

_BLIND_OPERATIONS_MAX: Final = 1000
"""A larger update removes only types that were read, to stay within the limit on named members."""


class PlainNames:
    """Resolves the names of one update.

    Attributes:
        fields: the top-level fields that were read; None for a missing one.
        unread: the top-level fields that `resolve` has assumed to be missing, and needs to know.
    """

    def __init__(self, update: Update) -> None:
        self.fields: dict[bytes, ContentNode | None] = {}
        self.unread: set[bytes] = set()
        self._update = update
        self._paths: dict[Path, Path] = {}
        self._replaced: defaultdict[Path, set[bytes]] = defaultdict(set)

    def resolve(self) -> Update:
        """The update with stored names, and with removals of the types that it replaces."""
        self._paths = {(): ()}
        self._replaced.clear()
        operations = list(map(self._resolve_operation, self._update.operations))
        written = set(self._paths.values())
        is_blind = len(operations) <= _BLIND_OPERATIONS_MAX
        for path, names in self._replaced.items():
            others = (name for name in sorted(names) if (*path, name) not in written)
            if removed := tuple(name for name in others if is_blind or self._has(path, name)):
                # Last, because a key that becomes empty loses its expiry.
                operations.append(Remove(Kind.MAP, removed, path))
        return replace(self._update, operations=tuple(operations))

    def _resolve_operation(self, operation: Operation) -> Operation:
        assert isinstance(operation, Add | AddInteger | Assign | KeepEmpty | Remove)
        path = self._resolve_path(operation.path)
        if isinstance(operation, Assign):
            [(name, text)] = operation.texts.items()
            stored = self._resolve_path((*operation.path, name))[-1]
            return replace(operation, path=path, texts={stored: text})
        if isinstance(operation, Remove) and (not path or map_field_kind(path[-1]) is Kind.MAP):
            names = (
                _plain(n) if self._shows_suffix(path, _plain(n)) else n for n in operation.names
            )
            return replace(operation, path=path, names=tuple(names))
        return replace(operation, path=path)

    def _resolve_path(self, path: Path) -> Path:
        if path not in self._paths:
            parent = self._resolve_path(path[:-1])
            name = path[-1]
            if self._shows_suffix(parent, shown := _plain(name)):
                self._replaced[parent].add(shown)
                if map_field_kind(shown) is map_field_kind(name):
                    name = shown
            else:
                self._replaced[parent].update(_with_each_type(name))
            self._paths[path] = (*parent, name)
        return self._paths[path]

    def _shows_suffix(self, path: Path, name: bytes) -> bool:
        """Whether the map at `path` has a field that clients show with this stored name."""
        while map_field_kind(name):
            present = [other for other in _with_each_type(name) if self._has(path, other)]
            if present != [name]:
                return name in present
            name = _plain(name)
        return False

    def _has(self, path: Path, name: bytes) -> bool:
        first, *inner = *path, name
        if first not in self.fields:
            self.unread.add(first)
        node = self.fields.get(first)
        for step in inner:
            node = None if node is None else node.children.get(step)
        return node is not None


def _plain(name: bytes) -> bytes:
    return name.rpartition(b"_")[0]


def _with_each_type(name: bytes) -> list[bytes]:
    return [b"%b_%b" % (_plain(name), suffix) for suffix in FIELD_KINDS]
