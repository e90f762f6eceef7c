"""Stores dataclasses, msgspec structs and pydantic models as JSON."""

import json
import re
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass
from functools import lru_cache
from typing import Any, get_args, get_origin

import msgspec

from dynamo.client.errors import FieldError
from dynamo.client.models import pydantic_adapter
from dynamo.client.models.documents import Json, Part, field_path, parse, serialize
from dynamo.client.models.parts import (
    as_builtin,
    children,
    class_layout,
    layout_of,
    parts_by_path,
)
from dynamo.client.models.round_trips import (
    DECLARED_BY_CLASS,
    Cause,
    Difference,
    differences,
    loss_in,
    lost_zones,
)
from dynamo.client.models.standard_types import decode_standard_type, in_order_of, lost_settings
from dynamo.client.usage_warnings import warn_at_caller
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_MSGSPEC_PATH = re.compile(r" - at (?:`key` in )?`\$\.?(.*)`$")
_MSGSPEC_FIELD = re.compile(r"Object (?:missing required|contains unknown) field `(.*?)`")


@dataclass(frozen=True, slots=True)
class ModelFormat:
    """The JSON encoding of a class, or of a type such as `list[Item]`. It can be pickled.

    Raises:
        BadRequest: the class is not supported.
    """

    model: type

    def __post_init__(self) -> None:
        model = self.model
        if any(map(pydantic_adapter.is_v1, _classes_in(model))):
            raise BadRequest(
                f"{self._name} cannot be a codec: it uses the pydantic v1 API. Derive it from"
                " BaseModel of pydantic 2, or use a Codec with its json and parse_raw methods"
            )
        if not (get_args(model) or class_layout(get_origin(model) or model)):
            raise BadRequest(
                f"{self._name} cannot be a codec: it is not a dataclass, a msgspec struct or a"
                " pydantic model. Use dynamo.JSON, dynamo.TEXT or a Codec for other types"
            )
        try:
            _validator(model)
        except (TypeError, NameError, RuntimeError) as error:
            raise BadRequest(f"{self._name} cannot be stored as JSON: {error}") from error

    @property
    def _name(self) -> str:
        return str(self.model) if get_origin(self.model) else self.model.__name__

    def encode(self, instance: object) -> Value:
        """Serialize an instance, and check that it will be read back as its class intends.

        Raises:
            ValueError: the instance is invalid, or cannot be stored without loss.
        """
        value = json_value(self.dump(instance))
        try:
            read = self.decode(value)
        except FieldError as error:
            if cause := loss_in(instance, json.loads(value.body)):
                raise ValueError(f"{error}. A field {cause.value}") from error
            raise
        found = self.compare(instance, read)
        if found and (validated := self.review(found, value.body, read)):
            return self.if_read_as(read, validated) or value
        return value

    def dump(self, instance: object) -> bytes:
        """Serialize an instance without checking the result."""
        is_generic = get_origin(self.model) is not None
        if isinstance(instance, bytes) or not (is_generic or isinstance(instance, self.model)):
            reason = f"expected {self._name}, got {type(instance).__name__}"
            if isinstance(instance, bytes):
                reason += "; to bypass the codec, pass Value(body=...)"
            raise TypeError(reason)
        if not _uses_pydantic(self.model):
            encoded = msgspec.json.encode(instance, enc_hook=as_builtin)
            has_custom_type = _has_custom_type(self.model)
            if (has_custom_type or _has_custom_equality(self.model)) and b"null" in encoded:
                _require_finite_numbers(instance)
            return serialize(in_order_of(parse(encoded), instance)) if has_custom_type else encoded
        # Use the instance's own class, because pydantic would omit the fields of a subclass.
        model: type = self.model if is_generic else type(instance)
        body: bytes = _validator(model).dump_json(
            instance, **pydantic_adapter.dump_options(as_builtin)
        )
        if _has_one_way_alias(model):
            return serialize(_with_readable_names(parse(body), instance))
        return body

    def dump_decoded(self, instance: object, stored: Value) -> bytes:
        """Like `dump`, but leave the iterators of an instance unconsumed."""
        return self.dump(self.decode(stored) if _has_iterator(self.model) else instance)

    def compare(self, written: object, read: object) -> list[Difference]:
        """Return the differences between an instance and what is read in its place."""
        found = list(differences(written, read, self.model))
        if _has_custom_type(self.model):
            found += lost_settings(written, read)
        if _has_time_field(self.model) or _has_custom_type(self.model):
            found += lost_zones(written, read)
        return found

    def explain(self, found: list[Difference], body: bytes, read: object) -> dict[Cause, str]:
        """Describe the first difference of each cause. `body` encodes the written instance.

        Raises:
            ValueError: a difference destroys data.
        """
        documents = json.loads(body), json.loads(self.dump(read))
        messages: dict[Cause, str] = {}
        for difference in found:
            if (cause := difference.cause(*documents)) in messages:
                continue
            what = (
                f"field {field_path(difference.path)!r:.200}"
                if difference.path
                else "this instance"
            )
            types = {
                "written": type(difference.written).__name__,
                "read": type(difference.read).__name__,
            }
            messages[cause] = f"{what} of {self._name} {cause.value.format_map(types)}"
            if cause in (Cause.NOT_FINITE, Cause.WRONG_CLASS, Cause.LOST):
                raise ValueError(messages[cause])
        return messages

    def review(self, found: list[Difference], body: bytes, read: object) -> bytes | None:
        """Warn with the results of `explain`. Return the validated JSON, if it should be stored.

        Raises:
            ValueError: the class does not ask for one of the differences.
        """
        messages = self.explain(found, body, read)
        for cause, message in messages.items():
            if cause not in DECLARED_BY_CLASS:
                raise ValueError(message)
        validated = None
        # The JSON of `read` would lack the fields of a subclass.
        if Cause.VALIDATED in messages and Cause.BASE_CLASS not in messages:
            validated = self.dump(read)
            self._require_stable(found, body, read, validated)
        for message in messages.values():
            warn_at_caller(message)
        return validated

    def _require_stable(
        self, found: list[Difference], body: bytes, read: object, validated: bytes
    ) -> None:
        """Reject a validator that changes its own result, unless it varies like a clock does."""
        try:
            again = self.decode(json_value(validated))
        except ValueError:
            return
        changed = {difference.path for difference in found}
        if unstable := [one.path for one in differences(read, again) if one.path in changed]:
            repeated = self.decode(json_value(body))
            varying = {difference.path for difference in differences(read, repeated)}
            if paths := [path for path in unstable if path not in varying]:
                name = field_path(paths[0])
                raise ValueError(f"field {name!r:.200} of {self._name} {Cause.UNSTABLE.value}")

    def if_read_as(self, expected: object, body: bytes) -> Value | None:
        """Return a value with `body` if it decodes to `expected`. Validators may change it."""
        value = json_value(body)
        with suppress(ValueError):
            if not any(differences(expected, self.decode(value), self.model)):
                return value
        return None

    def decode(self, value: Value) -> Any:  # noqa: ANN401 - an instance of `model`
        """Parse and validate a stored value.

        Raises:
            ValueError: it is not JSON, or does not match the class (`FieldError`).
        """
        if _uses_pydantic(self.model):
            return pydantic_adapter.decode(self.model, value.body)
        try:
            return _validator(self.model).decode(value.body)
        except msgspec.ValidationError as error:
            raise _msgspec_field_error(str(error)) from error
        except msgspec.DecodeError as error:
            raise ValueError(str(error)) from error


def json_value(body: bytes) -> Value:
    """Return the value that stores a JSON document."""
    return Value(body=body, content_type="application/json")


def _require_finite_numbers(instance: object) -> None:
    """Raise `ValueError` for NaN and infinity, which msgspec would silently write as null."""
    document = msgspec.to_builtins(instance, str_keys=True, enc_hook=as_builtin)
    try:
        json.dumps(document, allow_nan=False)
    except ValueError as error:
        raise ValueError(f"a field {Cause.NOT_FINITE.value}") from error


@lru_cache(maxsize=256)
def _has_custom_equality(model: type) -> bool:
    """Whether `==` may skip a field of a dataclass or struct in `model`, and so hide its loss."""
    for model_class in _classes_in_schema(model):
        code = getattr(model_class.__eq__, "__code__", None)
        if code and code.co_filename != "<string>":  # generated methods have no source file
            return True
        if is_dataclass(model_class) and not all(field.compare for field in fields(model_class)):
            return True
    return False


def _with_readable_names(content: Json, part: Part) -> Json:
    """Rename the fields that pydantic has written under names that it does not read."""
    if not isinstance(content, dict | list):
        return content
    inner = children(part)
    if isinstance(content, list):
        return [_with_readable_names(item, inner.get(at)) for at, item in enumerate(content)]
    if layout := layout_of(part):
        content = {layout.renamed.get(name, name): item for name, item in content.items()}
    return {name: _with_readable_names(item, inner.get(name)) for name, item in content.items()}


@lru_cache(maxsize=256)
def _has_one_way_alias(model: type) -> bool:
    layouts = map(class_layout, _classes_in_schema(model))
    return any(layout and layout.renamed for layout in layouts)


@lru_cache(maxsize=256)
def _has_iterator(model: type) -> bool:
    return any(children(part).get("type") == "generator" for part in _schema_parts(model))


@lru_cache(maxsize=256)
def _has_time_field(model: type) -> bool:
    return any(
        isinstance(part, msgspec.inspect.TimeType) or children(part).get("type") == "time"
        for part in _schema_parts(model)
    )


@lru_cache(maxsize=256)
def _has_custom_type(model: type) -> bool:
    """Whether a field needs `decode_standard_type`. The schema omits the types of its items."""
    return any(
        isinstance(part, msgspec.inspect.CustomType) and part.cls is not object
        for part in _schema_parts(model)
    )


def _schema_parts(model: type) -> list[object]:
    if _uses_pydantic(model):
        return list(parts_by_path(_validator(model).core_schema).values())
    return list(parts_by_path(msgspec.inspect.type_info(model)).values())


def _classes_in_schema(model: type) -> list[type]:
    parts = (get_origin(part) or part for part in _schema_parts(model))
    return [part for part in parts if isinstance(part, type)]


def _classes_in(model: object) -> list[object]:
    nested = (
        nested_class for argument in get_args(model) for nested_class in _classes_in(argument)
    )
    return [get_origin(model) or model, *nested]


@lru_cache(maxsize=256)
def _uses_pydantic(model: type) -> bool:
    return any(
        hasattr(model_class, pydantic_adapter.VALIDATOR) for model_class in _classes_in(model)
    )


@lru_cache(maxsize=256)
def _validator(model: type) -> Any:  # noqa: ANN401 - pydantic may not be installed
    if _uses_pydantic(model):
        return pydantic_adapter.type_adapter(model)
    return msgspec.json.Decoder(model, dec_hook=decode_standard_type)


def _msgspec_field_error(message: str) -> FieldError:
    """Extract the field from msgspec's error, which has it only in its message."""
    matches = _MSGSPEC_PATH.search(message), _MSGSPEC_FIELD.match(message)
    field = ".".join(match[1] for match in matches if match and match[1])
    return FieldError(field, _MSGSPEC_PATH.sub("", message))
