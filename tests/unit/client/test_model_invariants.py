"""Seeded property tests of typed buckets, over randomly generated classes and documents.

A write is read back equal, or the application is told why not. An update changes only what its
function changed.
"""

import dataclasses
import json
import warnings
from datetime import datetime
from decimal import Decimal
from random import Random
from typing import Any

import msgspec
import pydantic
import pytest

from dynamo import BadRequest, Found, UsageWarning, Value
from dynamo.client.codecs import codec_for, decode_with, encode_with
from dynamo.client.inheritance import Inheritance

pytestmark = pytest.mark.parametrize("library", ["dataclass", "struct", "pydantic"])
SEEDS = range(20)
WRITES_SUBCLASS_FIELDS = "polymorphic_serialization" in pydantic.ConfigDict.__annotations__

# Each type has stored JSON, most of which the class would write differently.
LEAVES = [
    (float, [1, 2.5]),
    (int | str | None, [1, "1", None]),
    (datetime, ["2020-01-01T00:00:00+00:00", "2021-01-01T00:00:00.123456789Z"]),
    (Decimal, [3, "1.10"]),
    (set[int], [[3, 1, 3], []]),
]
SECRET = (pydantic.SecretStr, ["a", "b", "c"])


def keep_recent(instance, _context=None):
    instance.recent = instance.recent[-2:]


def define(library, types, base=None, alias=None):
    """Define a class whose fields default to None. `alias` renames the field `count`."""
    if library == "pydantic":
        namespace = dict.fromkeys(types) | {"model_post_init": keep_recent}
        if alias:
            namespace["count"] = pydantic.Field(None, **{alias: "Count"})
        namespace |= {"__annotations__": types, "__module__": __name__}
        return type("Model", (base or pydantic.BaseModel,), namespace)
    fields = [(name, kind, None) for name, kind in types.items()]
    options = {"bases": (base,) if base else (), "namespace": {"__post_init__": keep_recent}}
    if library == "struct":
        rename = {"count": "Count"} if alias else None
        options["bases"] = (base or msgspec.Struct,)
        return msgspec.defstruct("Model", fields, rename=rename, **options)
    return dataclasses.make_dataclass("Model", fields, **options)


class Schema:
    """Two versions of a random tree of classes. The new one adds a field to every class."""

    def __init__(self, library, random, leaves, depth=2):
        self.random = random
        leaf, self.samples = random.choice(leaves)
        aliases = {
            "struct": ["alias"],
            "pydantic": ["alias", "validation_alias", "serialization_alias"],
        }
        alias = random.choice([None, *aliases.get(library, [])])
        self.count = "Count" if alias in ("alias", "validation_alias") else "count"
        old = {"count": int, "leaf": leaf, "recent": list[int], "free": Any}
        new = old | {"added": int | None}
        self.child = Schema(library, random, leaves, depth - 1) if depth else None
        if self.child:
            for types, child in (old, self.child.old), (new, self.child.new):
                types.update(one=child | None, many=list[child], named=dict[str, child])
        self.old, self.new = (define(library, types, alias=alias) for types in (old, new))

    def document(self):
        random = self.random
        document = {
            self.count: random.randrange(3),
            "leaf": random.choice(self.samples),
            "recent": random.sample(range(9), random.randrange(4)),
            "free": 1,
            "added": random.randrange(1000),
        }
        if child := self.child:
            document["one"] = random.choice([None, child.document()])
            document["many"] = [child.document() for _ in range(random.randrange(4))]
            document["named"] = {"a": child.document()}
        return document

    def objects(self, instance, document):
        """Yield each object with its schema and its part of the document."""
        yield self, instance, document
        if self.child:
            pairs = [(instance.one, document["one"]), (instance.named["a"], document["named"]["a"])]
            for inner, content in [*pairs, *zip(instance.many, document["many"], strict=True)]:
                if inner:
                    yield from self.child.objects(inner, content)


def stored(document):
    return Value(body=json.dumps(document).encode())


@pytest.mark.parametrize("seed", SEEDS)
def test_write_is_read_back_equal_or_reported(library, seed):
    random = Random(seed)
    schema = Schema(library, random, LEAVES)
    codec, document = codec_for(schema.old), schema.document()
    for hazard in ("none", "untyped", "validator", "subclass", "infinity"):
        instance = decode_with(stored(document), codec)
        _, target, _ = random.choice(list(schema.objects(instance, document)))
        if hazard == "untyped":
            target.free = {"a": random.choice([Decimal(1), {1, 2}, {1: 2}])}
            with pytest.raises(BadRequest, match="free"):
                encode_with(instance, codec)
            continue
        if hazard == "validator":
            target.recent = [97, 98, 99]
        elif hazard == "subclass":
            subclass = codec_for(define(library, {"own": str}, base=schema.child.old))
            instance.one = decode_with(stored(schema.child.document() | {"own": "A77"}), subclass)
            if library == "pydantic" and not WRITES_SUBCLASS_FIELDS:
                with pytest.raises(BadRequest, match="'one'"):
                    encode_with(instance, codec)
                continue
        elif hazard == "infinity":
            target.free = [float("inf")]
            with pytest.raises(BadRequest, match="free"):
                encode_with(instance, codec)
            continue
        with warnings.catch_warnings(record=True, action="always", category=UsageWarning) as told:
            value = encode_with(instance, codec)
        assert (decode_with(value, codec) == instance) == (not told) == (hazard == "none")
        assert (b"A77" in value.body) == (hazard == "subclass")
        assert b"[97," not in value.body


def change_both(random, schema, instance, document):
    """Make the same random change to an instance and to its expected document.

    Returns whether it changes a list whose stored items the class has not all read.
    """
    schema, target, content = random.choice(list(schema.objects(instance, document)))
    change = random.choice(
        ["count", "flag", "append", *(["reverse", "pop"] if schema.child else [])]
    )
    if change == "count":
        target.count = content[schema.count] = target.count + 1
    elif change == "flag":
        target.free = content["free"] = True
    elif change == "append":
        target.recent.append(random.randrange(10, 1000))
        has_unread_items = len(content["recent"]) > 2
        content["recent"] = target.recent[-2:]
        return has_unread_items
    elif target.many:
        getattr(target.many, change)()
        getattr(content["many"], change)()
    return False


@pytest.mark.filterwarnings("ignore:.*changed nothing:dynamo.UsageWarning")
@pytest.mark.filterwarnings("ignore:.*recent:dynamo.UsageWarning")
@pytest.mark.parametrize("seed", SEEDS)
def test_update_changes_only_what_its_function_changed(library, seed):
    random = Random(seed)
    schema = Schema(library, random, [*LEAVES, SECRET] if library == "pydantic" else LEAVES)
    expected = schema.document()
    value = stored(expected)
    for _ in range(6):
        codec = codec_for(random.choice([schema.old, schema.new]))
        update = Inheritance(Found(siblings=(value,), context=None, codec=codec))
        is_lossy = False
        for _ in range(random.randrange(4)):
            is_lossy |= change_both(random, schema, update.current, expected)
        try:
            value = update.encode(update.current)
        except BadRequest as error:
            if not (is_lossy and "discards" in str(error)):
                raise
            expected = json.loads(value.body)
        written = json.loads(value.body)
        assert json.dumps(written, sort_keys=True) == json.dumps(expected, sort_keys=True)
