"""Links a cluster with other regions. Changes need a login with `dynamo.admin`."""

from collections.abc import Sequence
from typing import TypeVar

import msgspec

from dynamo.client.answers import expect_status
from dynamo.client.bucket_requests import SharedClientState
from dynamo.client.errors import BadAnswer
from dynamo.client.requests import ClientRequest
from dynamo.core.regions.changes import CardRequest, RegionStateChange, ShareRequest, WaitRequest
from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import Card, Deletes, State
from dynamo.core.reports.regions import Regions
from dynamo.errors import BadRequest

_T = TypeVar("_T")


class RegionAdmin:
    """Manages replication to other regions. Available as `Client.regions`.

    Changes require the `dynamo.admin` permission, and apply only to the region that this client
    connects to. An invalid change raises `Refused` and has no effect. All methods except `card`
    return the resulting status.
    """

    def __init__(self, shared: SharedClientState) -> None:
        self._client_parts = shared

    async def status(self) -> Regions:
        """Return the replication lag to each other region, and the buckets that are replicated."""
        return await self._ask(ClientRequest(method="GET", path="/admin/regions"), Regions)

    async def card(self, name: str, addresses: Sequence[str] = ()) -> Card:
        """Return this region's card, which other regions pass to `add` to link with it.

        Args:
            name: The region's name. The first call assigns it.
            addresses: The `host:port` addresses to list on the card, if other regions cannot
                connect to the nodes' advertised addresses.
        """
        return await self._ask(
            _post("card", CardRequest(name=name, addresses=list(addresses))), Card
        )

    async def add(self, card: Card) -> Regions:
        """Link with the region that `card` describes, or update its addresses and CA."""
        return await self._ask(_post("add", card), Regions)

    async def turn(self, region: str, state: State) -> Regions:
        """Pause, resume (`"linked"`) or permanently remove the link to another region."""
        return await self._ask(
            _post("turn", RegionStateChange(region=region, state=state)), Regions
        )

    async def share(
        self,
        bucket_type: str,
        bucket: str = "",
        *,
        among: Sequence[str],
        claims: str = "",
        deletes: Deletes | None = None,
        even_if_paused: bool = False,
    ) -> Regions:
        """Replicate a bucket type or a single bucket between regions.

        Stopping replication or omitting a region can be irreversible. If so, the result contains a
        `warning`.

        Args:
            bucket_type: The bucket type's name, or `"default"` for untyped buckets.
            bucket: The bucket's name, or `""` for all buckets of the type.
            among: The participating regions, including this one. An empty list stops replication.
            claims: The region that coordinates conditional writes. `"each"` lets every region
                coordinate them independently, and `""` disallows them in all regions.
            deletes: With `"win"`, a delete in this region also discards concurrent updates to the
                deleted data. None keeps the current setting. A new share of a Redis database
                requires a value, and other new shares default to `"lose"`.
            even_if_paused: Take over conditional writes even if a paused region may still be
                deciding them.
        """
        asked = ShareRequest(
            bucket_type=bucket_type,
            bucket=bucket,
            among=list(among),
            claims=claims,
            deletes=deletes,
            even_if_paused=even_if_paused,
        )
        return await self._ask(_post("share", asked), Regions)

    async def share_channels(self, prefix: str, *, among: Sequence[str]) -> Regions:
        """Share the Redis pub/sub channels whose names start with `prefix` between regions.

        `among` lists the participating regions, including this one. An empty list stops the
        sharing.
        """
        asked = ChannelSharing(prefix=prefix, among=list(among))
        return await self._ask(_post("channels", asked), Regions)

    async def wait(self, region: str, timeout_s: float = 60.0) -> Regions:
        """Wait until `region` has received all writes acknowledged here before this call.

        Raises:
            Unavailable: The region did not catch up within `timeout_s`.
        """
        request = _post(
            "wait", WaitRequest(region=region, timeout_s=timeout_s), is_idempotent=False
        )
        return await self._ask(request, Regions, timeout_s + self._client_parts.timeout_s)

    async def _ask(
        self, request: ClientRequest, kind: type[_T], timeout_s: float | None = None
    ) -> _T:
        answer = await self._client_parts.exchange(request, timeout_s)
        expect_status(answer, 200, read=request.is_read)
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise BadAnswer(f"malformed response: {error}", definite=request.is_read) from error


def _post(end: str, asked: msgspec.Struct, *, is_idempotent: bool = True) -> ClientRequest:
    try:
        body = msgspec.json.encode(asked)
    except UnicodeError:
        raise BadRequest("region, bucket and channel names must be valid Unicode text") from None
    return ClientRequest(
        method="POST",
        path=f"/admin/regions/{end}",
        headers={"Content-Type": "application/json"},
        body=body,
        is_idempotent=is_idempotent,
    )
