"""What every client must do. `docs/http/python-details.md` lists the differences that remain."""

from unittest.mock import ANY

from tests.conformance.clients.steps import (
    CONTEXT,
    FAR_KEY,
    FAR_PREFIX,
    Between,
    Having,
    LoseNextResponse,
    Scenario,
    Store,
    Stored,
    call,
    change,
    failure,
    found,
    missing,
    results,
    special,
)

BUCKET_TYPES = {
    "consistent": {"consistent": True},
    "grouped": {"group_separator": ":"},
    "latest": {"allow_mult": False},
    **{f"app-{kind}s": {"datatype": kind} for kind in ("counter", "set", "map", "hll")},
}

VALUES = [
    *(None, False, 0, "", [], {}, 0.1 + 0.2, 1e-7, 2**53 + 1, -(2**63), 'é🍎\0"\\', "\ud800"),
    {"__proto__": 1, "toJSON": [2**53 + 1], "7": {"text": "9007199254740993"}},
]
KEYS = ["\0", "%2e", "+", "...", "a b", "a/b?c#d", "é🍎"]
BYTES = special("bytes", [255, 0, 49])
NUMBERS = {
    "balance": "12345678901234567.89",
    "tokens": "1.000000000000000001",
    "price": "1.10",
    "whole": "1.0",
    "scaled": "1E3",
    "zero": "-0",
    "id": "9007199254740993",
}
ATTRIBUTES = {
    "content_type": "application/vnd.cart+json",
    "meta": {"owner": "ann"},
    "indexes": [["age_int", "7"], ["team_bin", "red"]],
    "links": [["b", "other", "tag"]],
}
MANY = [f"k{number:04}" for number in range(1001)]
INCREMENT = change("increment")
DELETE = change("delete")
SAME = change("same")
MOVE = results((0, DELETE), (0, SAME))
SWAP = results((1, SAME), (0, SAME))
EXPIRING = {**ATTRIBUTES, "ttl_s": 600}
STILL_EXPIRING = {**ATTRIBUTES, "ttl_s": Between(500, 600)}
NO_ATTRIBUTES = {"meta": None, "indexes": None, "links": None, "ttl_s": 0}
OTHER_ATTRIBUTES = {"meta": {"other": "x"}, "indexes": [["other_bin", "x"]], "ttl_s": 0}
MOVABLE = {
    "document": ("json", {"value": '{ "price": 1.10,\n "name": "\\u00e9" }'}),
    "number": ("json", {"value": "1.10"}),
    "text": ("text", {"value": "<p>Hi</p>", "content_type": "text/html"}),
    "Latin-1 text": ("text", {"value_base64": "6ek=", "content_type": "text/html; charset=latin1"}),
    "compressed value": ("bytes", {"value_base64": "H4sIAA==", "content_encoding": "gzip"}),
}

TWO_SIBLINGS = [
    call("get", "k").gives(missing()).remembered(),
    call("put", "k", ["milk"], context=CONTEXT),
    call("put", "k", ["tea"], context=CONTEXT),
]


def json_text(text):
    return {"value": text, "content_type": "application/json"}


def numbers_and(rest):
    fields = ",".join(f'"{name}":{text}' for name, text in NUMBERS.items())
    return json_text(f"{{{fields},{rest}}}")


SCENARIOS = {
    # -- values ----------------------------------------------------------------------------------
    "JSON values are read back equal by every client": Scenario(
        [
            step
            for value in VALUES
            for step in (
                call("put", "k", value),
                call("get", "k").gives(found(value)),
                call("get", "k").gives(found(value)).by_other(),
            )
        ]
    ),
    "bytes are read back equal by every client": Scenario(
        [call("put", "k", BYTES), call("get", "k").gives(found(BYTES)).by_other()], codec="bytes"
    ),
    "text stays text in an update": Scenario(
        [
            Store("k", {"value": "1", "content_type": "text/plain; charset=utf-8"}),
            call("update", "k", change("concatenate", "é")).gives("1é"),
            Stored("k", {"value": "1é", "content_type": "text/plain; charset=utf-8"}),
        ],
        codec="text",
    ),
    "value that JSON would change is refused": Scenario(
        [
            call("put", "k", special("nan")).fails("bad-request"),
            call("put", "k", {"tags": special("set", ["a"])}).fails("bad-request"),
            call("put", "k", [BYTES]).fails("bad-request"),
            call("get", "k").gives(missing()),
        ]
    ),
    "edit of a result is stored": Scenario(
        [
            call("put", "k", ["milk"]),
            call("get_and_put", "k", change("push", "tea")),
            call("get", "k").gives(found(["milk", "tea"])),
        ]
    ),
    "keys mean the same in every client": Scenario(
        [
            *(call("put", key, key, w="all") for key in KEYS),
            *(call("get", key).gives(found(key)).by_other() for key in KEYS),
            call("range").gives([[key, found(key)] for key in KEYS]).by_other(),
        ]
    ),
    # -- attributes ------------------------------------------------------------------------------
    "TTL is set, kept, touched and removed": Scenario(
        [
            call("put", "k", 1, ttl_s=600),
            call("update", "k", INCREMENT).gives(2).by_other(),
            call("get", "k").gives(found(2, ttl_s=Between(500, 600))),
            call("touch", "k", ttl_s=9000).gives(True),
            call("put", "k", 3, keep=["ttl"]),
            call("get", "k").gives(found(3, ttl_s=Between(8900, 9000))),
            call("update", "k", INCREMENT, ttl_s=0).gives(4),
            call("get", "k").gives(found(4, ttl_s=None)),
            call("touch", "absent", ttl_s=60).gives(False),
        ]
    ),
    "update keeps the attributes that it does not name": Scenario(
        [
            Store("k", {"value": "1", **ATTRIBUTES}),
            call("update", "k", INCREMENT).gives(2),
            Stored("k", {"value": "2", **ATTRIBUTES}),
            call("update", "k", INCREMENT, indexes={"age_int": 8, "team_bin": []}).gives(3),
            Stored("k", {**ATTRIBUTES, "indexes": [["age_int", "8"]]}),
        ]
    ),
    "range selects by key and by index": Scenario(
        [
            *(call("put", f"m/{at}", at, indexes={"at_int": at}, w="all") for at in (2, 9, 10)),
            call("range", prefix="m/", reverse=True, limit=1).gives([["m/9", found(9)]]),
            call("range", index="at_int", start=9, end=10)
            .gives([["m/9", found(9)], ["m/10", found(10)]])
            .by_other(),
        ]
    ),
    # -- updates ---------------------------------------------------------------------------------
    **{
        f"clients continue each other's updates in a {bucket_type} bucket": Scenario(
            [
                call("update", "k", change("nothing")).gives(None),
                call("get", "k").gives(missing()),
                call("update", "k", INCREMENT).gives(1),
                call("update", "k", INCREMENT).gives(2).by_other(),
                call("get", "k").gives(found(2)),
            ],
            bucket_type=bucket_type,
        )
        for bucket_type in ("default", "consistent", "latest")
    },
    "update keeps the digits of untouched numbers": Scenario(
        [
            Store("k", numbers_and('"list":[0.10],"name":"Ann"')),
            call("update", "k", change("assign", {"name": "Anne"})).gives(Having({"name": "Anne"})),
            call("update", "k", change("assign", {"age": 7})).gives(Having({"age": 7})).by_other(),
            Stored("k", {"json": {**NUMBERS, "list": ["0.10"], "name": "Anne", "age": "7"}}),
        ]
    ),
    "exception of an update's function passes through": Scenario(
        [
            call("put", "k", 1),
            call("update", "k", change("raise")).gives({"error": "application"}),
            call("get", "k").gives(found(1)),
        ]
    ),
    **{
        f"update deletes and sets attributes in a {bucket_type} bucket, merge={merge}": Scenario(
            [
                call("update", "k", DELETE).gives(None),
                Store("k", {"value": "[1]", **ATTRIBUTES}),
                call(
                    "update",
                    "k",
                    change("write", {"ttl_s": 600, "indexes": {"age_int": 8}}),
                    ttl_s=5000,
                    indexes={"age_int": 9, "team_bin": []},
                ).gives([1]),
                Stored("k", {**STILL_EXPIRING, "indexes": [["age_int", "8"]]}),
                call("update", "k", change("write", {"ttl_s": -1})).fails("bad-request"),
                call("update", "k", DELETE, ttl_s=60).gives(None),
                call("get", "k").gives(missing()),
            ],
            bucket_type=bucket_type,
            merge=merge,
        )
        for bucket_type in ("default", "consistent", "latest")
        for merge in (None, "union")
    },
    **{
        f"{method} writes nothing if the key expires meanwhile": Scenario(
            [
                Store("k", {**json_text("1"), "ttl_s": 1.5}),
                call(method, keys, function).gives(None),
                call("get", "k").gives(missing()),
            ],
            bucket_type="consistent",
        )
        for method, keys, function in [
            ("update", "k", change("slow_increment", 1.6)),
            ("update_keys", ["k", "other"], results((0, change("slow_increment", 1.6)), (1, SAME))),
        ]
    },
    "list of one item is not taken for the results of an update": Scenario(
        [
            call("put", "k", []),
            call("update_keys", ["k"], change("append", "tea")).fails("bad-request"),
            call("update_keys", ["k"], change("push", ["tea"])).fails("bad-request"),
            call("update_keys", ["k"], results((0, change("append", "tea")))).gives([["tea"]]),
            call("update_keys", ["k"], SAME).fails("bad-request"),
            call("get", "k").gives(found(["tea"])),
        ],
        bucket_type="consistent",
    ),
    # -- writing back and moving -----------------------------------------------------------------
    **{
        f"{how} put keeps the digits and content type after an {edit}": Scenario(
            [
                Store("k", {**numbers_and('"name":"Ann"'), **EXPIRING}),
                call("get_and_put", "k", change(edit, {"name": "Anne"}), how=how, keep="all"),
                Stored("k", {"json": {**NUMBERS, "name": "Anne"}, **STILL_EXPIRING}),
                call("get_and_put", "k", change(edit, {"name": "An"}), how=how),
                Stored("k", {"json": {**NUMBERS, "name": "An"}, **ATTRIBUTES, **NO_ATTRIBUTES}),
            ]
        )
        for how, edit in [
            *(("context", "edit"), ("context", "assign")),
            *(("bulk", "edit"), ("bulk", "assign")),
            ("bare", "edit"),
        ]
    },
    "text stays text in a put": Scenario(
        [
            Store("k", {"value": "<p>", "content_type": "text/html; charset=latin1"}),
            call("get_and_put", "k", change("concatenate", "é")),
            Stored("k", {"value": "<p>é", "content_type": "text/html; charset=utf-8"}),
        ],
        codec="text",
    ),
    **{
        f"moved {name} keeps its bytes and attributes": Scenario(
            [
                Store("a", EXPIRING | entry),
                Store("c", json_text('"replaced"') | OTHER_ATTRIBUTES),
                call("update_keys", ["a", "b"], MOVE).gives(ANY),
                Stored("b", STILL_EXPIRING | entry),
                call("update_keys", ["b", "c"], MOVE).gives(ANY),
                Stored("c", STILL_EXPIRING | entry),
                call("get_many", ["a", "b"]).gives([missing(), missing()]),
            ],
            bucket_type="consistent",
            codec=codec,
        )
        for name, (codec, entry) in MOVABLE.items()
    },
    **{
        f"swapped or copied {name} keeps its bytes": Scenario(
            [
                Store("a", EXPIRING | entry),
                Store("b", json_text('["other"]') | OTHER_ATTRIBUTES),
                call("update_keys", ["a", "b"], SWAP).gives(ANY),
                Stored("a", json_text('["other"]') | NO_ATTRIBUTES | OTHER_ATTRIBUTES),
                Stored("b", STILL_EXPIRING | entry),
                call("update_keys", ["b", "copy"], results((0, SAME), (0, SAME))).gives(ANY),
                Stored("copy", ATTRIBUTES | entry | NO_ATTRIBUTES),
            ],
            bucket_type="consistent",
            codec=codec,
        )
        for name, (codec, entry) in MOVABLE.items()
        if name in ("document", "text")
    },
    "Write overrides the attributes of a moved value": Scenario(
        [
            Store("a", {"value": "[1]", **EXPIRING}),
            call(
                "update_keys",
                ["a", "b"],
                results(
                    (0, DELETE), (0, change("write", {"ttl_s": 0, "indexes": {"age_int": []}}))
                ),
            ).gives([None, [1]]),
            Stored("b", {**ATTRIBUTES, "indexes": [["team_bin", "red"]], "ttl_s": 0}),
        ],
        bucket_type="consistent",
    ),
    "number that equals another key's is not a move": Scenario(
        [
            Store("a", {"value": "1", **EXPIRING}),
            Store("b", json_text("0") | OTHER_ATTRIBUTES),
            call("update_keys", ["a", "b"], results((0, INCREMENT), (1, INCREMENT))).gives([2, 1]),
            Stored("a", STILL_EXPIRING),
            Stored("b", OTHER_ATTRIBUTES),
        ],
        bucket_type="consistent",
    ),
    # -- conflicts -------------------------------------------------------------------------------
    "siblings need a merge function": Scenario(
        [
            *TWO_SIBLINGS,
            call("get", "k")
            .gives(found(failure("conflict"), values=[["milk"], ["tea"]]))
            .remembered(),
            call("update", "k", change("append", "jam")).fails("conflict"),
            call("put", "k", ["both"], context=CONTEXT).by_other(),
            call("get", "k").gives(found(["both"])),
        ]
    ),
    "equal siblings are a conflict": Scenario(
        [
            call("get", "k").gives(missing()).remembered(),
            *[call("put", "k", 1, context=CONTEXT)] * 2,
            call("get", "k").gives(found(failure("conflict"))),
        ]
    ),
    "siblings are merged in every kind of read": Scenario(
        [
            *TWO_SIBLINGS,
            call("get", "k", r="all").gives(found(["milk", "tea"])),
            call("get_many", ["k"]).gives([found(["milk", "tea"])]),
            call("range").gives([["k", found(["milk", "tea"])]]),
            call("watch", "k").gives(["k", found(["milk", "tea"])]),
            call("get_and_put", "k", change("push", "jam")),
            call("get", "k").gives(Having({"values": [["milk", "tea", "jam"]]})),
        ],
        merge="union",
    ),
    "value survives a concurrent delete": Scenario(
        [
            call("put", "k", ["milk"]),
            call("get", "k").gives(found(["milk"])).remembered(),
            call("update", "k", change("append", "tea")).gives(["milk", "tea"]),
            call("delete", "k", context=CONTEXT).gives(True),
            call("get", "k").gives(found(["milk", "tea"])),
        ],
        merge="union",
    ),
    "merge function is not relied on where it would never be called": Scenario(
        [
            call("update", "k", change("append", "tea")).gives(["tea"]),
            call("get", "k").gives(found(["tea"])).remembered(),
            call("put", "k", ["jam"], context=CONTEXT).fails("bad-request"),
        ],
        bucket_type="latest",
        merge="union",
    ),
    **{
        f"only one write creates a key in a {bucket_type} bucket": Scenario(
            [
                call("put", "k", 1, if_none_match=True),
                call("put", "k", 2, if_none_match=True).fails("condition-failed"),
                call("get", "k").gives(found(1)),
            ],
            bucket_type=bucket_type,
        )
        for bucket_type in ("default", "consistent")
    },
    # -- misses ----------------------------------------------------------------------------------
    "missing key is not an error": Scenario(
        [
            call("get", "k").gives(missing(value=None, reached_primary=True)).remembered(),
            call("watch", "k").gives(["k", missing()]),
            call("delete", "k").gives(False),
            call("put", "k", 1),
            call("delete", "k", context=CONTEXT).gives(ANY),  # a documented difference
            call("get", "k").gives(found(1)),
            call("delete", "k").gives(True),
            call("get", "k").gives(missing()),
        ]
    ),
    "miss needs a primary or the caller's consent": Scenario(
        [
            call("put", FAR_KEY, 1).via("n3"),
            call("get", FAR_KEY).fails("quorum-not-met"),
            call("get_many", [FAR_KEY]).fails("bulk", results=[failure("quorum-not-met")]),
            call("get", FAR_KEY, allow_partial=True).gives(missing(reached_primary=False)),
            call("get_many", [FAR_KEY], allow_partial=True).gives([missing(reached_primary=False)]),
            call("update", FAR_KEY, INCREMENT).fails("quorum-not-met"),
            call("delete", FAR_KEY).fails("quorum-not-met"),
            call("touch", FAR_KEY, ttl_s=60).fails("quorum-not-met"),
            call("get", FAR_KEY).via("n1", "n3").gives(found(1)),
            call("get_many", [FAR_KEY]).via("n1", "n3").gives([found(1)]),
        ],
        is_partitioned=True,
    ),
    "merging update needs no primary": Scenario(
        [
            call("update", FAR_KEY, change("nothing")).fails("quorum-not-met"),
            call("update", FAR_KEY, change("append", "tea")).gives(["tea"]),
            call("get", FAR_KEY).gives(found(["tea"], reached_primary=False)),
        ],
        merge="union",
        is_partitioned=True,
    ),
    "missing member needs a primary": Scenario(
        [
            call("set.get", FAR_KEY).fails("quorum-not-met"),
            call("set.count", FAR_KEY).fails("quorum-not-met"),
            call("set.remove", FAR_KEY, ["milk"]).fails("quorum-not-met"),
            call("set.get", FAR_KEY, allow_partial=True).gives(missing(reached_primary=False)),
            call("set.add", FAR_KEY, ["tea"]),
            call("set.get", FAR_KEY).gives(found(["tea"], reached_primary=False)),
            call("set.contains", FAR_KEY, "tea").gives(True),
            call("set.contains", FAR_KEY, "milk").fails("quorum-not-met"),
            call("set.remove", FAR_KEY, ["tea", "milk"]).fails("quorum-not-met"),
            call("set.contains", FAR_KEY, "tea").gives(True),
            call("set.remove", FAR_KEY, ["tea"]),
            call("set.get", FAR_KEY).gives(found([], reached_primary=False)),
        ],
        bucket_type="app-sets",
        is_partitioned=True,
    ),
    "removal of a field that the stand-ins lack needs a primary": Scenario(
        [
            call("map.update", FAR_KEY, {"home": {"city": "Oslo"}, "name": "Ann"}),
            call("map.update", FAR_KEY, {"phone": None}).fails("quorum-not-met"),
            call("map.update", FAR_KEY, {"admin": False}).fails("quorum-not-met"),
            call("map.update", FAR_KEY, {"home": {"zip": None}}).fails("quorum-not-met"),
            call("map.update", FAR_KEY, {"name": {"first": None}}).fails("quorum-not-met"),
            call("map.update", FAR_KEY, {"home": None, "phone": "1"}),
            call("map.get", FAR_KEY).gives(
                found({"name": "Ann", "phone": "1"}, reached_primary=False)
            ),
        ],
        bucket_type="app-maps",
        is_partitioned=True,
    ),
    "remedies of a range in a partition work": Scenario(
        [
            call("put", FAR_KEY, 1, w="all"),
            call("range").fails("quorum-not-met"),
            call("range", r=1).gives([[FAR_KEY, found(1)]]),
            call("range", allow_partial=True).gives([[FAR_KEY, found(1)]]),
        ],
        endpoints=("n3",),
        is_partitioned=True,
    ),
    "range of a group succeeds without a primary": Scenario(
        [
            call("range", group=FAR_KEY).gives([]),
            call("put", FAR_KEY, 1),
            call("range", group=FAR_KEY).gives([[FAR_KEY, found(1, reached_primary=False)]]),
        ],
        bucket_type="grouped",
        is_partitioned=True,
    ),
    "prefix in a group is neither measured nor deleted without a primary": Scenario(
        [
            call("measure_prefix", FAR_PREFIX).fails("quorum-not-met"),
            call("delete_prefix", FAR_PREFIX).fails("quorum-not-met"),
            call("measure_prefix", FAR_PREFIX, allow_partial=True).gives(Having({"keys": 0})),
        ],
        bucket_type="grouped",
        is_partitioned=True,
    ),
    # -- retries ---------------------------------------------------------------------------------
    "write is one request": Scenario(
        [
            call("put", "k", 1).sends(1),
            call("touch", "k", ttl_s=60).gives(True).sends(1),
            call("update", "k", INCREMENT).gives(2).sends(2),
            call("delete", "k").gives(True).sends(1),
            call("put_many", [["a", 1], ["b", 2]]).sends(1),
        ],
        endpoints=("proxy",),
    ),
    "retryable write is one request once the bucket is known": Scenario(
        [call("put", "first", 1), call("put", "k", 1).sends(1)],
        bucket_type="consistent",
        endpoints=("proxy",),
    ),
    "lost response is not retried by default": Scenario(
        [
            LoseNextResponse(),
            call("update", "k", INCREMENT).fails("unreachable", definite=False),
            call("get", "k").gives(found(1, values=[1])),
        ],
        endpoints=("proxy",),
    ),
    **{
        f"lost response is retried once {where}": Scenario(
            [
                LoseNextResponse(),
                call("update", "k", INCREMENT).gives(1),
                call("get", "k").gives(found(1, values=[1])),
            ],
            endpoints=("proxy",),
            **settings,
        )
        for where, settings in {
            "in a consistent bucket": {"bucket_type": "consistent"},
            "with retry_writes": {"client": {"retry_writes": True}},
        }.items()
    },
    "lost increment is never repeated": Scenario(
        [
            LoseNextResponse(),
            call("counter.increment", "k", 1).fails("unreachable", definite=False),
            call("counter.get", "k").gives(found(1)),
        ],
        bucket_type="app-counters",
        client={"retry_writes": True},
        endpoints=("proxy",),
    ),
    # -- failover --------------------------------------------------------------------------------
    "write leaves a closed port": Scenario(
        [call("put", "k", 1), call("update", "k", INCREMENT).gives(2)], endpoints=("closed", "n1")
    ),
    "bulk write leaves a closed port": Scenario(
        [call("put_many", [["k", 1]]), call("get", "k").gives(found(1))], endpoints=("closed", "n1")
    ),
    "read leaves a frozen node": Scenario(
        [Store("k", json_text("1")), call("get", "k").gives(found(1))], endpoints=("frozen", "n1")
    ),
    # -- errors ----------------------------------------------------------------------------------
    "unusable endpoint is a definite failure": Scenario(
        [
            call("get", "k").via("closed").fails("unreachable"),
            call("put", "k", 1).via("closed").fails("unreachable"),
            call("get", "k", timeout_s=0.2).via("frozen").fails("timeout"),
        ]
    ),
    "invalid request is refused": Scenario(
        [
            call("put", "", 1).fails("bad-request"),
            call("put", "k", 1, ttl=60).fails("bad-request"),
            call("put", "k", 1, ttl_s=-1).fails("bad-request"),
            call("put", "k", 1, w=9).fails("bad-request"),
            call("put", "k", 1, indexes={"untyped": "a"}).fails("bad-request"),
            call("set.add", "k", ["tea"]).fails("bad-request"),
            call("get", "k").gives(missing()),
        ]
    ),
    "watch follows a range with inclusive bounds": Scenario(
        [
            *(call("put", key, key) for key in ("a/1", "a/2", "b/1")),
            call("watch", start="b/1").gives(["b/1", found("b/1")]),
            call("watch", end="a/1").gives(["a/1", found("a/1")]),
            call("watch", start="a/11", end="b").gives(["a/2", found("a/2")]),
            call("watch", prefix="a/", start="a/2").gives(["a/2", found("a/2")]),
            call("watch", start="b", end="a").fails("bad-request"),
            call("watch", "k", start="a").fails("bad-request"),
        ]
    ),
    "unknown bucket type is not a miss": Scenario(
        [call(method, "k").fails("unknown-bucket-type") for method in ("get", "delete", "watch")],
        bucket_type="absent",
    ),
    "malformed value is undecodable": Scenario(
        [
            Store("k", json_text("{")),
            call("get", "k").gives(found(failure("undecodable"))),
            call("update", "k", INCREMENT).fails("undecodable"),
            Stored("k", {"value": "{"}),
        ]
    ),
    # -- data types ------------------------------------------------------------------------------
    "counter": Scenario(
        [
            call("counter.get", "k").gives(missing(value=0)),
            call("counter.increment", "k", 5).gives(5),
            call("counter.increment", "k", -2).gives(3).by_other(),
            call("counter.increment", "k", 2**53).gives(2**53 + 3),
            call("counter.get", "k").gives(found(2**53 + 3)).by_other(),
            call("counter.increment", "k", 0.5).fails("bad-request"),
        ],
        bucket_type="app-counters",
    ),
    "set": Scenario(
        [
            call("set.remove", "k", ["absent"]),
            call("set.add", "k", ["milk", "é🍎", "tea"]),
            call("set.get", "k").gives(found(["milk", "tea", "é🍎"])).remembered(),
            call("set.add", "k", ["tea"]).by_other(),
            call("set.remove", "k", ["milk", "tea"], context=CONTEXT),
            call("set.remove", "k", ["é🍎", "absent"]).by_other(),
            call("set.get", "k").gives(found(["tea"])),
            call("set.contains", "k", "milk").gives(False),
            call("set.count", "k").gives(1),
            call("counter.get", "k").fails("bad-request"),
        ],
        bucket_type="app-sets",
    ),
    "map": Scenario(
        [
            call("map.update", "k", {"home": {"city": "Oslo"}, "phone": "1", "admin": True}),
            call(
                "map.update",
                "k",
                {"phone": None, "orders": special("increment", 2), "tags": special("add", ["new"])},
            ).by_other(),
            call("map.get", "k").gives(
                found({"home": {"city": "Oslo"}, "admin": True, "orders": 2, "tags": ["new"]})
            ),
            call("map.fields", "k", ["orders", "absent"]).gives(found({"orders": 2})),
            call("map.update", "k", {"orders": 3}).fails("bad-request"),
        ],
        bucket_type="app-maps",
    ),
    "HyperLogLog": Scenario(
        [call("hll.add", "k", ["a", "b", "a"]), call("hll.get", "k").gives(found(2))],
        bucket_type="app-hlls",
    ),
    **{
        f"{kind} is decoded in every kind of read": Scenario(
            [
                call(write, "k", argument, w="all").gives(ANY),
                call("get_many", ["k"]).gives([found(value)]),
                call("range").gives([["k", found(value)]]),
                call("watch", "k").gives(["k", found(value)]),
                call("get", "k").gives(found(value)),
            ],
            bucket_type=f"app-{kind}s",
        )
        for kind, write, argument, value in [
            ("set", "set.add", ["tea"], ["tea"]),
            ("counter", "counter.increment", 2, 2),
        ]
    },
    # -- bulk requests ---------------------------------------------------------------------------
    "bulk results are in order": Scenario(
        [
            call("put_many", [["a", 1], ["b", [2**53 + 1]], ["a", 3]], ttl_s=600),
            call("get_many", ["b", "absent", "a"])
            .gives([found([2**53 + 1]), missing(), found(3, ttl_s=Between(500, 600))])
            .by_other(),
            call("delete_many", ["a", "absent"]).gives([True, False]),
            call("get_many", []).gives([]),
        ]
    ),
    "bulk read spans several requests": Scenario(
        [
            call("put", MANY[-1], 1),
            call("get_many", MANY).gives([*[missing()] * 1000, found(1)]).sends(2),
        ],
        endpoints=("proxy",),
    ),
    **{
        f"prefix is measured and deleted in a {bucket_type} bucket": Scenario(
            [
                call("put_many", [["a:1", 1], ["a:é", [22]], ["a", 3], ["b:1", 4]]),
                call("put", special("bytes", [97, 58, 255]), 5, ttl_s=600),
                call("measure_prefix", "a:").gives({"keys": 3, "size_bytes": 16, "unmeasured": 0}),
                call("delete_prefix", "").fails("bad-request"),
                call("delete_prefix", None).fails("bad-request"),
                call("delete_prefix", "a:").gives({"deleted": 3, "changed": 0, "failed": 0}),
                call("delete_prefix", "a:").gives({"deleted": 0, "changed": 0, "failed": 0}),
                call("measure_prefix", "").gives({"keys": 2, "size_bytes": 6, "unmeasured": 0}),
            ],
            bucket_type=bucket_type,
        )
        for bucket_type in ("default", "consistent", "grouped")
    },
    "group selects the keys of a range and of a watch": Scenario(
        [
            call("put_many", [["a", 1], ["a:1", 2], ["a1", 3], ["ab:1", 4]]),
            call("put", "b:1", 5, indexes={"team_bin": "red"}),
            call("put", "c:1", 6, indexes={"team_bin": "red"}),
            call("range", group="a").gives([["a", found(1)], ["a:1", found(2)]]),
            call("range", group="c", index="team_bin", prefix="r").gives([["c:1", found(6)]]),
            call("range", group="a:").fails("bad-request"),
            call("watch", group="ab").gives(["ab:1", found(4)]),
        ],
        bucket_type="grouped",
    ),
    "group needs a grouped bucket type": Scenario([call("range", group="a").fails("bad-request")]),
    "prefix of data types is measured and deleted": Scenario(
        [
            call("set.add", "a:1", ["x"]).gives(ANY),
            call("measure_prefix", "a:").gives({"keys": 1, "size_bytes": 8, "unmeasured": 0}),
            call("delete_prefix", "a:").gives({"deleted": 1, "changed": 0, "failed": 0}),
        ],
        bucket_type="app-sets",
    ),
    "each key of a bulk write fails by itself": Scenario(
        [
            call("put_many", [["a", 1], ["b", special("nan")], ["c", 3]]).fails(
                "bulk", definite=False, results=[None, failure("bad-request"), None]
            ),
            call("get_many", ["a", "b", "c"]).gives([found(1), missing(), found(3)]),
        ]
    ),
}
