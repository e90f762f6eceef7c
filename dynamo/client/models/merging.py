"""The three-way merge of JSON documents that makes `update` write only what changed. Pure.

* The *stored* document is what the read returned.
* The *original* document is the encoding of the instance that was decoded from it.
* The *modified* document is the encoding of the instance that the application returned.

Wherever the last two agree, the stored JSON is kept. That includes undeclared fields, which neither
contains. Documents cannot show whether an object was modified or replaced by an unrelated one, so
the identity of the Python object decides whether a changed object can keep its undeclared fields.
"""

from collections import Counter, defaultdict
from collections.abc import Set
from dataclasses import dataclass, field
from enum import Enum, auto

import msgspec

from dynamo.client.models.documents import Json, JsonPath, Part, content_at, field_path, serialize
from dynamo.client.models.parts import children, layout_of
from dynamo.client.models.pydantic_adapter import with_computed_fields
from dynamo.errors import BadRequest

REPLACED = "its object was replaced instead of being modified in place"
MOVED = "its object was moved to another field"
MOVED_TO_OTHER_KEY = "its object was moved to another key"


class Unchanged(Enum):
    """What to write for a declared field that has not changed, in order of preference."""

    STORED_OR_DEFAULT = auto()  # storing a generated default, such as an ID, makes it permanent
    STORED_ONLY = auto()  # for a default that JSON cannot represent
    REENCODED = auto()  # for a class that migrates old documents when it reads them


class Removal(Enum):
    """Which stored names to remove so that the class reads the update, in order of preference."""

    NOTHING = auto()
    ALIASES = auto()  # for a class that rejects a second spelling of a field
    OLD_NAME = auto()  # an undeclared name that holds nothing but a value that the update replaced


@dataclass(slots=True)
class Merge:
    """One merge with one stored document.

    Attributes:
        parts: The objects that were decoded from the document, by their original paths.
        resolved: Likewise, the objects that the application received after siblings were resolved.
        removed: A path of each name that `removal` has removed, by class and name.
        undeclared: The undeclared fields that the result keeps.
        divergent: The unchanged fields whose stored JSON differs from the class's encoding.
        lost: The unchanged fields whose stored JSON the result may not keep.
        orphans: An undeclared field of each stored list item that may have been replaced.
        kept: The stored list items that the result keeps.
        shortened: The lists that lose stored items because the class ignores them.
    """

    parts: dict[JsonPath, object]
    resolved: dict[JsonPath, object]
    unchanged: Unchanged = Unchanged.STORED_OR_DEFAULT
    drop_undeclared: bool = False
    removal: Removal = Removal.NOTHING
    removed: dict[tuple[type, str], JsonPath] = field(default_factory=dict)
    undeclared: list[JsonPath] = field(default_factory=list)
    divergent: list[JsonPath] = field(default_factory=list)
    lost: list[JsonPath] = field(default_factory=list)
    orphans: dict[tuple[JsonPath, bytes], JsonPath] = field(default_factory=dict)
    kept: set[tuple[JsonPath, bytes]] = field(default_factory=set)
    shortened: list[JsonPath] = field(default_factory=list)

    def merge(
        self, stored: Json, original: Json, modified: Json, part: Part, path: JsonPath = ()
    ) -> Json:
        """Merge the documents at `path`. `part` is the object that `modified` encodes.

        Raises:
            BadRequest: it is unclear where an undeclared field belongs.
        """
        if _is_same(stored, original):
            return modified
        if type(stored) is type(original) is type(modified):
            if isinstance(part, dict) and (spelling := self._stored_keys(stored, original)):
                stored = dict(zip(original, stored.values(), strict=True))
                merged = self._merge_object(stored, original, modified, part, path)
                return {spelling.get(key, key): content for key, content in merged.items()}
            if isinstance(stored, dict):
                return self._merge_object(stored, original, modified, part, path)
            if isinstance(stored, list) and isinstance(part, msgspec.Struct):
                first, second, third = (dict(enumerate(x)) for x in (stored, original, modified))
                return list(self._merge_object(first, second, third, part, path).values())
            if isinstance(stored, list):
                return self._merge_list(stored, original, modified, part, path)
        if not _is_same(original, modified):
            return modified
        self.divergent.append(path)
        return modified if self.unchanged is Unchanged.REENCODED else stored

    def _stored_keys(self, stored: Json, original: Json) -> dict[str, str]:
        """Return the stored spelling of the dict keys that the class converts, such as UUIDs."""
        if not isinstance(stored, dict) or len(stored) != len(original):
            return {}
        pairs = {ours: key for ours, key in zip(original, stored, strict=True) if ours != key}
        may_guess = self.unchanged is not Unchanged.REENCODED and not self.drop_undeclared
        is_plausible = may_guess or all(ours.lower() == key.lower() for ours, key in pairs.items())
        return pairs if is_plausible and pairs.keys().isdisjoint(stored) else {}

    def _merge_object(
        self, stored: Json, original: Json, modified: Json, part: Part, path: JsonPath
    ) -> Json:
        merged = {}
        inner = children(part)
        layout = layout_of(part)
        aliases = layout.aliases if layout else {}
        by_field = {aliases[name]: stored[name] for name in reversed(aliases) if name in stored}
        stored = by_field | stored
        for name, content in modified.items():
            if name not in original:
                merged[name] = content
            elif name in stored:
                merged[name] = self.merge(
                    stored[name], original[name], content, inner.get(name), (*path, name)
                )
            elif self.unchanged is not Unchanged.STORED_ONLY or content != original[name]:
                merged[name] = content
        obsolete = set(aliases if self.removal is Removal.ALIASES else ())
        if self.removal is Removal.OLD_NAME:
            replaced = {serialize(old) for at, old in original.items() if old != modified.get(at)}
            obsolete = {name for name in stored if serialize(stored[name]) in replaced}
        for name, content in stored.items():
            if name in original or name in modified:
                continue
            if layout and name in layout.computed:
                merged[name] = with_computed_fields(part).get(name, content)
            elif name in inner:
                merged[name] = content
            elif name in obsolete:
                self.removed[type(part), name] = (*path, name)
            elif not self.drop_undeclared:
                if (main := aliases.get(name)) in merged:  # other readers may use either name
                    is_unchanged = _is_same(original.get(main), modified.get(main))
                    merged[name] = content if is_unchanged else merged[main]
                    continue
                if path and not self._was_read_at(path, part) and original != modified:
                    raise cannot_preserve((*path, name), REPLACED)
                self.undeclared.append((*path, name))
                merged[name] = content
        return merged

    def _was_read_at(self, path: JsonPath, part: Part) -> bool:
        if part is None:
            return False
        if part is self.parts.get(path):
            return True
        # The same position in the lists of two siblings may hold unrelated items.
        return part is self.resolved.get(path) and all(isinstance(step, str) for step in path)

    def _merge_list(
        self, stored: Json, original: Json, modified: Json, part: Part, path: JsonPath
    ) -> Json:
        items = children(part)
        is_reencoded = self.unchanged is Unchanged.REENCODED
        sources = _stored_positions(stored, original, may_guess=not is_reencoded)
        origins = self._original_positions(original, modified, items, path)
        is_rearranged = list(sources.values()) != list(range(len(stored)))
        is_rewritten = is_reencoded or self.drop_undeclared
        is_same_set = isinstance(part, Set) and len(sources) == len(stored)
        if is_rearranged and not (self.drop_undeclared or is_same_set):
            self.divergent.append(path)
        if is_rearranged and not is_rewritten and _is_same(original, modified):
            return stored
        if is_rearranged and modified:
            self._check_ignored_items(stored, original, sources, path)
        added = [at for at in range(len(modified)) if at not in origins]
        removed = sorted(sources.keys() - origins.values())
        for index in removed if added else ():
            item = stored[sources[index]]
            if found := self.undeclared_in(item, original[index], (*path, index)):
                self.orphans[path, serialize(item)] = found[0]
        if len(added) == len(removed) and not self.orphans:  # probably modified copies
            origins.update(zip(added, removed, strict=True))
        merged = list(modified)
        for at, index in origins.items():
            if index in sources:
                item = stored[sources[index]]
                self.kept.add((path, serialize(item)))
                merged[at] = self.merge(
                    item, original[index], modified[at], items.get(at), (*path, index)
                )
        return merged

    def _original_positions(
        self, original: Json, modified: Json, items: dict[str | int, Part], path: JsonPath
    ) -> dict[int, int]:
        """Match the modified items to the original ones, by identity and then by content."""
        by_identity = {id(self.parts.get((*path, index))): index for index in range(len(original))}
        by_identity.pop(id(None), None)
        origins = {
            at: by_identity.pop(id(items[at]))
            for at in range(len(modified))
            if id(items.get(at)) in by_identity
        }
        claimed = set(origins.values())
        return origins | _match(
            {at: serialize(item) for at, item in enumerate(modified) if at not in origins},
            {at: serialize(item) for at, item in enumerate(original) if at not in claimed},
        )

    def _check_ignored_items(
        self, stored: Json, original: Json, sources: dict[int, int], path: JsonPath
    ) -> None:
        """Allow validation to remove stored items, unless they have undeclared fields."""
        matched = {serialize(stored[index]) for index in sources.values()}
        declared = _field_names(original)
        for index, item in enumerate(stored):
            if serialize(item) in matched or self.drop_undeclared:
                continue
            if names := _field_names(item) - declared:
                reason = "the class ignores or converts its list item"
                raise cannot_preserve((*path, index, *min(names)), reason)
            if len(stored) > len(original):
                self.shortened.append(path)

    def undeclared_in(self, stored: Json, original: Json, path: JsonPath) -> list[JsonPath]:
        """Return the undeclared fields of the object at `path`, given its two documents."""
        trial = Merge(self.parts, {}, Unchanged.REENCODED, self.drop_undeclared)
        trial.merge(stored, original, original, self.parts.get(path), path)
        return trial.undeclared


class ValidationMerge(Merge):
    """Merges the changes of a class's validators, which copy objects but do not replace them."""

    __slots__ = ()

    def _was_read_at(self, path: JsonPath, part: Part) -> bool:
        return True

    def _original_positions(
        self, original: Json, modified: Json, items: dict[str | int, Part], path: JsonPath
    ) -> dict[int, int]:
        origins = super()._original_positions(original, modified, items, path)
        before = sorted(set(range(len(original))) - set(origins.values()))
        after = [at for at in range(len(modified)) if at not in origins]
        pairs = _stored_positions(
            [original[at] for at in before], [modified[at] for at in after], must_be_unique=True
        )
        return origins | {after[at]: before[index] for at, index in pairs.items()}


def combine(
    first: Json, second: Json, modified: Json, chosen: Json, lost: list[JsonPath], path: JsonPath
) -> Json:
    """Combine the merges with two siblings. `chosen` is the one that the resolver returned, if any.

    If either could have supplied a field, the first takes precedence, and `lost` receives the path.

    Raises:
        BadRequest: they disagree about an undeclared field.
    """
    if _is_same(first, second) or _is_same(second, modified):
        return first
    if type(first) is type(second) is type(modified) is dict:
        combined = first | second
        for name in filter(second.__contains__, first):
            if name in modified:
                inner = first[name], second[name], modified[name], content_at(chosen, (name,))
                combined[name] = combine(*inner, lost, (*path, name))
            elif first[name] != second[name]:
                raise cannot_preserve((*path, name), "it differs between siblings")
        return combined
    if type(first) is type(second) is type(modified) is list:
        if _is_same(first, modified):
            return second
        in_order = {at: at for at in range(len(modified))}
        if all(
            len(version) == len(modified) and _stored_positions(version, modified) == in_order
            for version in (first, second)
        ):
            items = enumerate(zip(first, second, modified, strict=True))
            return [combine(*inner, msgspec.UNSET, lost, (*path, at)) for at, inner in items]
        raise cannot_preserve(path, "it differs between siblings")
    if not _is_same(first, chosen):
        if _is_same(first, modified):
            return second
        lost.append(path)
    return first


def _stored_positions(
    stored: Json, original: Json, *, may_guess: bool = True, must_be_unique: bool = False
) -> dict[int, int]:
    """Match the original items to the stored ones, which a class may sort, filter or convert.

    Items are identified by the fields that decoding has left intact. Items that these fields do not
    tell apart are assumed to be in order. `must_be_unique` leaves them unmatched instead, and so
    does `may_guess=False` if the class has converted one of their scalar fields.
    """
    ours, theirs = (
        [item if isinstance(item, dict) else {"": item} for item in items]
        for items in (original, stored)
    )
    intact = set()
    is_converted = False
    sources = _columns(theirs)
    for name, decoded in _columns(ours).items():
        source = sources[name]
        is_cleared = len(ours) - len(decoded) > len(theirs) - len(source)
        if not is_cleared and Counter(map(serialize, decoded)) <= Counter(map(serialize, source)):
            intact.add(name)
        elif any(not isinstance(content, dict | list) for content in source):
            is_converted = True
    wanted, offered = (
        {at: _fingerprint(item, intact) for at, item in enumerate(items)}
        for items in (ours, theirs)
    )
    if must_be_unique or len(stored) != len(original) or (is_converted and not may_guess):
        distinct = {serialize(stored[at]): key for at, key in offered.items()}
        counts = Counter(distinct.values())
        offered = {at: key for at, key in offered.items() if counts[key] == 1}
    return _match(wanted, offered)


def _columns(items: list[Json]) -> dict[str, list[Json]]:
    """Return the values of each field, other than null."""
    columns: dict[str, list[Json]] = defaultdict(list)
    for item in items:
        for name, content in item.items():
            column = columns[name]
            if content is not None:
                column.append(content)
    return columns


def _fingerprint(item: Json, names: set[str]) -> bytes:
    return serialize(
        sorted(entry for entry in item.items() if entry[0] in names and entry[1] is not None)
    )


def _match(wanted: dict[int, bytes], offered: dict[int, bytes]) -> dict[int, int]:
    """Pair the positions that have equal keys, in order."""
    unclaimed: dict[bytes, list[int]] = {}
    for at, key in reversed(offered.items()):
        unclaimed.setdefault(key, []).append(at)
    return {at: unclaimed[key].pop() for at, key in wanted.items() if unclaimed.get(key)}


def _field_names(content: Json) -> set[tuple[str, ...]]:
    """Return the paths of all nested fields, without list positions."""
    if isinstance(content, dict):
        return {(name, *rest) for name in content for rest in [(), *_field_names(content[name])]}
    if isinstance(content, list):
        return {names for item in content for names in _field_names(item)}
    return set()


def _is_same(first: Json, second: Json) -> bool:
    """Like `==`, except that `true` is not 1."""
    return first is second or (first == second and serialize(first) == serialize(second))


def cannot_preserve(path: JsonPath, reason: str) -> BadRequest:
    """Return the error for an undeclared field that an update would lose or misplace."""
    what = f"the stored field {field_path(path)!r:.200}" if path else "unknown stored fields"
    return BadRequest(
        f"cannot preserve {what}, which the codec's class does not declare: {reason}. Nothing was"
        " written. Declare the field, or remove all undeclared fields with drop_undeclared=True in"
        " an update, or with rewrite=True in a put"
    )
