"""Sessions that are saved and deleted at different locations.

logout    a DEL ends the updates that it knew; with `--deletes win` also those that did not know it
login     a session lives that nobody has deleted, or that was made anew
"""

import asyncio
from dataclasses import dataclass, field

from tests.simulation.swarm.checkers.knowledge import Request
from tests.simulation.swarm.engine.part import OneOf
from tests.simulation.swarm.workloads.application import Application


@dataclass(slots=True)
class _Save:
    """An update, the item that it adds, and whether it has found the key; None if not known."""

    request: Request
    item: str
    has_found: bool | None


@dataclass(slots=True)
class _Session:
    key: str
    is_hash: bool
    saves: list[_Save] = field(default_factory=list)
    logout: Request | None = None


class Logins(Application):
    """Each session has a login, some saves, and at most one logout, which a login may follow."""

    name = "logins"
    deletes = OneOf("lose", "win")

    async def set_up(self):
        self._sessions = []
        # With `--deletes win`, some rules compare the clocks of two regions.
        self._has_exact_clocks = self.site.plan.names.isdisjoint({"clock-jump", "skewed-clocks"})

    async def run(self):
        await self.spawn(1.2, self._story)

    async def _story(self, key):
        session, rng = _Session(key, is_hash=self.rng.random() < 0.3), self.rng
        await self._save(session, self.any_location(), is_login=True)
        if not session.saves[0].request.is_acknowledged:
            return
        self._sessions.append(session)
        await self.pause(rng.choice((0.02, 1.0, 4.0)))
        pause_s = rng.choice((0.02, 1.5))
        steps = [self._visit] * rng.randint(1, 3) + [self._log_out] * (rng.random() < 0.85)
        await asyncio.gather(*(step(session, self.any_location(), pause_s) for step in steps))

    async def _visit(self, session, location, pause_s):
        await self.pause(pause_s)
        if (await self.ask(location, f"EXISTS {session.key}")).reply == 1:
            await self._save(session, location)

    async def _log_out(self, session, location, pause_s):
        await self.pause(pause_s)
        session.logout = await self.ask(location, f"DEL {session.key}")
        self.count(f"logouts where deletes {self.deletes}")
        if self.rng.random() < 0.3:
            await self.pause(pause_s)
            await self._save(
                session, self.rng.choice((location, self.any_location())), is_login=True
            )

    async def _save(self, session, location, *, is_login=False):
        key = session.key
        item = f"v{self.new_number()}"
        line = f"HSET {key} {item} 1" if session.is_hash else f"SET {key} {item} EX 86400"
        style = "multi" if is_login or session.is_hash else self.rng.choice(("plain", "xx"))
        if style == "multi":
            request = await self.ask(location, "MULTI", f"EXISTS {key}", line, "EXEC")
            has_found = bool(request.reply[0]) if request.is_acknowledged else None
        elif style == "xx":
            request, has_found = await self.ask(location, f"{line} XX"), True
        else:
            request, has_found = await self.ask(location, line), None
        if request.reply is not None:
            session.saves.append(_Save(request, item, has_found))

    async def check(self):
        for session in self._sessions:
            key = session.key
            for read in await self.read_everywhere(
                f"HKEYS {key}" if session.is_hash else f"MGET {key}"
            ):
                shown = set(read.reply) - {None}
                for save in session.saves:
                    if save.item in shown and self._is_ended(session, save):
                        text = f"{read}, after {session.logout}, from {save.request}"
                        self.report("logout", key, text)
                    if not shown and self._must_live(session, save):
                        text = f"{read}, after {session.logout}, without {save.request}"
                        self.report("login", key, text)

    def _is_ended(self, session, save):
        logout = session.logout
        login, *later = session.saves
        if not save.request.may_count:
            return True
        if logout is None or not logout.is_acknowledged:
            return False
        if logout.must_know(save.request):
            return True
        if self.deletes != "win":
            return False
        # A plain SET follows a read that found the key, so only the logout can have removed it.
        anew = [
            one.request
            for one in later
            if one.has_found is False
            or (one.has_found is None and not one.request.is_acknowledged)
            or (one.has_found is None and self.may_know(one.request, logout))
        ]
        if any(self.may_know(one, other) for one in (logout, save.request) for other in anew):
            return False
        return logout.reply == 1 or self._is_before(login.request, logout)

    def _must_live(self, session, save):
        logout = session.logout
        request = save.request
        if not request.is_acknowledged:
            return False
        if logout is None or not logout.may_count:
            return True
        if save is session.saves[0]:
            if logout.reply != 0:
                return False
        elif save.has_found is not False:
            return False
        is_heard = request.must_know(logout)
        if is_heard or self.deletes != "win":
            return is_heard or logout.reply == 0
        # The new key does not carry the record of the delete. An update that finds it beside the
        # old one makes one key of them, which the delete ends (promises.md, "Regions").
        if self.may_know(logout, request) or any(
            self.may_know(one.request, request) and not one.request.must_know(logout)
            for one in session.saves
            if one is not save
        ):
            return False
        return logout.reply == 1 or self._is_before(logout, request)

    def _is_before(self, request, other):
        return self._has_exact_clocks and request.is_before_by_clocks(other)
