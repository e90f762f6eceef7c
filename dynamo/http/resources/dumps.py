"""The handlers for `/admin/dump` and `/admin/restore`. Bodies and answers are MessagePack."""

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

from dynamo.api.api import Api
from dynamo.core.dumps.contents import (
    ENCODED_BYTES_MAX,
    DumpPageRequest,
    KeySelection,
    RestorePageRequest,
    RestorePreparation,
    decode,
    encode,
)
from dynamo.core.ids import decode_key
from dynamo.errors import BadRequest
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.reply import VARY, HttpReply
from dynamo.http.request import HttpRequest

_T = TypeVar("_T")

MEDIA_TYPE: Final = "application/octet-stream"

# Room for one page or header of a dump, plus the request's other fields.
_BODY_BYTES_MAX: Final = ENCODED_BYTES_MAX + 2**20
_HEAD: Final = f"Content-Type: {MEDIA_TYPE}\r\n{VARY}"


class DumpHandlers:
    """Handlers for the requests of `api/dumps.py`."""

    def __init__(self, api: Api, small_bodies: BodyReader) -> None:
        large_bodies = BodyReader(api.memory, _BODY_BYTES_MAX)
        self.begin = partial(_answer, small_bodies, KeySelection, api.dumps.begin_dump)
        self.page = partial(_answer, small_bodies, DumpPageRequest, api.dumps.read_page)
        self.prepare = partial(_answer, large_bodies, RestorePreparation, api.dumps.prepare_restore)
        self.restore = partial(_answer, large_bodies, RestorePageRequest, partial(_restore, api))


async def _restore(api: Api, given: RestorePageRequest) -> object:
    """Restore a page, and return the outcome of each key.

    An older `dynamo restore` (before release 0.5.0) sends no `replace`. It gets the number of keys
    with each outcome instead, or an error if any key conflicts.
    """
    outcomes = await api.dumps.restore_page(given)
    if given.replace is not None:
        return outcomes
    if "conflict" in outcomes:
        key = decode_key(given.keys[outcomes.index("conflict")]).key
        raise BadRequest(
            f"could not restore key {key!r:.100}: its existing value cannot be merged and was"
            " kept; run the command again using the same release as the nodes"
        )
    return dict(Counter(outcomes))


async def _answer(
    bodies: BodyReader,
    shape: type[_T],
    ask: Callable[[_T], Awaitable[object]],
    request: HttpRequest,
    target: PathNames,
    query: str,
) -> HttpReply:
    body = await bodies.read(request)
    if isinstance(body, HttpReply):
        return body
    return HttpReply(200, _HEAD, encode(await ask(decode(body, shape))))
