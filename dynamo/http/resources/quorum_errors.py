"""Adds what the node knows about the cluster and the bucket to the error for a missed quorum."""

from collections.abc import Container

from dynamo.api.api import Api
from dynamo.core.ids import Bucket
from dynamo.errors import QuorumError
from dynamo.http.paths import PathNames
from dynamo.http.quorum_texts import quorum_explanation


def explain_quorum_error(
    api: Api, error: QuorumError, target: PathNames, parameters: Container[str], *, is_read: bool
) -> None:
    """Set the error's `explanation`, and its `reason` if the cluster is too small."""
    api.cluster.explain_quorum_error(error)
    bucket = Bucket(target.bucket_type, target.bucket)
    is_consistent = (
        api.buckets.is_type_active(bucket) and api.buckets.properties(*bucket).consistent
    )
    error.explanation = quorum_explanation(
        error,
        parameters,
        is_consistent=is_consistent,
        is_read=is_read,
        counts_machines=api.cluster.has_counted_machines(error),
    )
