"""Runs Lua scripts, with a limit on their work per loop iteration, so the node stays responsive."""

import asyncio
from collections.abc import Callable
from typing import Final

from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.operations import Result, Script
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import Overloaded
from dynamo.features.redis.lua.sandbox import Sandbox
from dynamo.features.redis.rules.channels import ClusterSubscriptions
from dynamo.features.redis.rules.command import KeyAccess
from dynamo.features.redis.rules.scripts import (
    STEPS_MAX,
    ScriptInputs,
    run_script,
    run_script_on_keys,
)

TURN_STEPS_MAX: Final = STEPS_MAX
"""The work that all scripts together may do in one event loop iteration, in steps of about 1 µs.

That is enough for one endless script, or about 2,000 typical ones.
"""

GROUP_STEPS_MAX: Final = TURN_STEPS_MAX // 2
"""The limit on script work per event loop iteration for commands combined into one update.

Beyond it such a group is refused. The rest of the budget is left to scripts that run alone.
"""


class ScriptRunner:
    """Runs Lua scripts. Raises `Overloaded` if others have used up this loop iteration's budget."""

    def __init__(self, subscriptions: Callable[[], ClusterSubscriptions]) -> None:
        self._cluster_subscriptions = subscriptions
        self._sandbox = Sandbox()
        self._turn_steps = 0
        self._last_script_at_ms = self._offset_us = 0

    def compile(self, source: bytes) -> None:
        """Raise a `Failure` unless this is a script that can be run."""
        self._require_time(work := WorkCounter())
        try:
            self._sandbox.compile(source, work)
        finally:
            self._count(work.steps)

    def run(self, script: Script, draft: Draft, work: WorkCounter) -> Result:
        """Apply a script. `work` counts the CPU work of all scripts of its update."""
        self._require_time(work)
        before = work.steps
        now_ms = draft.update_context.now_ms
        # Scripts that run in the same millisecond see different microsecond times, because rate
        # limiter scripts use the time as a unique entry name.
        self._offset_us = min(self._offset_us + 1, 999) if now_ms == self._last_script_at_ms else 0
        self._last_script_at_ms = now_ms
        result = run_script(
            self._sandbox, script, draft, work, self._cluster_subscriptions, self._offset_us
        )
        self._count(work.steps - before)
        return result

    def run_on_keys(
        self,
        script: Script,
        database: tuple[bytes, bytes],
        keys: KeyAccess,
        inputs: ScriptInputs,
        work: WorkCounter,
    ) -> Result:
        """Run a script as a part of a `Program`. Raises a `Failure` if it ends with an error."""
        self._require_time(work)
        before = work.steps
        try:
            return run_script_on_keys(
                self._sandbox, script, database, keys, inputs, work, self._cluster_subscriptions
            )
        finally:
            self._count(work.steps - before)

    def run_in_group(self, script: Script, draft: Draft, work: WorkCounter) -> Result:
        """Like `run`, for a script that is combined with other commands into one update.

        It raises `Overloaded` already at `GROUP_STEPS_MAX`. Those commands then run one by one, so
        no script fails because another used up the budget.
        """
        if self._turn_steps < GROUP_STEPS_MAX:
            result = self.run(script, draft, work)
            if self._turn_steps < GROUP_STEPS_MAX:
                return result
        raise Overloaded("this node is busy running long scripts")

    def _require_time(self, own: WorkCounter) -> None:
        if self._turn_steps >= TURN_STEPS_MAX and not own.steps:
            raise Overloaded("this node is busy running long scripts")

    def _count(self, steps: int) -> None:
        if not self._turn_steps:
            asyncio.get_running_loop().call_soon(self._begin_turn)
        self._turn_steps += 1 + steps

    def _begin_turn(self) -> None:
        self._turn_steps = 0
        self._sandbox.uncounted_s = 0.0
