"""One row of the table of routes: path, method, handler, and its description."""

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Final

from dynamo.api.fairness.workloads import RequestKind
from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    ALWAYS,
    Answers,
    json_response,
    response_ref,
    with_error_headers,
    without_bodies,
)
from dynamo.http.openapi.parameters import parameter_refs
from dynamo.http.openapi.parts import Json
from dynamo.http.parameters import parse_query
from dynamo.http.paths import DATA_PATHS
from dynamo.http.resources.resources import Handler, ResourceHandlers

OBJECTS: Final = "Objects"
DATATYPES: Final = "Data types"
BUCKETS: Final = "Buckets"
SERVER: Final = "Server"
ADMIN: Final = "Operators"

TAGS: Final = {
    OBJECTS: "Read, write and delete values by bucket and key.",
    DATATYPES: ("Counters, sets and maps, whose concurrent updates are merged automatically."),
    BUCKETS: "Bucket properties, key and bucket listings, and index queries.",
    SERVER: "Health checks, metrics and information about a node.",
    ADMIN: ("Inspect and manage the cluster, bucket types, users, backups and regions."),
}

_EXTRA_PERMISSIONS: Final = {
    "returnbody": Permission.GET,
    "returnvalue": Permission.GET,
    "keys": Permission.LIST_KEYS,
}
"""Query parameters that add data to an answer, and the extra permission that each needs."""

_REFUSED: Final[Answers] = {
    "401": response_ref("NotLoggedIn"),
    "414": response_ref("UriTooLong"),
    "426": response_ref("NeedsTls"),
    "429": response_ref("TooManyRequests"),
}


@dataclass(frozen=True, slots=True)
class HttpRoute:
    """What a method does at a path. A route for GET answers HEAD too.

    Attributes:
        method: in upper case.
        path: a template (`http/paths.py`); its names are described as parameters.
        handler: selects the route's handler from a node's `ResourceHandlers`.
        name: the OpenAPI operation id.
        description: for OpenAPI. The first sentence is the summary.
        answers: the OpenAPI responses, by status.
        parameters: names from `openapi/parameters.py`, for the query and the headers that the
            handler uses. Any others produce an error or a warning (`http/ignored_input.py`).
        needs: the permissions required on the bucket or type in the path; if the path has neither,
            on all buckets. Empty if any login is enough, and None if the route is public.
        tag: the section of the OpenAPI document that lists the route.
        body: describes the body of the request.
        before_join: it is answered before the node has joined its cluster.
        any_site: it has no data and changes nothing, so pages of other sites may ask for it.
        is_advertised: the `Allow` header of a 405 lists this method.
        no_store: caches must not keep the response, even for revalidation.
    """

    method: str
    path: str
    handler: Callable[[ResourceHandlers], Handler]
    name: str
    description: str
    answers: Answers
    parameters: Sequence[str] = ()
    _: KW_ONLY
    needs: Sequence[Permission] | None
    tag: str = ADMIN
    body: Json | None = None
    before_join: bool = False
    any_site: bool = False
    is_advertised: bool = True
    no_store: bool = False

    @property
    def writes(self) -> bool:
        """Whether the route can change anything. A bulk read is a POST, but only reads."""
        return self.method != "GET" and not self.path.endswith("/bulk/get")

    @property
    def lists(self) -> bool:
        """Whether the route is a listing or a query, whose input selects the keys to return."""
        if self.writes or self.path.endswith(("/props", "/retries", "/limits")):
            return False
        return self.kind in (RequestKind.BUCKET_WIDE, RequestKind.MULTI_KEY)

    @property
    def kind(self) -> RequestKind:
        """How its requests are scheduled. A request for one key may turn out to be large."""
        if not self.path.startswith(DATA_PATHS):
            return RequestKind.OPERATOR
        if "/bulk/" in self.path or self.path.endswith(("/redis", "/transactions")):
            return RequestKind.MULTI_KEY
        if self.tag in (OBJECTS, DATATYPES) or "{key}" in self.path:
            return RequestKind.SMALL
        return RequestKind.BUCKET_WIDE

    @property
    def always_exists(self) -> bool:
        """Whether the resource exists before it is first written, as properties do."""
        return self.path.endswith("/props") or (self.method, self.path) == ("PUT", "/riak/{bucket}")

    @property
    def deletes(self) -> bool:
        """Whether the route is a DELETE, or a POST that stands for one."""
        return self.method == "DELETE" or self.path.endswith("/delete")

    @property
    def cache_line(self) -> str:
        """The `Cache-Control` header line of the route's responses.

        Without one, a browser may reuse the response to a read and show a deleted value. Responses
        to writes are not cacheable by default.
        """
        if self.no_store:
            return "Cache-Control: no-store\r\n"
        return "Cache-Control: no-cache\r\n" if self.method == "GET" else ""

    @property
    def methods(self) -> tuple[str, ...]:
        """The HTTP methods that the route answers."""
        return ("HEAD", "GET") if self.method == "GET" else (self.method,)

    @property
    def names_bucket_type(self) -> bool:
        """Whether its path names a bucket type, or implies the default one."""
        return "{bucket" in self.path or self.path.startswith(DATA_PATHS)

    def required_permissions(self, query: str) -> Sequence[Permission]:
        """The permissions that a request with this query needs."""
        needs = self.needs or ()
        if not query:
            return needs
        given = parse_query(query)
        shown = [name for name in _EXTRA_PERMISSIONS if given.get(name, "false") != "false"]
        return [*needs, *(_EXTRA_PERMISSIONS[name] for name in shown if name in self.parameters)]

    def openapi_operation(self, method: str) -> Json:
        """The OpenAPI operation for one of the route's methods."""
        name = self.name
        description = self.description
        answers = {**_REFUSED, **self.answers}
        answers |= {
            status: with_error_headers(response)
            for status, response in answers.items()
            if status >= "400"
        }
        if method == "HEAD":
            name = f"{name}Head"
            description = f"{description} Returns only the headers."
            answers = {**without_bodies(answers)}
        operation: dict[str, object] = {
            "tags": [self.tag],
            "operationId": name,
            "summary": description.partition(". ")[0].rstrip("."),
            "description": description,
        }
        if parameters := list(dict.fromkeys([*placeholders_in(self.path), *self.parameters])):
            operation["parameters"] = parameter_refs(parameters)
        if self.body is not None:
            operation["requestBody"] = self.body
        if self.needs is not None:
            operation["x-permissions"] = list(self.needs)
        return {**operation, "responses": dict(sorted(answers.items()))}


def placeholders_in(path: str) -> list[str]:
    """The placeholder names in a path template."""
    return [part[1:-1] for part in path.split("/") if part.startswith("{")]


def report_responses(schema: str) -> Answers:
    """The OpenAPI responses of a report under `/admin`."""
    return {
        **ALWAYS,
        "200": json_response("The report, based on this node's view of the cluster.", schema),
    }
