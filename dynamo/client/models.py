"""Stores dataclasses, msgspec structs and pydantic models as JSON.

pydantic is imported only for a class that was defined with it, so it is not a dependency.
"""

import json
import re
from dataclasses import dataclass, is_dataclass
from functools import lru_cache
from importlib import import_module
from typing import Any

import msgspec

from dynamo.client.errors import FieldError
from dynamo.client.usage_warnings import warn_at_caller
from dynamo.core.values import Value
from dynamo.errors import BadRequest

_MSGSPEC_PATH = re.compile(r" - at (?:`key` in )?`\$\.?(.*)`$")
_MSGSPEC_FIELD = re.compile(r"Object (?:missing required|contains unknown) field `(.*?)`")


@dataclass(frozen=True, slots=True)
class ModelFormat:
    """The JSON encoding of one class. Unlike its validators, it can be pickled.

    Raises:
        BadRequest: the class is not supported.
    """

    model: type

    def __post_init__(self) -> None:
        model = self.model
        if not (_uses_pydantic(model) or is_dataclass(model) or issubclass(model, msgspec.Struct)):
            raise BadRequest(
                f"{model.__name__} cannot be a codec: it is not a dataclass, a msgspec struct or a"
                " pydantic model. Use dynamo.JSON, dynamo.TEXT or a Codec for other types"
            )
        try:
            _validator(model)
        except (TypeError, NameError) as error:
            raise BadRequest(f"{model.__name__} cannot be stored as JSON: {error}") from error

    def encode(self, instance: object) -> Value:
        """Serialize an instance, and check that it can be read back.

        Dataclasses and structs do not validate their fields, so without the check one wrong
        assignment would store a value that no reader can decode.
        """
        if not isinstance(instance, self.model):
            reason = f"expected {self.model.__name__}, got {type(instance).__name__}"
            if isinstance(instance, bytes):
                reason += "; to bypass the codec, pass Value(body=...)"
            raise TypeError(reason)
        if not _uses_pydantic(self.model):
            value = Value(body=msgspec.json.encode(instance), content_type="application/json")
            if b"null" in value.body:
                _require_finite_numbers(instance)
            self.decode(value)
            return value
        # Use the instance's own class, because pydantic would omit the fields of a subclass.
        own_class: type = type(instance)
        body = _validator(own_class).dump_json(instance, by_alias=True, round_trip=True)
        value = Value(body=body, content_type="application/json")
        self._warn_of_altered_fields(instance, self.decode(value))
        return value

    def decode(self, value: Value) -> Any:  # noqa: ANN401 - an instance of `model`
        """Parse and validate a stored value.

        Raises:
            ValueError: it is not JSON, or does not match the class (`FieldError`).
        """
        validator = _validator(self.model)
        if not _uses_pydantic(self.model):
            try:
                return validator.decode(value.body)
            except msgspec.ValidationError as error:
                raise _msgspec_field_error(str(error)) from error
            except msgspec.DecodeError as error:
                raise ValueError(str(error)) from error
        try:
            return validator.validate_json(value.body)
        except import_module("pydantic").ValidationError as error:
            first = error.errors()[0]
            raise FieldError(field_path(first["loc"]), first["msg"]) from error

    def _warn_of_altered_fields(self, written: object, read: object) -> None:
        """Warn about lossy serializers, such as that of `SecretStr`, which writes asterisks."""
        dump = _validator(self.model).dump_python
        try:
            before, after = dump(written, round_trip=True), dump(read, round_trip=True)
        except TypeError:  # pydantic cannot dump a set of objects, because dicts are not hashable
            return
        if isinstance(before, dict) and isinstance(after, dict):
            for name in before:
                if before[name] != after.get(name):
                    warn_at_caller(
                        f"field {name!r} of {self.model.__name__} will be read back with a"
                        " different value; give it a type or serializer that preserves it in JSON"
                    )


def json_with_computed_fields(instance: object) -> bytes:
    """Serialize a pydantic instance with its computed fields. Other instances give `{}`."""
    own_class: type = type(instance)
    if not _uses_pydantic(own_class):
        return b"{}"
    return bytes(_validator(own_class).dump_json(instance, by_alias=True))


def field_path(steps: tuple[str | int, ...]) -> str:
    """Format the location of a nested field, such as `lines[0].price`."""
    parts = (f"[{step}]" if isinstance(step, int) else f".{step}" for step in steps)
    return "".join(parts).removeprefix(".")


def _require_finite_numbers(instance: object) -> None:
    """Raise `ValueError` for NaN and infinity, which msgspec would silently write as null."""
    document = msgspec.to_builtins(instance, str_keys=True, enc_hook=lambda _raw: None)
    try:
        json.dumps(document, allow_nan=False)
    except ValueError as error:
        raise ValueError("JSON cannot represent NaN or infinity; use None instead") from error


def _uses_pydantic(model: type) -> bool:
    return hasattr(model, "__pydantic_validator__")


@lru_cache(maxsize=256)
def _validator(model: type) -> Any:  # noqa: ANN401 - pydantic may not be installed
    if _uses_pydantic(model):
        return import_module("pydantic").TypeAdapter(model)
    return msgspec.json.Decoder(model)


def _msgspec_field_error(message: str) -> FieldError:
    """Extract the field from msgspec's error, which has it only in its message."""
    matches = _MSGSPEC_PATH.search(message), _MSGSPEC_FIELD.match(message)
    field = ".".join(match[1] for match in matches if match and match[1])
    return FieldError(field, _MSGSPEC_PATH.sub("", message))
