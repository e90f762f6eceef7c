"""Sessions that are saved, renewed and deleted at different sites.

logout    a DEL ends the updates that it knew; with `--deletes win` also those that did not know it
login     a session lives that nobody has deleted, or that was made anew
renewal   a session lives as long as it is renewed in time, whatever the other sites think of it
"""

import asyncio
from dataclasses import dataclass, field

from tests.simulation.swarm.outages.application import Application
from tests.simulation.swarm.outages.history import ERROR_S, Request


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


class Sessions(Application):
    """Each session has a login, some saves, and at most one logout, which a login may follow."""

    async def run(self):
        self._sessions, self._items = [], 0
        await self._spawn(1.2, self._story)

    async def _story(self, key):
        session, rng = _Session(key, is_hash=self._rng.random() < 0.3), self._rng
        await self._save(session, self._site(), is_login=True)
        if not session.saves[0].request.is_acknowledged:
            return
        self._sessions.append(session)
        await self._pause(rng.choice((0.02, 1.0, 4.0)))
        pause_s = rng.choice((0.02, 1.5))
        steps = [self._visit] * rng.randint(1, 3) + [self._log_out] * (rng.random() < 0.85)
        await asyncio.gather(*(step(session, self._site(), pause_s) for step in steps))

    async def _visit(self, session, site, pause_s):
        await self._pause(pause_s)
        if (await self._ask("sessions", site, f"EXISTS {session.key}")).reply == 1:
            await self._save(session, site)

    async def _log_out(self, session, site, pause_s):
        await self._pause(pause_s)
        session.logout = await self._ask("sessions", site, f"DEL {session.key}")
        self._history.counts[f"logouts where deletes {self._plan.deletes}"] += 1
        if self._rng.random() < 0.3:
            await self._pause(pause_s)
            await self._save(session, self._rng.choice((site, self._site())), is_login=True)

    async def _save(self, session, site, *, is_login=False):
        self._items += 1
        key, item = session.key, f"v{self._items}"
        line = f"HSET {key} {item} 1" if session.is_hash else f"SET {key} {item} EX 600"
        style = "multi" if is_login or session.is_hash else self._rng.choice(("plain", "xx"))
        if style == "multi":
            request = await self._ask("sessions", site, "MULTI", f"EXISTS {key}", line, "EXEC")
            has_found = bool(request.reply[0]) if request.is_acknowledged else None
        elif style == "xx":
            request, has_found = await self._ask("sessions", site, f"{line} XX"), True
        else:
            request, has_found = await self._ask("sessions", site, line), None
        if request.reply is not None:
            session.saves.append(_Save(request, item, has_found))

    async def judge(self):
        for session in self._sessions:
            key = session.key
            for read in await self._history.last_reads(
                f"HKEYS {key}" if session.is_hash else f"MGET {key}"
            ):
                shown = set(read.reply) - {None}
                for save in session.saves:
                    if save.item in shown and self._is_ended(session, save):
                        text = f"{read}, after {session.logout}, from {save.request}"
                        self._history.broken("logout", text, key)
                    if not shown and self._must_live(session, save):
                        text = f"{read}, after {session.logout}, without {save.request}"
                        self._history.broken("login", text, key)

    def _is_ended(self, session, save):
        history, logout, [login, *later] = self._history, session.logout, session.saves
        if not save.request.may_count:
            return True
        if logout is None or not logout.is_acknowledged:
            return False
        if history.must_know(logout, save.request):
            return True
        if self._plan.deletes != "win":
            return False
        # A plain SET follows a read that found the key, so only the logout can have removed it.
        anew = [
            one.request
            for one in later
            if one.has_found is False
            or (one.has_found is None and not one.request.is_acknowledged)
            or (one.has_found is None and history.may_know(one.request, logout))
        ]
        if any(history.may_know(one, other) for one in (logout, save.request) for other in anew):
            return False
        return logout.reply == 1 or login.request.is_before_by_clocks(logout)

    def _must_live(self, session, save):
        history, logout, request = self._history, session.logout, save.request
        if not request.is_acknowledged:
            return False
        if logout is None or not logout.may_count:
            return True
        if save is session.saves[0]:
            if logout.reply != 0:
                return False
        elif save.has_found is not False:
            return False
        is_heard = history.must_know(request, logout)
        if is_heard or self._plan.deletes != "win":
            return is_heard or logout.reply == 0
        # The new key does not carry the record of the delete. An update that finds it beside the
        # old one makes one key of them, which the delete ends (promises.md, "Regions").
        if history.may_know(logout, request) or any(
            history.may_know(one.request, request) and not history.must_know(one.request, logout)
            for one in session.saves
            if one is not save
        ):
            return False
        return logout.reply == 1 or logout.is_before_by_clocks(request)


class Renewals(Application):
    """Sessions with a short TTL, which one site renews for a while and then takes away."""

    async def run(self):
        self._kept = []
        await self._spawn(4.0, self._story)

    async def _story(self, key):
        history, site, ttl_s = self._history, self._site(), self._plan.ttl_s
        ttl_ms, until_s = round(1000 * ttl_s), history.now_s() + self._rng.uniform(2, 20)
        last = await self._ask("renewals", site, f"SET {key} v PX {ttl_ms}")
        while last.is_acknowledged and last.reply:
            await self._pause(ttl_s / 3)
            is_last = history.now_s() > until_s or self._is_over()
            line = f"GETEX {key} " + ("PERSIST" if is_last else f"PX {ttl_ms}")
            renewal = await self._ask("renewals", site, line)
            is_in_time = renewal.ended_s < last.began_s + ttl_s - ERROR_S
            if renewal.reply is None and is_in_time and history.must_know(renewal, last):
                self._history.broken("renewal", f"{renewal}, after {last}", key)
            if is_last:
                self._kept += [(key, renewal)] * (renewal.reply == "v")
                return
            last = renewal

    async def judge(self):
        for key, renewal in self._kept:
            for read in await self._history.last_reads(f"GET {key}"):
                if read.reply is None:
                    self._history.broken("renewal", f"{read}, after {renewal}", key)
