"""All access to pydantic (2.8 or later), which is imported only for a class that uses it."""

import inspect
from collections.abc import Callable
from functools import lru_cache
from importlib import import_module

from dynamo.client.errors import FieldError
from dynamo.client.models.documents import Json, Layout, Part, field_path, parse

VALIDATOR = "__pydantic_validator__"  # every model and pydantic dataclass has this attribute
EXTRA_FIELDS = "__pydantic_extra__"
IS_ROOT_MODEL = "__pydantic_root_model__"


@lru_cache(maxsize=256)
def type_adapter(model: type) -> Part:
    """Return pydantic's validator and serializer for a type."""
    return import_module("pydantic").TypeAdapter(model)


def decode(model: type, body: bytes) -> Part:
    """Parse and validate a document, or raise `FieldError`."""
    try:
        return type_adapter(model).validate_json(body)
    except import_module("pydantic").ValidationError as error:
        first = error.errors()[0]
        raise FieldError(field_path(first["loc"]), first["msg"]) from error


def with_computed_fields(instance: Part) -> Json:
    """Return the document of an instance, including its computed fields."""
    return parse(type_adapter(instance.__class__).dump_json(instance, by_alias=True))


def generic_origin(part: Part) -> type:
    """Return the class of an object. That of a `Box[int]` is the generic model `Box`."""
    return getattr(part, "__pydantic_generic_metadata__", {}).get("origin") or type(part)


@lru_cache(maxsize=1)
def dump_options(fallback: Callable[[object], object]) -> dict[str, object]:
    """Older pydantic releases omit the fields of a nested subclass, so such a write is rejected."""
    supported = inspect.signature(import_module("pydantic").TypeAdapter.dump_json).parameters
    flags = dict.fromkeys(("by_alias", "round_trip", "polymorphic_serialization"), True)
    wanted = {**flags, "fallback": fallback}
    return {name: value for name, value in wanted.items() if name in supported}


def is_v1(model: object) -> bool:
    """Whether a class uses the API of pydantic 1."""
    return hasattr(model, "__config__") and hasattr(model, "parse_raw")


def model_layout(model: Part) -> Layout:
    """Return the layout of a model or a pydantic dataclass."""
    config = getattr(model, "model_config", None) or getattr(model, "__pydantic_config__", {})
    decorators = model.__pydantic_decorators__
    # A validator that receives the raw input may translate the names itself.
    reads_any_name = any(
        validator.info.mode != "after" for validator in decorators.model_validators.values()
    )
    computed = {
        decorator.info.alias or name for name, decorator in decorators.computed_fields.items()
    }
    layout = Layout({}, computed=computed)
    declared = getattr(model, "__pydantic_fields__", None) or getattr(model, "model_fields", {})
    for name, info in declared.items():
        aliases = getattr(info.validation_alias, "choices", [info.validation_alias or name])
        readable = [alias for alias in aliases if isinstance(alias, str)]
        if config.get("validate_by_alias") is False:
            readable = []
        if config.get("populate_by_name") or config.get("validate_by_name"):
            readable.append(name)
        written = info.serialization_alias or name
        if info.exclude:
            layout.excluded.update(readable)
            layout.attributes.update(dict.fromkeys(readable, name))
            continue
        if readable and written not in readable and not reads_any_name:
            layout.renamed[written] = readable[0]
        elif written not in readable:
            layout.unreadable.add(written)
        layout.attributes[layout.renamed.get(written, written)] = name
        layout.aliases.update(dict.fromkeys(readable, layout.renamed.get(written, written)))
    return layout
