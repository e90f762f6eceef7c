"""The handlers for `/admin/bucket-types`, which list, create, activate and remove bucket types.

    /admin/bucket-types             GET lists all types, and whether each is active
    /admin/bucket-types/T           GET shows state and properties of type T; PUT creates it from
                                    {"props":{...those that differ from the defaults of types...}};
                                    DELETE removes it, if it has no keys
    /admin/bucket-types/T/activate  POST activates it, once every node knows it

The properties of an active type are changed as in Riak, by PUT to `/types/T/props`.
"""

from dynamo.api.api import Api
from dynamo.core.buckets.property_rules import TYPE_DEFAULTS
from dynamo.core.ids import Bucket
from dynamo.core.reports.bucket_types import ListedType, TypeActivated, TypeList
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import TypeNotEmpty, UnknownBucketType
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.paths import PathNames
from dynamo.http.property_changes import bad_properties_reply, parse_property_changes
from dynamo.http.reply import CHANGED, HttpReply, coded_reply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.admin import report_reply
from dynamo.http.resources.buckets import name_as_text

_BAD_BODY = 'request body must be a JSON object of the form {"props":{...}}\n'


class BucketTypeHandlers:
    """Handlers for `/admin/bucket-types`."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._buckets = api.buckets
        self._types = api.buckets.types
        self._bodies = bodies

    async def list(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of all types, the default one first."""
        known = self._types.activity_by_type()
        types = [
            ListedType(name=name_as_text(name), active=active) for name, active in known.items()
        ]
        return report_reply(TypeList(types=types))

    async def status(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of a bucket type's status. Also sends the type to the nodes that lack it."""
        status = await self._types.status(target.bucket_type)
        return _unknown_type_reply(target) if status is None else report_reply(status)

    async def create(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Create a type, or replace one that is not active yet."""
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        changes = parse_property_changes(body, query)
        if changes is None:
            return bad_properties_reply(_BAD_BODY, body)
        await self._buckets.create_type(
            target.bucket_type, changes.given, allow_unknown=changes.allow_unknown
        )
        request.warnings += changes.warnings(Bucket(target.bucket_type, b""), TYPE_DEFAULTS)
        return CHANGED

    async def activate(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Activate a type."""
        if target.bucket_type not in self._types.activity_by_type():
            return _unknown_type_reply(target)
        is_new = await self._types.activate(target.bucket_type)
        return report_reply(
            TypeActivated(name=name_as_text(target.bucket_type), was_active=not is_new)
        )

    async def remove(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Remove a type that has no keys."""
        try:
            await self._buckets.type_remover.remove(target.bucket_type)
        except UnknownBucketType:
            return _unknown_type_reply(target)
        except TypeNotEmpty as error:
            return coded_reply(ErrorCode.TYPE_NOT_EMPTY, f"{error}\n")
        return CHANGED


def _unknown_type_reply(target: PathNames) -> HttpReply:
    return coded_reply(
        ErrorCode.UNKNOWN_BUCKET_TYPE,
        f"{name_as_text(target.bucket_type)} is not an existing bucket type\n",
    )
