"""A map is read back as it was written, and every name that a read shows can be updated."""

import random

from tests.conformance.clients.steps import Post, Scenario, call, found, special

NAMES = [
    "a",
    "a_set",
    "a_map",
    "a_flag",
    "a_set_flag",
    "a_register",
    "a_counter",
    "é.",
    "__proto__",
]


def random_update(rng, before, depth=0):
    """Random changes of a map, and the value that a plain dictionary would have after them."""
    changes = {}
    after = dict(before)
    for name in rng.sample(NAMES, rng.randrange(0 if depth else 1, 6)):
        old = before.get(name)
        match rng.choice(["register", "flag", "counter", "set", "map", "removal"]):
            case "flag":
                changes[name] = after[name] = rng.random() < 0.5
            case "counter":
                by = rng.choice([0, 2, -5])
                changes[name] = special("increment", by)
                after[name] = by + (old if type(old) is int else 0)
            case "set":
                members = rng.sample(["", "x", "y"], rng.randrange(3))
                changes[name] = special("add", members)
                after[name] = sorted({*members, *(old if isinstance(old, list) else ())})
            case "map" if depth < 3:
                inner = old if isinstance(old, dict) else {}
                changes[name], after[name] = random_update(rng, inner, depth + 1)
            case "removal" if name in before:
                changes[name] = None
                del after[name]
            case _:
                changes[name] = after[name] = rng.choice(["", "text", "enable"])
    return changes, after


def random_steps(seed):
    rng = random.Random(seed)
    for key in ("k1", "k2", "k3"):
        value = {}
        for _ in range(8):
            changes, value = random_update(rng, value)
            yield call("map.update", key, changes)
            yield call("map.get", key).gives(found(value))


def leaves(changes, value):
    return [call("map.update", "k", changes), call("map.get", "k").gives(found(value))]


CLASH = {"paid_flag": "disable", "paid_register": "May", "paid_flag_counter": 1}
SHOWN = {"paid_flag": False, "paid_register": "May", "paid_flag_counter": 1}

STEPS = {
    "map field keeps a name that ends in a type suffix": [
        *leaves({"cash_register": "1", "cash": "2"}, {"cash_register": "1", "cash": "2"}),
        *leaves({"cash_register": None}, {"cash": "2"}),
        *leaves({"cash_register": None}, {"cash": "2"}),
    ],
    "map keeps empty fields": leaves(
        {"prefs": {"inner": {}}, "tags": special("add", [])}, {"prefs": {"inner": {}}, "tags": []}
    ),
    "map field changes its type": [
        *leaves({"paid": False}, {"paid": False}),
        *leaves({"paid": "May"}, {"paid": "May"}),
    ],
    "map fields with the same name are updated by the names that a read shows": [
        Post("k", {"update": CLASH}),
        *leaves({"paid_flag": False, "paid_register": "May"}, SHOWN),
        *leaves({"paid_flag": True}, SHOWN | {"paid_flag": True}),
        *leaves({"paid_flag": None}, {"paid": "May", "paid_flag": 1}),
    ],
    "nested map fields with the same name are updated by the names that a read shows": [
        Post("k", {"update": {"m_map": {"update": CLASH}, "m_counter": 1}}),
        *leaves(
            {"m_map": {"paid_flag_counter": None, "paid_register": True}},
            {"m_map": {"paid": False, "paid_register": True}, "m_counter": 1},
        ),
        *leaves({"m": "one"}, {"m": "one"}),
    ],
    **{f"random map {seed} is read as it was written": [*random_steps(seed)] for seed in range(3)},
}

MAP_SCENARIOS = {name: Scenario(steps, bucket_type="app-maps") for name, steps in STEPS.items()}
