"""Adds what the node knows about the cluster and the bucket to the error for a missed quorum."""

from collections.abc import Container, Iterable, Mapping
from contextlib import suppress

from dynamo.api.api import Api
from dynamo.api.quorum_advice import Access
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.ids import Bucket, Key
from dynamo.errors import BadRequest, DeadlineExceeded, QuorumError
from dynamo.http.negotiation import has_write_conditions
from dynamo.http.parameters import parse_parameters, parse_query, parse_r
from dynamo.http.paths import PathNames, split_query
from dynamo.http.quorum_texts import quorum_explanation
from dynamo.http.request import HttpRequest
from dynamo.http.value_headers import IF_NOT_MODIFIED, SESSION, VCLOCK


def explain_quorum_error(
    api: Api,
    error: QuorumError,
    target: PathNames,
    parameters: Container[str],
    *,
    is_read: bool,
    weaker: Mapping[str, int] | None = None,
    is_strict_condition: bool = False,
    is_transaction: bool = False,
) -> None:
    """Set the error's `explanation`, and its `reason` if the cluster is too small."""
    api.cluster.explain_quorum_error(error)
    bucket = Bucket(target.bucket_type, target.bucket)
    is_consistent = is_transaction or (
        api.buckets.is_type_active(bucket) and api.buckets.properties(*bucket).consistent
    )
    error.explanation = quorum_explanation(
        error,
        parameters,
        is_consistent=is_consistent,
        is_read=is_read,
        is_strict_condition=is_strict_condition,
        counts_machines=api.cluster.has_counted_machines(error),
        weaker=weaker,
    )
    if error.explanation:
        name_slow_links(api, error, target)


def suggestible_parameters(request: HttpRequest, declared: Iterable[str]) -> set[str]:
    """A route's parameters, without `sloppy_condition` if the request has ruled that out."""
    given = parse_query(split_query(request.raw_path)[1])
    if given.get("sloppy_condition", "").lower() == "false":
        return set(declared) - {"sloppy_condition"}
    return set(declared)


def name_slow_links(api: Api, error: QuorumError | DeadlineExceeded, target: PathNames) -> None:
    """Add the slow links to the request's replicas, if any, to the error's `explanation`."""
    key = Key(target.bucket_type, target.bucket, target.key)
    if text := api.cluster.describe_slow_links(error, key):
        error.explanation = f"{error.explanation}; {text}" if error.explanation else text


def weaker_quorums_for(
    api: Api, error: QuorumError, request: HttpRequest, target: PathNames, access: Access
) -> Mapping[str, int]:
    """The query parameters with which a request would succeed; empty if none are known to work."""
    # A session needs the replicas that have its writes, whatever the quorum is.
    if not access or (Access.READ in access and SESSION in request.headers):
        return {}
    query = split_query(request.raw_path)[1]
    is_query = Access.QUERY in access
    options = NO_OPTIONS
    with suppress(BadRequest):  # the handler has ignored the invalid parameter too
        if is_query:
            options = RequestOptions(r=parse_r(parse_query(query)))
        else:
            options = parse_parameters(query).options
    key = Key(target.bucket_type, target.bucket, b"" if is_query else target.key)
    return api.cluster.weaker_quorums(error, key, options, access)


def access_of(
    api: Api, request: HttpRequest, target: PathNames, path: str, parameters: Container[str]
) -> Access:
    """What a request to the route with this path template does; empty if it gets no advice."""
    if "allow_partial" in parameters:
        return Access.READ | Access.QUERY if "r" in parameters else Access(0)
    if "w" not in parameters:
        return Access.READ if "r" in parameters else Access(0)
    if "/redis" in path:  # Redis updates are ordered only with majority quorums
        return Access(0)
    access = Access.WRITE
    if "rw" in parameters:
        access |= Access.READ | Access.DELETE
        if VCLOCK in parameters and not request.headers.get(VCLOCK):
            access |= Access.NO_CONTEXT
    if path.endswith("/touch"):
        access |= Access.READ | Access.TOUCH
    elif "/datatypes" in path or "/counters" in path:
        access |= Access.READ
    elif has_write_conditions(request.headers) or IF_NOT_MODIFIED in request.headers:
        options = parse_parameters(split_query(request.raw_path)[1]).options
        bucket = Bucket(target.bucket_type, target.bucket)
        is_sloppy = api.buckets.is_type_active(bucket) and api.buckets.properties(
            *bucket
        ).allows_several_winners(options)
        access |= Access.READ | (Access.SLOPPY_CONDITION if is_sloppy else Access.STRICT_CONDITION)
    return access
