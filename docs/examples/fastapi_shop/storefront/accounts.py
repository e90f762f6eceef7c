"""Usernames, which must be unique, and sessions, which must stay available."""

import secrets

from dynamo import JSON, TEXT, Client, ConditionFailed

SESSION_TTL_S = 30 * 60


class Accounts:
    """Customers and their sessions. A real shop would also store and check a password hash."""

    def __init__(self, client: Client) -> None:
        self._users = client.bucket("users", bucket_type="shop-consistent", codec=JSON)
        self._sessions = client.bucket("sessions", bucket_type="shop-sessions", codec=TEXT)

    async def sign_up(self, name: str) -> bool:
        """Claim a username, or return False if it is taken."""
        try:
            await self._users.put(name, {"name": name}, if_none_match=True)
        except ConditionFailed:
            return False
        return True

    async def log_in(self, name: str) -> str | None:
        """Return a new session token, or None if the user does not exist."""
        if not await self._users.get(name):
            return None
        token = secrets.token_urlsafe()
        await self._sessions.put(token, name, ttl_s=SESSION_TTL_S)
        return token

    async def log_out(self, token: str) -> None:
        """End a session before it expires."""
        await self._sessions.delete(token)

    async def find_customer(self, token: str) -> str | None:
        """Return the owner of a session, or None if the session has ended."""
        return (await self._sessions.get(token)).value
