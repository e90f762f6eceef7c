"""Wrong rules for keeping an actor across a restart."""

from unittest.mock import AsyncMock, patch

from dynamo.node.assembly.assembly import NodeAssembly
from dynamo.node.stores.actor_tickets import ActorKeeper, ActorTokenHolder
from dynamo.rpc.messages.membership import ActorTokenVerdict
from dynamo.storage.actor_ticket import ActorTicket, ticket_row
from dynamo.storage.engine import PutRow
from dynamo.storage.objects import ObjectStore
from dynamo.storage.tables import Table
from tests.planted.replacing import replaced


def trusts_the_disk_alone():
    return patch.object(ActorKeeper, "_is_confirmed", AsyncMock(return_value=True))


def confirms_a_token_twice():
    def redeem(holder, request, asked):
        asked.respond(ActorTokenVerdict(holder._tokens.get(asked.node) == request.token))

    return patch.object(ActorTokenHolder, "_redeem", redeem)


def does_not_compare_tokens():
    def redeem(holder, _request, asked):
        asked.respond(ActorTokenVerdict(holder._tokens.pop(asked.node, None) is not None))

    return patch.object(ActorTokenHolder, "_redeem", redeem)


def stores_tokens_on_disk():
    def wrong(all_parts):
        def with_stored_tokens(node):
            parts = all_parts(node)
            [holder] = [part for part in parts if isinstance(part, ActorTokenHolder)]
            holder._tokens = _StoredTokens(node.stores.engine)
            return parts

        return with_stored_tokens

    return replaced(NodeAssembly, "_all_parts", wrong)


class _StoredTokens:
    def __init__(self, engine):
        self._engine = engine

    def get(self, node):
        return self._engine.get(Table.META, node.encode())

    def __setitem__(self, node, token):
        self._engine.commit([PutRow(Table.META, node.encode(), token)], lambda _error: None)

    def __delitem__(self, node):
        self[node] = b"redeemed"


def writes_the_ticket_before_commits_end():
    async def store_ticket(keeper):
        if keeper._deposit and (actor := keeper._dots.retire_actor()):
            ticket = ActorTicket(*keeper._deposit, keeper._start, actor, [])
            keeper._engine.commit([ticket_row(ticket)], lambda _error: None)

    return patch.object(ActorKeeper, "store_ticket", store_ticket)


def forgets_dropped_objects():
    def retire_actor(objects):
        retired = objects.dot_generator.retire_actor()
        return None if objects._pending else retired

    return patch.object(ObjectStore, "retire_actor", retire_actor)


def ignores_the_lineage():
    return patch.object(ActorKeeper, "_is_usable", lambda *_: True)
