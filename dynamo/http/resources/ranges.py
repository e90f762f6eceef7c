"""The handler for ranges with values, whose response is that of a bulk get."""

from collections.abc import Mapping
from typing import Final

from dynamo.api.api import Api
from dynamo.api.quorum_advice import Access
from dynamo.api.ranges import RESULTS_DEFAULT, KeyRangePage, RangeRequest
from dynamo.core.bulk.bulk import KEYS_MAX, BulkResult, encode_text_or_binary, to_json
from dynamo.core.bulk.ranges import RangeResponseBody
from dynamo.core.ids import Bucket, Key
from dynamo.core.queries.query import Bounds
from dynamo.errors import DynamoError, QuorumError
from dynamo.http.credentials import credentials_in
from dynamo.http.parameters import ObjectParameters, parse_parameters, parse_query
from dynamo.http.paths import PathNames
from dynamo.http.reply import JSON, VARY, HttpReply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.buckets import (
    KEYS_TIMEOUT_MS,
    parse_allow_partial,
    parse_flag,
    parse_name,
    stand_in_line,
)
from dynamo.http.resources.bulk import render_failure, render_found, rendering_steps
from dynamo.http.resources.queries import parse_max_results

_FAILURE_STEPS: Final = 32  # the `WorkBudget` cost of explaining one key's failure


class RangeHandlers:
    """Handler for the path `bulk/range` of a bucket."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def get(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of one page of keys with their values."""
        api = self._api
        parameters = parse_parameters(query)
        given = parse_query(query)
        completeness = parse_allow_partial(given)
        wanted = _parse_range(given, parameters)._replace(completeness=completeness)
        credentials = request.derived[credentials_in]
        # Without a `timeout`, the query and the reads each have their usual one.
        read_timeout_s = parameters.request_timeout_s(api.config.request_timeout_s)
        page = await api.ranges.read_page(
            Bucket(target.bucket_type, target.bucket),
            wanted,
            parameters.request_timeout_s(KEYS_TIMEOUT_MS / 1000),
            read_timeout_s=read_timeout_s,
            admit_keys=lambda count: api.logins.charge_keys_up_to_rate_limit(credentials, count)[0],
        )
        results = await self._render(page, request, target, parameters, read_timeout_s)
        body = RangeResponseBody(
            failed=sum(result.error is not None for result in results),
            results=results,
            continuation=page.continuation,
            partial=completeness.is_partial,
        )
        return HttpReply(200, JSON + VARY + stand_in_line(completeness), to_json(body) + b"\n")

    async def _render(
        self,
        page: KeyRangePage,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        timeout_s: float,
    ) -> list[BulkResult]:
        api = self._api
        share = api.work_budget.new_share(timeout_s)
        results = []
        for name, outcome in page.entries:
            result = BulkResult(*encode_text_or_binary(name))
            results.append(result)
            share.steps += (
                _FAILURE_STEPS if isinstance(outcome, DynamoError) else rendering_steps(outcome)
            )
            if share.is_pause_due:
                await share.pause()
            if not isinstance(outcome, DynamoError):
                render_found(result, outcome, level=api.level, as_json=parameters.as_json)
                continue
            weaker = None
            if isinstance(outcome, QuorumError):
                request.has_missed_quorum = True
                key = Key(target.bucket_type, target.bucket, name)
                weaker = api.cluster.weaker_quorums(outcome, key, parameters.options, Access.READ)
            render_failure(api, target, result, outcome, is_read=True, weaker=weaker)
        return results


def _parse_range(given: Mapping[str, str], parameters: ObjectParameters) -> RangeRequest:
    bounds = {name: parse_name(name, given) for name in ("prefix", "start", "end", "index")}
    max_results = RESULTS_DEFAULT
    if "max_results" in given:
        max_results = parse_max_results(given) or KEYS_MAX
    return RangeRequest(
        Bounds(**bounds),
        reverse=parse_flag("reverse", given),
        max_results=max_results,
        continuation=given.get("continuation"),
        options=parameters.options,
        group=parse_name("group", given),
    )
