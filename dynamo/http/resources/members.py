"""The parameters that read a part of a collection: some of its members, or a page."""

import re
from typing import Final

from dynamo.api.datatypes import DatatypeView
from dynamo.core.datatypes.members.order import PAGE_MEMBERS_MAX
from dynamo.core.datatypes.members.queries import (
    EVERY_MEMBER,
    TOO_MANY,
    ByName,
    FromCursor,
    MemberQuery,
)
from dynamo.errors import BadRequest
from dynamo.http.parameters import parse_query
from dynamo.http.paths import decode_path_part

_WHOLE: Final = re.compile(r"[0-9]{1,20}")


def parse_member_query(query: str) -> MemberQuery:
    """The members that the query of a read asks for. Raises `BadRequest`."""
    given = parse_query(query) if query else {}
    is_paged = "max_results" in given or "continuation" in given
    if "member" in given:
        if is_paged:
            raise BadRequest("member cannot be combined with max_results or continuation")
        entries = (entry.partition("=") for entry in re.split(r"[&;]", query))
        return ByName(
            None,
            tuple(
                decode_path_part(v) for name, _, v in entries if decode_path_part(name) == b"member"
            ),
        )
    if not is_paged:
        return EVERY_MEMBER
    cursor = given.get("continuation", "0")
    count = given.get("max_results", str(PAGE_MEMBERS_MAX))
    if not _WHOLE.fullmatch(cursor) or int(cursor) >= 2**64:
        raise BadRequest("continuation must be the token returned with the previous page")
    if not _WHOLE.fullmatch(count) or not int(count):
        raise BadRequest("max_results must be a positive integer")
    return FromCursor(None, int(cursor), min(int(count), PAGE_MEMBERS_MAX))


def require_member_limit(found: DatatypeView) -> None:
    """Raise `BadRequest` if a read selected more members than one answer may hold."""
    if found.selected is not None and found.selected.is_too_large:
        raise BadRequest(
            f"the key has {found.selected.size} members, but {TOO_MANY}; paginate with"
            " max_results and continuation, or request individual members with member"
        )


def continuation_of(found: DatatypeView) -> str | None:
    """The continuation token for the next page; None after the last page."""
    return str(found.selected.cursor) if found.selected and found.selected.cursor else None
