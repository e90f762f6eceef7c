"""Creates users for tests of Redis authentication."""

from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import OF_CLUSTER, Grant, Permission

GET, PUT, DELETE = Permission.GET, Permission.PUT, Permission.DELETE


async def user(at, name, permissions=(), bucket="0", **change):
    """The name and password of a new user."""
    grants = [
        Grant(one) if one in OF_CLUSTER else Grant(one, "redis", bucket) for one in permissions
    ]
    made = await at.api.users.create(name, UserChange(grant=grants, **change))
    return name, made.password
