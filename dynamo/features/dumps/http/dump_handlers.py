"""The handlers for `/admin/dump` and `/admin/restore`. Bodies and answers are MessagePack."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

from dynamo.api.api import Api
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import (
    ENCODED_BYTES_MAX,
    DumpPageRequest,
    KeySelection,
    RestoreKeysRequest,
    RestorePageRequest,
    RestorePreparation,
    decode,
    encode,
)
from dynamo.features.dumps.rules.tracking import ChangesRequest, RereadRequest
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.reply import VARY, HttpReply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.resources import PROPERTIES_BYTES_MAX

_T = TypeVar("_T")

MEDIA_TYPE: Final = "application/octet-stream"

# Room for one page or header of a dump, plus the request's other fields.
_BODY_BYTES_MAX: Final = ENCODED_BYTES_MAX + 2**20
_HEAD: Final = f"Content-Type: {MEDIA_TYPE}\r\n{VARY}"


class DumpHandlers:
    """Handlers for the requests of `../api/dumps.py`."""

    def __init__(self, api: Api) -> None:
        dumps = api.installed[DumpService]
        small_bodies = BodyReader(api.memory, PROPERTIES_BYTES_MAX)
        large_bodies = BodyReader(api.memory, _BODY_BYTES_MAX)
        self.begin = partial(_answer, small_bodies, KeySelection, dumps.begin_dump)
        self.page = partial(_answer, small_bodies, DumpPageRequest, dumps.read_page)
        self.changes = partial(_answer, small_bodies, ChangesRequest, dumps.collect_changes)
        self.reread = partial(_answer, large_bodies, RereadRequest, dumps.reread_keys)
        self.prepare = partial(_answer, large_bodies, RestorePreparation, dumps.prepare_restore)
        self.restore = partial(_answer, large_bodies, RestorePageRequest, dumps.restore_page)
        self.keys = partial(_answer, large_bodies, RestoreKeysRequest, dumps.restore_keys)
        preview = partial(dumps.prepare_restore, dry_run=True)
        self.preview = partial(_answer, large_bodies, RestorePreparation, preview)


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
