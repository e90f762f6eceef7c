"""Values whose content is derived from their name, so that any damage is noticed."""

from hashlib import shake_128

from tests.deployment.soak.checker import size_of


def value_of(name):
    return f"{name} {shake_128(name.encode()).hexdigest(size_of(name) // 2)}".encode()


def names_of(values):
    return frozenset(map(_name_of, values))


def _name_of(value):
    name = value[:100].partition(b" ")[0].decode()
    return name if value == value_of(name) else f"damaged {name}"
