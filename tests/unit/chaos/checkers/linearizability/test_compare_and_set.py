"""The compare-and-set model agrees with a brute-force search over all orderings."""

import math
from collections import Counter
from random import Random

from chaos.checkers.linearizability.compare_and_set import (
    ANY_VALUE,
    MISSING,
    ObservedRequest,
    Version,
    find_unexplained_response,
)
from chaos.checkers.linearizability.history_check import SearchGivenUp
from tests.search import sized


def execute(request, value):
    """The statuses that a sequential store may return, and its next value."""
    if request.verb == "get":
        return [200 if value else 404], value
    if request.verb == "delete" and not value:
        return [404, 412] if request.expects else [404], value
    if request.expects:
        is_allowed = value and request.expects in (ANY_VALUE, str(value))
    else:
        is_allowed = request.verb == "delete" or not value
    return ([204], request.value) if is_allowed else ([412], value)


def has_order(pending, value=None):
    """Try every request as the next one. Those with an unknown outcome may be left over."""
    if all(one.ended_s == math.inf for one in pending):
        return True
    for n, one in enumerate(pending):
        statuses, after = execute(one, value)
        fits = one.status in statuses and one.shown.value in (None, after)
        may_be_next = all(one.began_s <= other.ended_s for other in pending)
        rest = pending[:n] + pending[n + 1 :]
        if may_be_next and (fits or one.ended_s == math.inf) and has_order(rest, after):
            return True
    return False


def draw_history(rng):
    """Up to seven overlapping requests to a store that sometimes acts on an outdated value."""
    history, values = [], [None]
    for now in range(1, rng.choice([1, 2, 3, 4, 5, 6, 6, 7, 7, 7]) + 1):
        verb = rng.choice(["get", "put", "put", "delete"])
        began_s, ended_s = now - rng.choice([0, 0, 1, 3]), now + rng.choice([0, 0, 1, 3])
        # A client can only name a version that an earlier response has shown.
        etags = [one.shown.etag for one in history if one.shown.etag and one.ended_s < began_s]
        expects = rng.choice([None, None, None, ANY_VALUE, *etags, *etags, *etags])
        request = ObservedRequest(
            verb, began_s, value=now if verb == "put" else None, expects=expects
        )
        statuses, after = execute(request, rng.choice([values[-1], rng.choice(values), None]))
        status, is_answered = rng.choice(statuses), rng.random() < 0.8
        if is_answered:
            shows = after and (status == 200 or (status == 204 and rng.random() < 0.7))
            shown = Version(after, str(after)) if shows else MISSING
            request = request._replace(ended_s=ended_s, status=status, shown=shown)
        if status == 204 and (is_answered or rng.random() < 0.5):
            values.append(after)
        history.append(request)
    rng.shuffle(history)
    return history


def test_model_agrees_with_brute_force_search():
    results = Counter()
    for seed in range(sized(1000, thorough=10_000)):
        history = draw_history(Random(seed))
        is_linearizable = has_order(history)
        assert (find_unexplained_response(history) is None) == is_linearizable, (seed, history)
        results[is_linearizable] += 1
    assert min(results[True], results[False]) >= results.total() / 5, results


def test_earliest_unexplained_response_is_reported_despite_many_concurrent_reads():
    creations = [ObservedRequest("put", 0, n, 204, value=n) for n in (3, 2, 1)]
    reads = [ObservedRequest("get", 0, 5, 404)] * 50
    assert find_unexplained_response(creations + reads, steps_max=500) == 1


def test_abandoned_search_is_not_reported_as_linearizable():
    reads = [ObservedRequest("get", 0, 5, 404)] * 50
    assert find_unexplained_response(reads, steps_max=5) == SearchGivenUp(steps=5)
