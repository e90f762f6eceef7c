"""Links a cluster with other regions. Changes need a login with `dynamo.admin`."""

from collections.abc import Sequence
from typing import TypeVar

import msgspec

from dynamo.client.answers import expect_status, require_route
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
    """The regions of a cluster; this is `Client.regions`.

    Each method changes only the region that this client connects to, and returns the new status. An
    invalid change raises `Refused`, and has no effect.
    """

    def __init__(self, shared: SharedClientState) -> None:
        self._client_parts = shared

    async def status(self) -> Regions:
        """Return each other region's replication lag, and what is shared with it."""
        return await self._ask(ClientRequest(method="GET", path="/admin/regions"), Regions)

    async def card(self, name: str, addresses: Sequence[str] = ()) -> Card:
        """This region's card: the details that other regions pass to `add` to link with it.

        The first call names the region.
        """
        return await self._ask(_post("card", CardRequest(name=name, addresses=[*addresses])), Card)

    async def add(self, card: Card) -> Regions:
        """Link with another region, or update its addresses and certificate authority."""
        return await self._ask(_post("add", card), Regions)

    async def turn(self, region: str, state: State) -> Regions:
        """Set the link to another region to "paused", "linked", or (permanently) "removed"."""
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
        """Share a bucket type or one bucket among regions. An empty `among` ends the sharing.

        With `deletes="win"`, a delete in this region also removes concurrent updates of what it
        deletes; None keeps the current setting. `claims` names the region that decides conditional
        writes, or is "each" to let every region decide for itself. `even_if_paused` lets this
        region take over those decisions, although a paused region may still be making them.

        Ending the sharing or leaving a region out can be irreversible. The `warning` of the status
        says so.
        """
        asked = ShareRequest(
            bucket_type=bucket_type,
            bucket=bucket,
            among=[*among],
            claims=claims,
            deletes=deletes,
            even_if_paused=even_if_paused,
        )
        return await self._ask(_post("share", asked), Regions)

    async def share_channels(self, prefix: str, *, among: Sequence[str]) -> Regions:
        """Share the Redis channels with this prefix. An empty `among` ends the sharing."""
        asked = ChannelSharing(prefix=prefix, among=[*among])
        return await self._ask(_post("channels", asked), Regions)

    async def wait(self, region: str, timeout_s: float = 60.0) -> Regions:
        """Wait until another region has all writes that were acknowledged here before the call."""
        request = _post(
            "wait", WaitRequest(region=region, timeout_s=timeout_s), is_idempotent=False
        )
        return await self._ask(request, Regions, timeout_s + self._client_parts.timeout_s)

    async def _ask(
        self, request: ClientRequest, kind: type[_T], timeout_s: float | None = None
    ) -> _T:
        answer = require_route(await self._client_parts.exchange(request, timeout_s), "regions")
        expect_status(answer, 200, read=request.is_read)
        try:
            return msgspec.json.decode(answer.body, type=kind)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise BadAnswer(f"malformed answer: {error}", definite=request.is_read) from error


def _post(end: str, asked: msgspec.Struct, *, is_idempotent: bool = True) -> ClientRequest:
    try:
        body = msgspec.json.encode(asked)
    except UnicodeError:
        raise BadRequest("the names of regions and of what they share must be valid text") from None
    return ClientRequest(
        method="POST",
        path=f"/admin/regions/{end}",
        headers={"Content-Type": "application/json"},
        body=body,
        is_idempotent=is_idempotent,
    )
