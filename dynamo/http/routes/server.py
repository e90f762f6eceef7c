"""Routes about the node itself, and those of the console."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    ALWAYS,
    PAGE_BODY,
    TEXT_BODY,
    WITH_FORMS,
    Answers,
    content_map,
    json_content,
    json_response,
    response_object,
)
from dynamo.http.openapi.parts import schema_ref
from dynamo.http.resources.console import console_file, console_page
from dynamo.http.resources.javascript import javascript_module
from dynamo.http.routes.route import SERVER, HttpRoute

_RESOURCES: Final[Answers] = {
    **WITH_FORMS,
    "200": response_object(
        "The path of each resource.", {**PAGE_BODY, **json_content("Resources")}, ("Link", "Vary")
    ),
    "303": response_object("Browsers are redirected to `/console`.", PAGE_BODY),
}
_METRICS: Final = response_object(
    "All metrics, in the Prometheus text format or OpenMetrics.",
    {**TEXT_BODY, "application/openmetrics-text": {"schema": schema_ref("Text")}},
    ("Vary",),
)
_FILE: Final[Answers] = {
    **ALWAYS,
    "200": response_object("The file.", content_map(text_javascript="Text", text_css="Text")),
    "304": response_object("The file has not changed."),
    "404": response_object("The file does not exist.", PAGE_BODY),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "GET",
        "/",
        lambda on: on.info.root,
        "listResources",
        "List the resources that Riak clients use for discovery.",
        _RESOURCES,
        needs=None,
        tag=SERVER,
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/ping",
        lambda on: on.info.ping,
        "ping",
        "Check that the node is serving requests.",
        {
            **ALWAYS,
            "200": response_object("The node is serving requests.", content_map(text_html="Text")),
        },
        needs=None,
        tag=SERVER,
    )
    yield HttpRoute(
        "GET",
        "/ready",
        lambda on: on.info.ready,
        "ready",
        "Check that the node is serving requests and has its data. Use this endpoint"
        " for load balancers and rolling restarts.",
        {**ALWAYS, "200": response_object("The node is ready.", content_map(text_html="Text"))},
        ("quorum",),
        needs=None,
        tag=SERVER,
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/stats",
        lambda on: on.info.stats,
        "readStats",
        "Get the node's metrics as JSON. The names include those that Riak uses.",
        {
            **WITH_FORMS,
            "200": response_object(
                "All metrics.", {**json_content("Stats"), **TEXT_BODY}, ("Vary",)
            ),
        },
        needs=(Permission.OBSERVE,),
        tag=SERVER,
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/metrics",
        lambda on: on.metrics.scrape,
        "readMetrics",
        "Get the node's metrics for Prometheus.",
        {**ALWAYS, "200": _METRICS},
        needs=(Permission.OBSERVE,),
        tag=SERVER,
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/openapi.json",
        lambda on: on.info.openapi_document,
        "readDescription",
        "Get the OpenAPI document.",
        {**WITH_FORMS, "200": json_response("An OpenAPI 3.1 document.", "Description")},
        needs=None,
        tag=SERVER,
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/dynamo.js",
        lambda _: javascript_module,
        "readJavaScriptModule",
        "Get the JavaScript client, which any web page may import.",
        {
            **ALWAYS,
            "200": response_object("The module.", content_map(text_javascript="Text")),
            "304": response_object("The module has not changed."),
        },
        ("If-None-Match",),
        needs=None,
        tag=SERVER,
        before_join=True,
        any_site=True,
    )
    yield HttpRoute(
        "GET",
        "/console",
        lambda _: console_page,
        "openConsole",
        "Open the web console.",
        {**ALWAYS, "200": response_object("The page.", PAGE_BODY)},
        needs=None,
        no_store=True,
        before_join=True,
        any_site=True,
    )
    yield HttpRoute(
        "GET",
        "/console/{folder}/{file}",
        lambda _: console_file,
        "readConsoleFile",
        "Get one of the console's scripts or stylesheets.",
        _FILE,
        ("If-None-Match",),
        needs=None,
        before_join=True,
        any_site=True,
    )
