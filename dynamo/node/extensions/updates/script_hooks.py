"""The interface through which an update runs a script. The Redis feature has the interpreter."""

from collections.abc import Callable

from msgspec import Struct

from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.operations import Result, Script
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import BadRequest


def _refuse(_script: Script, _draft: Draft, _work: WorkCounter) -> Result:
    raise BadRequest("this node was built without the Redis feature, which runs scripts")


class ScriptHooks(Struct):
    """Runs a script by itself, or together with other commands in one update."""

    run: Callable[[Script, Draft, WorkCounter], Result] = _refuse
    run_in_group: Callable[[Script, Draft, WorkCounter], Result] = _refuse
