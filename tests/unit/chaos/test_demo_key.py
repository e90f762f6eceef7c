"""The results that the demo page displays for its requests."""

from unittest.mock import AsyncMock, Mock

import pytest

from chaos.demo.page.key import KeyRequest, send_key_request
from dynamo.client.errors import ConditionFailed

CONTEXT = "AwDuRlHJiJ5pAbcDmEWZpwdGAAAAAAAAAAhmXaMA"


@pytest.mark.parametrize(
    ("context", "cause"),
    [(None, "already exists"), (CONTEXT, "has changed since the last Get")],
)
async def test_rejected_consistent_put_names_its_cause(context, cause):
    client = Mock()
    client.bucket().put_returning = AsyncMock(side_effect=ConditionFailed())
    request = KeyRequest(
        bucket="b", key="k", consistent=True, action="put", node="n1", context=context
    )
    assert (await send_key_request(client, request)).message == f"Rejected: the key {cause}."
