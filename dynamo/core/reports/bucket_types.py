"""Reports about bucket types."""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from dynamo.core.ids import NodeId


class ListedType(Struct, frozen=True, kw_only=True):
    """A bucket type's name and activation state.

    Attributes:
        active: Whether the bucket type is active and can be used.
    """

    name: str
    active: bool


class TypeList(Struct, frozen=True, kw_only=True):
    """All bucket types, starting with the default type."""

    types: list[ListedType]


class TypeStatus(Struct, frozen=True, kw_only=True):
    """The status and properties of a bucket type.

    Attributes:
        active: Whether the bucket type is active and can be used.
        created: Whether the type was created by a request, rather than defined in the settings.
        unaware: The nodes that have not acknowledged the type, each with the reason.
        props: All properties of the type.
    """

    name: str
    active: bool
    created: bool
    unaware: Mapping[NodeId, str]
    props: Mapping[str, Any]


class TypeActivated(Struct, frozen=True, kw_only=True):
    """The result of activating a bucket type.

    Attributes:
        was_active: Whether the bucket type was already active before this request.
    """

    name: str
    was_active: bool
