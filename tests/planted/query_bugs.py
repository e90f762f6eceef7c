"""Planted bugs in queries (see `bugs.py`)."""

from collections.abc import Iterator
from contextlib import contextmanager

from dynamo.node.coverage import queries, query_answers
from dynamo.node.coverage.value_rows import IndexRowsCache
from tests.planted.replacing import replaced


@contextmanager
def unites_the_answers() -> Iterator[None]:
    """A row that any replica shows is a result."""
    with replaced(queries, "do_replicas_agree", lambda _: lambda digests, replicas: any(digests)):
        yield


@contextmanager
def asks_one_replica() -> Iterator[None]:
    """One replica of each partition answers, as in Riak."""

    def wrong(right):
        return lambda it, preference: right(it, preference)[:1]

    with replaced(queries.IndexSearch, "_quorum_of", wrong):
        yield


def queries_find_expired_values():
    """A replica answers a query with all that it has not collected."""
    return replaced(
        IndexRowsCache, "_expired", lambda _: lambda it, instants: [False] * len(instants)
    )


@contextmanager
def pages_only_forwards() -> Iterator[None]:
    """A replica's page ends at its first omitted row, which a reverse query then skips."""
    with replaced(query_answers, "boundary_between", lambda _: lambda row, next_row: next_row):
        yield


def groups_ignore_hints():
    """A query within a group sees only what its primaries store."""

    def wrong(right):
        return lambda hints, target, partition, query, limit: right(
            hints, target, partition, query._replace(bucket=query.bucket + b"\0"), limit
        )

    return replaced(query_answers, "find_hinted_rows", wrong)
