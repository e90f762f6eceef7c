"""The results that the demo page displays for its requests."""

from unittest.mock import AsyncMock, Mock

import pytest

from chaos.demo.page.key import DemoRequest, send_key_request
from dynamo.client.errors import ConditionFailed, NoAnswer, Unreachable
from dynamo.errors import BadRequest, DeadlineExceeded

CONTEXT = "AwDuRlHJiJ5pAbcDmEWZpwdGAAAAAAAAAAhmXaMA"


@pytest.mark.parametrize(
    ("context", "cause"),
    [(None, "already exists"), (CONTEXT, "has changed since the last Get")],
)
async def test_rejected_consistent_put_names_its_cause(context, cause):
    client = Mock()
    client.bucket().put_returning = AsyncMock(side_effect=ConditionFailed())
    request = DemoRequest(
        bucket="b", key="k", consistent=True, action="put", node="n1", context=context
    )
    assert (await send_key_request(client, request)).message == f"Rejected: the key {cause}."


@pytest.mark.parametrize(
    ("action", "error", "message", "is_unknown"),
    [
        ("get", NoAnswer("", definite=True), "n1 did not respond. The value is not known.", True),
        ("get", DeadlineExceeded("slow", definite=True), "The value is not known: slow", True),
        ("put", NoAnswer("", definite=False), "n1 did not respond. The write may still", True),
        ("put", Unreachable("[Errno 111]"), "Not sent: n1 is not accepting connections.", False),
        ("put", BadRequest("too large"), "Rejected: too large", False),
    ],
)
async def test_failure_is_a_rejection_only_if_a_node_said_so(action, error, message, is_unknown):
    client = Mock()
    client.bucket().get = client.bucket().put_returning = AsyncMock(side_effect=error)
    request = DemoRequest(bucket="b", key="k", action=action, node="n1")
    result = await send_key_request(client, request)
    assert result.message.startswith(message)
    assert (result.failed, result.is_unknown) == (True, is_unknown)
