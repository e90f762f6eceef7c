"""Programs that store dataclasses, msgspec structs and pydantic models."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec
import pydantic
from pydantic import AfterValidator, AliasChoices, BaseModel, Field, PlainSerializer
from pydantic.alias_generators import to_camel

from dynamo import JSON


class Size(Enum):
    SMALL = "small"


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class NamedDog(Dog):
    name: str


def count_visit(instance):
    instance.visits += 1
    return instance


def model_with(annotation, **config):
    return pydantic.create_model(
        "Model", __config__=config, main_field=(annotation, ...), visits=(int, 0)
    )


def store_and_update(run, name, instance):
    bucket = run.bucket(codec=type(instance))
    run.write(f"put {name}", bucket.put, name, instance)
    run.write(f"update {name}", bucket.update, name, lambda old: count_visit(old or instance))


def field_types(run):
    for name, annotation, value in (
        ("decimal", Decimal, Decimal(run.number()) / 100),
        ("datetime", datetime, datetime.fromtimestamp(run.number() * 10**6, UTC)),
        ("UUID", UUID, UUID(int=run.rng.getrandbits(128))),
        ("enum", Size, Size.SMALL),
        ("set", set[int], {run.number()}),
        ("integer keys", dict[int, tuple[str, float]], {run.number(): (run.text(), 0.1)}),
        ("untyped decimal", dict[str, Any], {"price": Decimal(run.number())}),
    ):
        struct = msgspec.defstruct("Struct", [("main_field", annotation), ("visits", int, 0)])
        store_and_update(run, f"msgspec {name}", struct(value))
        store_and_update(run, f"pydantic {name}", model_with(annotation)(main_field=value))
    store_and_update(run, "union", model_with(list[Cat | Dog])(main_field=[Dog(), Cat()]))


def lossy_fields(run):
    for name, annotation, value in (
        ("secret", pydantic.SecretStr, run.word()),
        ("infinity", float | None, float("inf")),
        ("subclass", Dog, NamedDog(name=run.word())),
    ):
        model = model_with(annotation)
        run.write(name, run.bucket(codec=model).put, name, model(main_field=value))


def validators(run):
    model = model_with(Annotated[str, AfterValidator(lambda text: text.lower())])
    store_and_update(run, "normalized", model(main_field=run.word()))
    bucket = run.bucket(codec=model)
    change = {"main_field": run.word()}
    run.write("assign", bucket.update, "normalized", lambda old: old.model_copy(update=change))
    run.bucket(codec=JSON).put("invalid", {"main_field": run.number()})
    run.step("get invalid", bucket.get, "invalid")
    run.write("update invalid", bucket.update, "invalid", count_visit)
    run.write("put another class", bucket.put, "other", Cat())


def serializers(run):
    class User(BaseModel):
        email: str
        visits: int = 0

        @pydantic.field_serializer("email")
        def lower(self, email):
            return email.lower()

    class Totals(BaseModel):
        visits: int

        @pydantic.computed_field
        def doubled(self) -> int:
            return 2 * self.visits

    store_and_update(run, "email", User(email=f"{run.word()}@example.org"))
    store_and_update(run, "computed", Totals(visits=run.number()))
    for name, annotation, serialize, value in (
        ("rounded", float, lambda price: round(price, 2), run.rng.random()),
        ("sorted", list[int], lambda items: sorted(items), [run.number(), 1]),
        ("deduplicated", list[int], lambda items: sorted(set(items)), [run.number(), 1, 1]),
        ("stripped", str, lambda text: text.strip(), f" {run.word()} "),
    ):
        model = model_with(Annotated[annotation, PlainSerializer(serialize)])
        store_and_update(run, name, model(main_field=value))


def aliases(run):
    class Camel(msgspec.Struct, rename="camel"):
        main_field: str
        visits: int = 0

    class Renamed(BaseModel):
        visits: int = Field(validation_alias=AliasChoices("visits", "hits"))

    store_and_update(run, "msgspec", Camel(run.text()))
    store_and_update(run, "alias", model_with(Annotated[str, Field(alias="id")])(id=run.text()))
    camel = model_with(str, alias_generator=to_camel, populate_by_name=True)
    store_and_update(run, "generated", camel(main_field=run.text()))
    run.bucket(codec=JSON).put("old", {"hits": run.number()})
    run.write("update an old name", run.bucket(codec=Renamed).update, "old", count_visit)


def schema_changes(run):
    @dataclass
    class Line:
        item: str

    @dataclass
    class Cart:
        visits: int = 0
        lines: list[Line] = field(default_factory=list)

    store_and_update(run, "dataclass", Cart(run.number(), [Line(run.text())]))
    for name, document in (
        ("missing field", {"visits": run.number()}),
        ("undeclared field", {"visits": 1, "lines": [], "coupon": run.word()}),
        ("nested undeclared field", {"visits": 1, "lines": [{"item": "a", "gift": True}]}),
    ):
        run.bucket(codec=JSON).put(name, document)
        run.write(name, run.bucket(codec=Cart).update, name, count_visit)
    carts = run.bucket(
        "siblings", codec=Cart, resolve=lambda both: max(both, key=lambda cart: cart.visits)
    )
    for visits in (1, run.number()):
        carts.put("k", Cart(visits, [Line(run.word())]))
    run.write("siblings", carts.update, "k", count_visit, bucket_type="siblings")


def migration(run):
    class Product(BaseModel):
        version: int
        price: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def convert_to_cents(cls, data):
            return {"version": 2, "price": 100 * data["price"]} if data["version"] == 1 else data

    products = run.bucket(codec=Product)
    for name, change in (
        ("backfill", lambda product: product),
        ("new price", lambda product: product.model_copy(update={"price": product.price + 1})),
    ):
        run.bucket(codec=JSON).put(name, {"version": 1, "price": run.number()})
        run.write(name, products.update, name, change)


PROGRAMS = [field_types, lossy_fields, validators, serializers, aliases, schema_changes, migration]
