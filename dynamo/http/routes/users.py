"""Routes for users and their grants."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    TEXT_BODY,
    WITH_BODY,
    Answers,
    json_content,
    json_response,
    response_object,
)
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import HttpRoute, report_responses

_NEEDS: Final = (Permission.ADMIN,)
_ONE: Final = "/admin/users/{user}"
_UNKNOWN: Final[Answers] = {"404": response_object("The user does not exist.", TEXT_BODY)}
_CHANGE: Final[Json] = {"required": True, "content": json_content("UserChange")}
_CHANGED: Final[Answers] = {
    **WITH_BODY,
    **_UNKNOWN,
    "200": json_response(
        "The change was stored on this node and sent to all other nodes.", "UserChanged"
    ),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "GET",
        "/admin/me",
        lambda on: on.users.read_caller_rights,
        "readRights",
        "Get the caller's permissions.",
        report_responses("Rights"),
        needs=(),
        no_store=True,
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/admin/users",
        lambda on: on.users.list,
        "listUsers",
        "List all users with their grants.",
        report_responses("UserList"),
        needs=_NEEDS,
        no_store=True,
    )
    yield HttpRoute(
        "GET",
        _ONE,
        lambda on: on.users.read,
        "readUser",
        "Get a user's grants.",
        {**report_responses("UserInfo"), **_UNKNOWN},
        needs=_NEEDS,
        no_store=True,
    )
    yield HttpRoute(
        "PUT",
        _ONE,
        lambda on: on.users.create,
        "createUser",
        "Create a user. The request fails if the user already exists.",
        _CHANGED,
        needs=_NEEDS,
        no_store=True,
        body=_CHANGE,
    )
    yield HttpRoute(
        "POST",
        _ONE,
        lambda on: on.users.change,
        "changeUser",
        "Change a user's password, grants or rate limit.",
        _CHANGED,
        needs=_NEEDS,
        no_store=True,
        body=_CHANGE,
    )
    yield HttpRoute(
        "DELETE",
        _ONE,
        lambda on: on.users.remove,
        "removeUser",
        "Delete a user and their grants.",
        _CHANGED,
        needs=_NEEDS,
        no_store=True,
    )
