"""Operations of the console, and the reports about the whole cluster that it shows. Pure."""

from collections.abc import Iterator
from typing import Final

from dynamo.http.openapi.answers import ALWAYS, PAGE_BODY, answer, bodies
from dynamo.http.openapi.operations.operation import ADMIN, Operations, get, report
from dynamo.http.resources.reports import FRESH_S

_REPORTS: Final = {
    "health": ("Health", "Read the verdict on the cluster, and the state of each node"),
    "history": ("History", "Read requests and latencies of the last half hour"),
    "traffic": ("Traffic", "Read the hot keys, and the last slow and failed requests"),
    "partitions": ("Partitions", "Read the replicas and stand-ins of each partition"),
    "moves": ("MoveStatus", "Poll how far the current move is"),
    "comparison": ("Comparison", "Read how many partitions have equal replicas"),
    "each/stats": ("EachStats", "Read the figures of all nodes"),
    "each/hints": ("EachHints", "Read the hints of all nodes"),
    "each/tombstones": ("EachTombstones", "Read the deleted keys that all nodes keep"),
}


def paths() -> Iterator[tuple[str, Operations]]:
    """The paths, with what can be done there."""
    page = {**ALWAYS, "200": answer("The page.", PAGE_BODY)}
    yield "/console", get(ADMIN, "openConsole", "Open the console.", page)
    file = {
        **ALWAYS,
        "200": answer("The file.", bodies(text_javascript="Text", text_css="Text")),
        "304": answer("The browser has it already."),
        "404": answer("No such file.", PAGE_BODY),
    }
    yield (
        "/console/{folder}/{file}",
        get(ADMIN, "readConsoleFile", "Read a script or style.", file, "folder", "file"),
    )
    yield "/admin/me", report("readRights", "Read what the caller may do.", "Rights")
    for name, (schema, said) in _REPORTS.items():
        shared = f"{said}; callers share an answer for up to {FRESH_S[name]:g} s."
        yield f"/admin/{name}", report(f"poll{schema}", shared, schema)
