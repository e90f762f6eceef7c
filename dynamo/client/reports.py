"""Turns the JSON that a node sent into the structs of `core/reports/`."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from dynamo.client.answers import JsonObject
from dynamo.client.client import Client
from dynamo.client.errors import BadAnswer
from dynamo.core.reports.members import KeyLocation as Located
from dynamo.core.reports.members import Member, MemberList, PreferenceListNode

__all__ = [
    "HintUsage",
    "Located",
    "Member",
    "MemberList",
    "PreferenceListNode",
    "RequestLoad",
    "count_peers_reaching",
    "fetch_member_list",
    "parse_report",
]

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestLoad:
    """The numbers of recent client requests at a node, from `/stats`.

    Attributes:
        node_gets: reads that it coordinated in the last minute.
        node_puts: writes that it coordinated in the last minute.
    """

    node_gets: int
    node_puts: int


@dataclass(frozen=True, slots=True, kw_only=True)
class HintUsage:
    """The space for hints on a node, from `/stats`.

    Attributes:
        hints_bytes: the bytes that hints take now.
        hints_bytes_max: the limit.
        hints_refused_total: hints refused for lack of space since the node started.
    """

    hints_bytes: int
    hints_bytes_max: int
    hints_refused_total: int


async def fetch_member_list(client: Client) -> MemberList:
    """The members of the cluster, as seen by the node that answers.

    Raises:
        ClientError: no node answers, or the answer is malformed.
    """
    return parse_report(await client.members(), MemberList)


def parse_report(report: JsonObject, cls: type[_T]) -> _T:
    """Convert a report to `cls`, without the fields that `cls` does not have.

    Raises:
        BadAnswer: the report is malformed.
    """
    try:
        return msgspec.convert(report, cls)
    except msgspec.ValidationError as error:
        raise BadAnswer(f"malformed report: {error}", definite=True) from error


def count_peers_reaching(node: str, reports: Sequence[MemberList]) -> tuple[int, int]:
    """The number of other nodes that can reach `node`, and the number of those that reported."""
    peer_statuses = [
        member.opinion
        for report in reports
        if report.node != node
        for member in report.members
        if member.node == node
    ]
    return peer_statuses.count("up"), len(peer_statuses)
