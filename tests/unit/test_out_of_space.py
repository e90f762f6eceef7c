"""How an out-of-space error travels from the coordinator to the client."""

import asyncio
import pickle

import pytest

from dynamo import OutOfSpace, QuorumError
from dynamo.client.answers import HttpAnswer, error_of_5xx_answer
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.failover import Failover
from dynamo.client.requests import ClientRequest
from dynamo.errors import in_plain_words, out_of_space
from dynamo.features.redis.server import failures as resp
from dynamo.http import failures as http
from dynamo.rpc.failures import to_error, to_failed

REASON = "no free space on n2"

either = pytest.mark.parametrize("definite", [False, True])


def refusal(definite):
    error = QuorumError("W", needed=2, got=1, definite=definite, acks=int(not definite))
    return out_of_space(error, REASON)


@either
def test_error_reaches_http_client_with_all_fields(definite):
    reply = http.reply_for_error(to_error(to_failed(refusal(definite))), "PUT")
    headers = dict(line.lower().split(": ") for line in reply.head.splitlines())
    headers["x-dynamo-error"] = reply.error_code
    error = error_of_5xx_answer(
        HttpAnswer(status=reply.status, headers=headers, body=reply.body), read=False
    )
    assert (reply.status, "retry-after" in headers) == (507, False)
    assert type(error) is OutOfSpace
    assert vars(error) == vars(in_plain_words(refusal(definite), "no free space on n2"))
    assert REASON in str(pickle.loads(pickle.dumps(error)))


@either
def test_redis_error_is_oom_only_if_definite(definite):
    message = str(resp.error_reply_for(refusal(definite)))
    assert message.startswith(f"OOM {REASON}" if definite else f"ERR outcome unknown: {REASON}")
    assert "no effect" not in message


@either
def test_client_does_not_fail_over(definite):
    asked = []

    async def ask(attempt):
        asked.append(attempt.url)
        raise refusal(definite)

    async def ping(_url):
        return True

    async def main():
        failover = Failover(EndpointSelector(["http://a", "http://b"], rest_s=1.0), ping)
        request = ClientRequest(method="PUT", path="/", is_idempotent=True)
        with pytest.raises(OutOfSpace):
            await failover.send_with_failover(request, asyncio.get_running_loop().time() + 5, ask)
        await failover.close()

    asyncio.run(main())
    assert len(asked) == 1
