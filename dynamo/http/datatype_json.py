"""Operations on data types, in Riak's JSON. Pure.

Error texts begin as Riak's do, because clients match on them.
"""

import binascii
import json
from collections.abc import Iterator
from typing import Final, TypeGuard

from dynamo.core.datatypes.as_objects import to_json
from dynamo.core.datatypes.content import ENABLED, NUMBERS, Kind, map_field_kind
from dynamo.core.datatypes.operations import (
    Add,
    AddInteger,
    Assign,
    HllAdd,
    KeepEmpty,
    Operation,
    Path,
    Remove,
    Update,
)
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.datatypes.versions import DEPTH_MAX
from dynamo.core.encoding.codec import decode_context
from dynamo.core.ids import Actor
from dynamo.errors import BadRequest, CodecError

CHANGES_MAX: Final = 2 * MEMBERS_MAX
"""The most members and fields in one request: enough to remove all and add as many."""

PATHS_BYTES_MAX: Final = 32 * 2**20
"""The most bytes of all map field paths in one update. Each operation carries its full path."""

_SIGNS: Final = {"increment": 1, "decrement": -1}
_QUOTED_CHARS_MAX: Final = 200

_ADDITIONS: Final = '{"add": "TEXT"} or {"add_all": ["TEXT"]}'
"""The forms that the types without removals (`gset` and `hll`) accept."""

_ACCEPTED_FORMS: Final = {
    Kind.COUNTER: 'a 64-bit integer, {"increment": 1} or {"decrement": 1}',
    Kind.REGISTER: 'a string or {"assign": "TEXT"}',
    Kind.FLAG: '"enable" or "disable"',
    Kind.SET: f'{{"remove": "TEXT"}}, {{"remove_all": ["TEXT"]}}, {_ADDITIONS}',
    Kind.MAP: '{"update": {"name_register": "TEXT"}} or {"remove": ["name_register"]}',
}


def parse_update(body: bytes, kind: Kind, precision: int) -> Update:
    """The update in the body of a request.

    Args:
        body: JSON.
        kind: the bucket's data type.
        precision: its `hll_precision`.

    Raises:
        BadRequest: the body is no operation on this data type.
    """
    try:
        document = _decode(body.decode())
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"Couldn't decode JSON: {error}") from error
    context = _parse_context(document.pop("context", None)) if isinstance(document, dict) else None
    parser = _UpdateParser(kind, precision, has_context=context is not None)
    try:
        operations = parser.operations(kind, (), document)
    except RecursionError:  # raised while quoting invalid JSON for an error message
        raise BadRequest("Couldn't decode JSON: the document is nested too deeply") from None
    if kind is Kind.MAP and sum(map(_path_bytes, operations)) > PATHS_BYTES_MAX:
        raise BadRequest(
            f"the field paths in one request must not exceed {PATHS_BYTES_MAX} bytes in total;"
            " update fewer fields per request, or use shorter names for the enclosing maps"
        )
    return Update(tuple(operations), context)


def _path_bytes(operation: Operation) -> int:
    return sum(map(len, getattr(operation, "path", ())))


class _UpdateParser:
    """Translates the JSON update of one key. Each method gets a field's path and its JSON."""

    def __init__(self, kind: Kind, precision: int, *, has_context: bool) -> None:
        self._kind = kind
        self._precision = precision
        self._must_exist = not has_context
        self._changes = 0

    def operations(self, kind: Kind, path: Path, json_value: object) -> list[Operation]:
        """The operations on a key or field of this kind."""
        self._count(1)
        try:
            match kind:
                case Kind.COUNTER:
                    return [AddInteger(self._kind, _parse_amount(json_value), path)]
                case Kind.REGISTER:
                    text = (
                        _only_field(json_value, "assign")
                        if isinstance(json_value, dict)
                        else json_value
                    )
                    return [Assign(self._kind, {path[-1]: _string_bytes(text)}, path[:-1])]
                case Kind.FLAG:
                    return self._flag_operations(path, json_value)
                case Kind.MAP:
                    return list(self._map_operations(path, json_value))
                case Kind.HLL:
                    added = [
                        name
                        for _, names in self._adds_and_removes(json_value, ("add",))
                        for name in names
                    ]
                    return [HllAdd(tuple(added), self._precision)]
            return self._set_operations(
                path, json_value, ("add", "remove") if kind is Kind.SET else ("add",)
            )
        except ValueError:  # includes text with a lone surrogate
            quoted = to_json(json_value).decode()[:_QUOTED_CHARS_MAX]
            error = BadRequest(f"Invalid operation on datatype '{kind}': {quoted}")
            forms = _ACCEPTED_FORMS.get(kind, _ADDITIONS)
            error.explanation = f"to update this {kind}, send {forms}"
            raise error from None

    def _flag_operations(self, path: Path, json_value: object) -> list[Operation]:
        if json_value == "enable":
            return [Add(self._kind, (ENABLED,), path)]
        if json_value == "disable":
            return [KeepEmpty(self._kind, path), Remove(self._kind, (ENABLED,), path)]
        raise ValueError

    def _set_operations(
        self, path: Path, json_value: object, verbs: tuple[str, ...]
    ) -> list[Operation]:
        steps: list[Operation] = [
            Add(self._kind, names, path)
            if verb == "add"
            else Remove(self._kind, names, path, self._must_exist)
            for verb, names in self._adds_and_removes(json_value, verbs)
            if names
        ]
        only_adds = steps and all(isinstance(step, Add) for step in steps)
        return steps if only_adds else [KeepEmpty(self._kind, path), *steps]

    def _adds_and_removes(
        self, json_value: object, verbs: tuple[str, ...], depth: int = 0
    ) -> Iterator[tuple[str, tuple[bytes, ...]]]:
        """What is added to and removed from a set, in the order given."""
        for part in json_value if isinstance(json_value, list) else [json_value]:
            if not isinstance(part, dict) or depth > DEPTH_MAX:
                raise ValueError
            for name, members in part.items():
                if name == "update":
                    yield from self._adds_and_removes(members, verbs, depth + 1)
                elif name in verbs:
                    yield name, self._encode_names([members])
                elif name.removesuffix("_all") in verbs and isinstance(members, list):
                    yield name.removesuffix("_all"), self._encode_names(members)
                else:
                    raise ValueError

    def _map_operations(self, path: Path, json_value: object) -> Iterator[Operation]:
        """The operations on a map. Removals come first, so a removed and updated field is reset."""
        if not isinstance(json_value, dict) or json_value.keys() - {"update", "remove"}:
            raise ValueError
        if len(path) >= DEPTH_MAX:
            raise BadRequest(f"maps cannot be nested more than {DEPTH_MAX} levels deep")
        updates = json_value.get("update", {})
        removed = json_value.get("remove", [])
        if not isinstance(updates, dict):
            raise ValueError
        names = self._encode_names(removed if isinstance(removed, list) else [removed])
        for name in names:
            _kind_of(name)
        if names or not updates:
            yield KeepEmpty(self._kind, path)
        if names:
            yield Remove(self._kind, names, path, self._must_exist)
        for field, part in updates.items():
            name = _string_bytes(field)
            yield from self.operations(_kind_of(name), (*path, name), part)

    def _encode_names(self, texts: list[object]) -> tuple[bytes, ...]:
        self._count(len(texts))
        return tuple(map(_string_bytes, texts))

    def _count(self, changes: int) -> None:
        self._changes += changes
        # + 1, because the update of the key itself is counted too.
        if self._changes > CHANGES_MAX + 1:
            raise BadRequest(f"a request cannot change more than {CHANGES_MAX} members and fields")


def _parse_amount(json_value: object) -> int:
    if isinstance(json_value, str) and json_value in _SIGNS:
        return _SIGNS[json_value]
    sign = 1
    if isinstance(json_value, dict):
        word = "decrement" if "decrement" in json_value else "increment"
        sign = _SIGNS[word]
        json_value = _only_field(json_value, word)
    if not _is_integer(json_value) or sign * json_value not in NUMBERS:
        raise ValueError
    return sign * json_value


def _is_integer(json_value: object) -> TypeGuard[int]:
    return type(json_value) is int  # not isinstance: a bool is an int


def _only_field(json_value: dict[str, object], name: str) -> object:
    if json_value.keys() != {name}:
        raise ValueError
    return json_value[name]


def _string_bytes(json_value: object) -> bytes:
    if not isinstance(json_value, str):
        raise ValueError
    return json_value.encode()


def _kind_of(name: bytes) -> Kind:
    kind = map_field_kind(name)
    if kind is None:
        raise BadRequest(
            f"Invalid map field name '{name.decode()[:_QUOTED_CHARS_MAX]}'\n"
            "a name ends in _counter, _set, _register, _flag or _map"
        )
    return kind


def _parse_context(json_value: object) -> dict[Actor, int] | None:
    if json_value is None or json_value == "":
        return None
    try:
        return decode_context(binascii.a2b_base64(_string_bytes(json_value), strict_mode=True))
    except (ValueError, CodecError) as error:
        raise BadRequest('"context" must be a value returned by an earlier read') from error


def _without_repeats(pairs: list[tuple[str, object]]) -> dict[str, object]:
    """Build a JSON object. Duplicate names are refused, since only one would take effect."""
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("duplicate name in JSON object")
    return found


_decode = json.JSONDecoder(object_pairs_hook=_without_repeats).decode
