"""A random value with random attributes, which every way of writing it back must preserve."""

import json
import random

from tests.conformance.clients.steps import (
    Between,
    Having,
    Scenario,
    Store,
    Stored,
    call,
    change,
    results,
)
from tests.support.number_texts import random_number_text

CONTENT_TYPES = ("application/json", "application/vnd.cart+json", "application/json; charset=utf-8")
TEXTS = ("", "é🍎", "1.10", 'a"\\', "e5,")


def survival_scenario(seed):
    """Edit one field in each way, in a random order, and check the whole entry after each."""
    rng = random.Random(seed)
    rest = f'"rest":{_document(rng, depth=3)}'
    attributes = _attributes(rng)
    ttl_s = rng.choice([0, 600])
    left_s = Between(ttl_s * 0.8, ttl_s)
    key = "k"
    steps = [Store(key, {"value": f'{{"edits":0,{rest}}}', "ttl_s": ttl_s, **attributes})]
    ways = ["context", "bulk", "update", "transaction", "move"]
    rng.shuffle(ways)
    for count, way in enumerate(ways, start=1):
        name = "edit" if way == "move" else rng.choice(["edit", "assign"])
        edit = change(name, {"edits": count})
        edited = Having({"edits": count})
        if way == "update":
            steps.append(call("update", key, edit).gives(edited))
        elif way == "transaction":
            steps.append(call("update_keys", [key], results((0, edit))).gives([edited]))
        elif way == "move":
            move = results((0, change("delete")), (0, edit))
            steps.append(call("update_keys", [key, "moved"], move).gives([None, edited]))
            key = "moved"
        else:
            steps.append(call("get_and_put", key, edit, how=way, keep="all"))
        body = f'{{"edits":{count},{rest}}}'
        steps.append(Stored(key, {"value": body, "ttl_s": left_s, **attributes}))
    return Scenario(steps, bucket_type="consistent")


def _document(rng, depth):
    if depth and rng.random() < 0.4 + depth / 5:
        items = [_document(rng, depth - 1) for _ in range(rng.randint(1, 4))]
        if rng.random() < 0.5:
            return f"[{','.join(items)}]"
        return "{" + ",".join(f'"f{at}":{item}' for at, item in enumerate(items)) + "}"
    if rng.random() < 0.7:
        return random_number_text(rng)
    return json.dumps(rng.choice([*TEXTS, None, True]), ensure_ascii=False)


def _attributes(rng):
    optional = {
        "meta": {"owner": rng.choice(["ann", " padded ", "a, b", "é"])},
        "indexes": [["age_int", str(rng.randint(-9, 99))], ["team_bin", rng.choice(["a b", "é"])]],
        "links": [["b", rng.choice(["k", "a/b c"]), "tag"]],
    }
    chosen = {name: given if rng.random() < 0.7 else None for name, given in optional.items()}
    return {"content_type": rng.choice(CONTENT_TYPES), **chosen}
