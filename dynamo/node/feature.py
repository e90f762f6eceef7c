"""The places where an optional feature (`dynamo/features/`) attaches to the store."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, TypeAlias, TypeVar

from dynamo.net.listener import MakeListener
from dynamo.node.part import Part

# These belong to higher layers, which this module must not import. Subclasses name the real types.
Node: TypeAlias = Any
Api: TypeAlias = Any
HttpRoute: TypeAlias = Any
ClientConnections: TypeAlias = Any
ClientServer: TypeAlias = Any

_T = TypeVar("_T")


class Feature:
    """One feature on one node. Subclasses override what they need.

    Attributes:
        routes: its HTTP routes.
        schemas: the JSON Schemas to which those routes refer, by name.
        parts: its message handlers, jobs and metrics.
    """

    routes: ClassVar[Sequence[HttpRoute]] = ()
    schemas: ClassVar[Mapping[str, Mapping[str, object]]] = {}
    parts: Sequence[Part] = ()

    def __init__(self, node: Node) -> None:
        """Build its parts, once the node can serve requests. Reports do not exist yet."""

    def add_services(self, api: Api, node: Node) -> None:
        """Add the services that its front ends use to `api.installed`."""

    def client_servers(
        self, api: Api, clients: ClientConnections, backlog: int, listener: MakeListener
    ) -> Sequence[ClientServer]:
        """Build the servers for its own client protocol, if it has one."""
        return ()

    async def start(self) -> None:
        """Start whatever is not a job of a part. The node has loaded its disk, and is listening."""

    async def close(self) -> None:
        """Stop that again. The node's jobs and requests have ended."""


class Installed(dict[type, object]):
    """The parts and services that the features have added to one node, by their class."""

    if TYPE_CHECKING:

        def __getitem__(self, kind: type[_T]) -> _T: ...

    def add(self, component: _T) -> _T:
        """Add a component, and return it."""
        self[type(component)] = component
        return component
