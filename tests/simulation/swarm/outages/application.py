"""What all applications of a world of long outages have in common."""

import asyncio


class Application:
    """Redis clients of one kind, and the invariants that their replies must satisfy.

    Attributes:
        keys: the keys in database 0 that `judge` reads. Their replicas must converge first.
    """

    def __init__(self, history, is_over):
        self.keys = []
        self._history, self._plan, self._ask = history, history.plan, history.ask
        self._rng, self._is_over = history.rng(type(self).__name__), is_over

    async def run(self):
        """Work until the outages are over."""
        raise NotImplementedError

    async def judge(self):
        """Apply the rules that need the end, when all is well again."""

    async def _repeat(self, pause_s, step, *arguments):
        """Take one step after the other."""
        while not self._is_over():
            await step(*arguments)
            await self._pause(pause_s)

    async def _spawn(self, pause_s, story):
        """Begin stories, each with a key of its own, without waiting for the last to end."""
        async with asyncio.TaskGroup() as group:
            while not self._is_over():
                self.keys.append(key := f"{type(self).__name__.lower()}{len(self.keys)}")
                group.create_task(story(key))
                await self._pause(pause_s)

    async def _pause(self, mean_s):
        await asyncio.sleep(self._rng.uniform(0, 2 * mean_s))

    def _site(self):
        return self._rng.choice(self._history.sites)
