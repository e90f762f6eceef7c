"""Scripted node responses that the tests of several commands share."""

import msgspec

EACH = "/admin/each/hints"


def kept(target, count, **but):
    row = {"for": target, "hints": count, "bytes": 100 * count, "oldest_age_s": 61.5}
    row |= {"stalled_s": 0, "stall_cause": None, "slow_link": None}
    return row | {"reachable": True, "removed": False, "early_delivery": "unconfirmed"} | but


def hold(node, **rows):
    """n1 has no hints that a wait at its own address would find."""
    node.says("POST /admin/hints/wait", body=b"{}")
    node.reports("/admin/hints", {"node": "n1", "hints": []})
    node.reports(
        EACH, {n: None if of is None else {"node": n, "hints": of} for n, of in rows.items()}
    )


def answers(node, request, report):
    node.says(
        request, body=msgspec.json.encode(report), headers={"Content-Type": "application/json"}
    )


CONTEXT = "Y29udGV4dA=="
VALUE = "GET /buckets/b/keys/k"
SIBLINGS = {
    "X-Riak-Vclock": CONTEXT,
    "Content-Type": "multipart/mixed; boundary=x",
}
TWO = (
    b"\r\n--x\r\nContent-Type: text/plain\r\n\r\nred"
    b"\r\n--x\r\nContent-Type: text/plain\r\nX-Riak-Meta-who: me\r\n\r\ngreen\r\n--x--\r\n"
)
