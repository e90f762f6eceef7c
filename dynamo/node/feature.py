"""The places where an optional feature (`dynamo/features/`) attaches to a node.

Each higher layer extends `Feature` with the methods that it calls, in terms of its own types:
`ApiFeature` in `api/api.py`, `HttpFeature` in `http/routes/table.py`, and `ServerFeature` in
`http/server/server.py`.
"""

from collections.abc import Awaitable, Callable, Sequence, Set
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, NoReturn, TypeVar

from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.operations import Result, Script
from dynamo.core.ids import Bucket
from dynamo.core.regions.region_config import RegionId
from dynamo.core.reports.regions import Regions
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import BadRequest, NotReady
from dynamo.node.part import Part
from dynamo.rpc.messages.generations import GenerationReply, RegionGeneration

_T = TypeVar("_T")


def _reject_script(_script: Script, _draft: Draft, _work: WorkCounter) -> NoReturn:
    raise BadRequest("this node was built without the Redis feature, which runs scripts")


def _reject_call(_region: RegionId, _request: RegionGeneration, _timeout_s: float) -> NoReturn:
    raise NotReady("this node was built without the regions feature")


async def _find_none(_buckets: Set[Bucket]) -> set[Bucket]:
    return set()


@dataclass(slots=True, kw_only=True)
class FeatureHooks:
    """The functions through which the store calls features. The defaults apply without them.

    Attributes:
        run_script: runs a script as an update of its own.
        run_script_in_group: runs a script together with other commands in one update.
        ask_region: sends a bucket's flush counter to another region, with a timeout in seconds.
        report_regions: returns this node's own view of other regions.
        compare_with_regions: makes other regions compare an encoded key that no write has sent.
        find_empty: returns those of the buckets that are provably empty.
    """

    run_script: Callable[[Script, Draft, WorkCounter], Result] = _reject_script
    run_script_in_group: Callable[[Script, Draft, WorkCounter], Result] = _reject_script
    ask_region: Callable[[RegionId, RegionGeneration, float], Awaitable[GenerationReply]] = (
        _reject_call
    )
    report_regions: Callable[[], Regions] = Regions
    compare_with_regions: Callable[[bytes], None] = lambda _key: None
    find_empty: Callable[[Set[Bucket]], Awaitable[set[Bucket]]] = _find_none

    def add(self, provided: "FeatureHooks") -> None:
        """Adopt the hooks that one feature provides."""
        for field in fields(provided):
            hook = getattr(provided, field.name)
            if hook is not field.default:
                setattr(self, field.name, hook)


class Feature:
    """One feature on one node. Subclasses override what they need.

    The constructor receives the node, which can serve requests by then but has no reports yet.

    Attributes:
        parts: its message handlers, jobs and metrics.
        hooks: the hooks that it provides.
    """

    parts: Sequence[Part] = ()
    hooks = FeatureHooks()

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
