"""Finds the paths in which two different names could address the same key. Pure.

Riak decodes `+` as a space and drops empty segments. Most HTTP libraries escape neither a plus sign
nor a slash, so under those rules `a+b` would overwrite `a b`, and `reports/` would overwrite
`reports`. Such a path is rejected, unless it comes from one of Riak's clients, which escape both
characters and do encode a space as `+`.
"""

from typing import Final

from dynamo.http.header_cache import Headers
from dynamo.http.negotiation import is_from_riak_client
from dynamo.http.paths import split_query, without_authority

_PLUS: Final = "the path has an ambiguous +: write %2B for a plus sign, or %20 for a space"
_SLASH: Final = (
    "the path has an extra slash next to a name: remove the slash, or write %2F if it is part of"
    " the name"
)
_FRAGMENT: Final = "the URL has an unescaped #: remove the fragment, or write %23 in a name"


def why_path_is_ambiguous(raw_path: str, template: str, headers: Headers) -> str:
    """The reason to reject a path that has matched `template`; empty if its names are clear."""
    if "{" not in template:
        return ""
    if "#" in raw_path:
        return _FRAGMENT
    path = split_query(raw_path)[0]
    if not path.startswith("/"):
        path = without_authority(path)
    if "+" in path:
        reason = _PLUS
    elif _has_slash_next_to_name(path, template):
        reason = _SLASH
    else:
        return ""
    return "" if is_from_riak_client(headers) else reason


def _has_slash_next_to_name(path: str, template: str) -> bool:
    is_name = [False, *(part.startswith("{") for part in template.split("/")[1:]), False]
    position = 0
    for segment in path.split("/")[1:]:
        if segment:
            position += 1
        elif is_name[position] or is_name[position + 1]:
            return True
    return False
