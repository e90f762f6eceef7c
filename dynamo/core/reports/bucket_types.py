"""Reports about bucket types."""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from dynamo.core.ids import NodeId


class ListedType(Struct, frozen=True, kw_only=True):
    """A bucket type.

    Attributes:
        active: whether the bucket type can be used.
    """

    name: str
    active: bool


class TypeList(Struct, frozen=True, kw_only=True):
    """All bucket types, the default one first."""

    types: list[ListedType]


class TypeStatus(Struct, frozen=True, kw_only=True):
    """State and properties of a bucket type.

    Attributes:
        active: whether the bucket type can be used.
        created: it was created by a request, not by the settings.
        unaware: nodes that have not confirmed that they know it, and why.
        props: all its properties.
    """

    name: str
    active: bool
    created: bool
    unaware: Mapping[NodeId, str]
    props: Mapping[str, Any]


class TypeActivated(Struct, frozen=True, kw_only=True):
    """A bucket type that is active now.

    Attributes:
        was_active: whether the bucket type was already active before this request.
    """

    name: str
    was_active: bool
