"""The demo's bucket type for linearizable keys, used by the page's load and its guided tours."""

from typing import Final

from dynamo.client.reports import parse_report
from dynamo.core.reports.bucket_types import TypeList
from dynamo.errors import DynamoError
from dynamo.local.node_process import NodeProcess

CONSISTENT_TYPE: Final = "demo-consistent"

_ANSWER_S_MAX: Final = 10.0


async def activate_consistent_type(node: NodeProcess) -> str:
    """Create and activate the type, unless it is active. Returns why that failed, or else ""."""
    try:
        async with node.client(_ANSWER_S_MAX) as client:
            types = parse_report(await client.bucket_types(), TypeList).types
            if all(listed.name != CONSISTENT_TYPE for listed in types):
                await client.create_bucket_type(CONSISTENT_TYPE, {"consistent": True})
            await client.activate_bucket_type(CONSISTENT_TYPE)
    except DynamoError as error:
        return f"The bucket type {CONSISTENT_TYPE} is not active yet: {error}"
    return ""
