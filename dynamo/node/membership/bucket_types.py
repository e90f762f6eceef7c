"""Creates and activates bucket types. A type is activated only after every node knows it.

A node that used a type unknown to others would store keys whose number of replicas and conflict
policy the others do not know. Before a node activates a type, therefore, every node of the cluster
must confirm that it has this version of the type on disk. A node that is down prevents this,
because it might return without the type. Nodes that join at the same time are not missed: each
confirmation lists all members that its node knows, and a joining node serves only after a node that
knows it has sent it all gossip records (`node/membership/cluster_joiner.py`).

Two nodes may activate a type at the same time. Each needs the other's confirmation, and a node that
has activated a version rejects all other versions. A type therefore has only one set of properties
once it is in use.

Re-creating a type that is not active yet also requires all confirmations, including one from any
node that is activating the old version. That node abandons the activation if it is asked before the
activation is stored, and rejects the request if it is asked later. An acknowledged creation is
therefore never lost to an activation of the old version.
"""

import asyncio
import logging
from collections.abc import Mapping

from dynamo.core.buckets.bucket_types import decode_type, type_gossip_record_name
from dynamo.core.buckets.property_rules import coerce_properties, with_type_defaults
from dynamo.core.cluster.gossip_records import (
    TYPE,
    GossipRecord,
    decode_gossip_record,
    encode_gossip_record,
)
from dynamo.core.cluster.membership import member_gossip_record_name
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.reports.bucket_types import TypeStatus
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown, ProtocolError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.property_checks import check_activation
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Handlers, Part
from dynamo.rpc.messages.membership import BucketTypeReply, StoreBucketType
from dynamo.rpc.peers import Peers
from dynamo.rpc.server import Respond

log = logging.getLogger(__name__)

CONFIRM_S_MAX = 3.0
"""Time limit for one confirmation. The node has to store a few hundred bytes."""

ASK_S_MAX = 8.0
"""Time limit for all confirmations, including those of nodes that become known meanwhile."""


class BucketTypeManager(Part):
    """Creates and activates bucket types, and confirms types of other nodes."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        gossip_records: GossipRecordStore,
        peers: Peers,
        gossip: Gossip,
        publisher: GossipRecordPublisher,
    ) -> None:
        self._type_defaults = ctx.cluster.type_defaults
        self._view = view
        self._publisher = publisher
        self._gossip_record_store = gossip_records
        self._gossip = gossip
        self._peers = peers
        self._tasks = ctx.tasks
        self._types_being_activated: set[bytes] = set()

    def handlers(self) -> Handlers:
        return {
            StoreBucketType: lambda request, incoming: self._tasks.spawn(
                self.store_and_confirm_type(request, incoming.respond), f"type for {incoming.node}"
            )
        }

    @property
    def defaults(self) -> Mapping[str, object]:
        """The properties of a new type that sets none."""
        return with_type_defaults(coerce_properties(self._type_defaults)[0])

    def activity_by_type(self) -> Mapping[bytes, bool]:
        """All types by name, and whether each is active. The default type is first."""
        return self._view.properties.active_flag_by_type()

    async def create(self, name: bytes, given: Mapping[str, object]) -> None:
        """Create a type, or re-create one that is not active yet.

        Raises:
            BadRequest: the type is not valid or is active, there are too many types, or another
                node created it again meanwhile.
            NotReady: this node is activating the type.
            OutcomeUnknown: the type was created again, but another node may be activating the old
                version; or the type is not on this node's disk yet.
        """
        registry = self._view.properties
        is_anew = self._view.gossip_records.get(type_gossip_record_name(name)) is not None
        record = registry.type_creation_gossip_record(
            name, {**self._type_defaults, **given}, self._view.me
        )
        self.check_not_activating(record)
        await self._publisher.publish(record)
        if is_anew:
            await self._wait_for_confirmations(record)

    async def _wait_for_confirmations(self, record: GossipRecord) -> None:
        """Ask all nodes to confirm a bucket type, so that none activates an older record."""
        unconfirmed = await self.ask_to_confirm(record)
        if unconfirmed and not self._is_activated_meanwhile(record):
            unknown = OutcomeUnknown(
                "the bucket type was recreated, but some nodes have not confirmed the change."
                f" {_listed(unconfirmed)}. One of these nodes may be activating the old version;"
                " check the type again"
            )
            unknown.acks = 1 + len(self._view.peers() - unconfirmed.keys())
            raise unknown

    async def activate(self, name: bytes) -> bool:
        """Activate a new or closing type on all nodes. Returns False if it was already active.

        Raises:
            BadRequest: there is no such type, a node has not confirmed it, or it contradicts
                stored properties or shares.
            StorageError: it could not be stored on this node's disk.
        """
        registry = self._view.properties
        if is_new := not self._is_active(name):
            await self._activate(name)
        if registry.is_type_created_at_run_time(name):
            # The caller may use the type through any node next. If another caller activated it,
            # that activation may not have reached them all yet.
            await self._publisher.publish(
                registry.created_type_gossip_record(name), peers_max=GOSSIP_RECORDS_MAX
            )
        return is_new

    async def _activate(self, name: bytes) -> None:
        registry = self._view.properties
        record = registry.created_type_gossip_record(name)
        await self._gossip_record_store.save_durably(record.name)
        unconfirmed = await self.ask_to_confirm(record)
        if self._is_activated_meanwhile(record):
            return
        if unconfirmed:
            raise BadRequest(
                f"{name.decode()} cannot be activated yet because some nodes have not confirmed"
                f" it. {_listed(unconfirmed)}. Start these nodes, or remove any that are"
                " permanently lost"
            )
        # Store the activation before the type is used. Otherwise a crash could forget it, and a
        # type that already has keys could be created again with other properties.
        activation = registry.type_activation_gossip_record(name, self._view.me)
        check_activation(self._view, name, activation)
        self._types_being_activated.add(record.name)
        try:
            await self._gossip_record_store.write(activation)
        finally:
            self._types_being_activated.discard(record.name)
        if self._is_activated_meanwhile(record):
            return
        log.info("bucket type activated", extra={"bucket_type": name.decode()})
        self._view.merge_gossip_record(activation)

    def _is_activated_meanwhile(self, record: GossipRecord) -> bool:
        """Whether another node has activated this version of the type meanwhile.

        Raises:
            BadRequest: the type now has a different version, which this node may have confirmed.
        """
        newest = self._view.gossip_records.get(record.name)
        if newest == record:
            return False
        if newest is not None and (active := decode_type(newest)).active:
            if active.given == decode_type(record).given:
                return True
            raise BadRequest(
                "the bucket type is already active with different properties; review its properties"
            )
        raise BadRequest(
            "the bucket type was recreated concurrently, or removed; review its properties and"
            " activate it again"
        )

    async def status(self, name: bytes) -> TypeStatus | None:
        """The status of a bucket type; None if it does not exist.

        A type that is not active yet is also sent to all nodes, to learn which cannot confirm it.
        """
        registry = self._view.properties
        unconfirmed: Mapping[NodeId, str] = {}
        if not self._is_active(name) and registry.is_type_created_at_run_time(name):
            unconfirmed = await self.ask_to_confirm(registry.created_type_gossip_record(name))
        properties = registry.properties_even_if_inactive(Bucket(name, b""))
        if properties is None:
            return None
        return TypeStatus(
            name=name.decode("utf-8", "surrogateescape"),
            active=self._is_active(name),
            created=registry.is_type_created_at_run_time(name),
            unaware=unconfirmed,
            props=properties.reported,
        )

    def _is_active(self, name: bytes) -> bool:
        registry = self._view.properties
        has_buckets = registry.properties_of(Bucket(name, b"")) is not None
        return has_buckets and not registry.is_type_closing(name)

    # -- confirmations ---------------------------------------------------------------------------

    async def ask_to_confirm(self, record: GossipRecord) -> dict[NodeId, str]:
        """Ask all other nodes to confirm a type. Returns those that did not, with the reasons."""
        asked: dict[NodeId, str | None] = {}
        deadline_s = asyncio.get_running_loop().time() + ASK_S_MAX
        while waiting := sorted(self._view.peers() - asked.keys()):
            left_s = deadline_s - asyncio.get_running_loop().time()
            if left_s <= 0:
                return dict.fromkeys(waiting, "timed out before the node could be contacted")
            answers = await asyncio.gather(
                *(self._refusal(node, record, min(left_s, CONFIRM_S_MAX)) for node in waiting)
            )
            asked |= zip(waiting, answers, strict=True)
        there = self._view.peers()
        return {node: why for node, why in asked.items() if why is not None and node in there}

    async def _refusal(self, node: NodeId, record: GossipRecord, timeout_s: float) -> str | None:
        """Ask a node to confirm a type. Returns the reason if it does not, otherwise None."""
        try:
            held = await self._peers.call(
                node, StoreBucketType(encode_gossip_record(record)), timeout_s
            )
            if len(held.members) > GOSSIP_RECORDS_MAX:
                raise ProtocolError(f"{node} reported more than {GOSSIP_RECORDS_MAX} members")
            newest = decode_gossip_record(held.gossip_record)
            if newest.name == record.name:
                self._view.merge_gossip_record(newest)
            if not self._knows_members(held.members):
                await self._gossip.exchange(node, timeout_s)
            if not self._knows_members(held.members):
                return "reports members that this node does not know"
        except DynamoError as error:
            return str(error)
        return None if newest == record else "has a different version of the bucket type"

    def _knows_members(self, members: list[bytes]) -> bool:
        return all(self._view.gossip_records.get(name) is not None for name in members)

    async def store_and_confirm_type(self, request: StoreBucketType, respond: Respond) -> None:
        """Store the bucket type that a peer has sent, and confirm it to that peer."""
        try:
            respond(await self._store_and_confirm(decode_gossip_record(request.gossip_record)))
        except DynamoError as error:
            respond(error)
        except Exception:
            respond(OutcomeUnknown(f"{self._view.me} failed to confirm the bucket type"))
            raise

    async def _store_and_confirm(self, record: GossipRecord) -> BucketTypeReply:
        if record.name[:1] != TYPE:
            raise BadRequest("gossiped record is not a bucket type")
        self.check_not_activating(record)
        self._view.merge_gossip_record(record)
        await self._gossip_record_store.save_durably(record.name)
        newest = self._view.gossip_records.get(record.name)
        assert newest is not None, "the fact is not learnt"
        present = sorted(self._view.peers() | {self._view.me})
        return BucketTypeReply(
            encode_gossip_record(newest), [member_gossip_record_name(node) for node in present]
        )

    def check_not_activating(self, record: GossipRecord) -> None:
        """Reject a new version of a bucket type while this node is storing its activation."""
        if record.name in self._types_being_activated:
            raise NotReady(f"{self._view.me} is currently activating the bucket type")


def _listed(unconfirmed: Mapping[NodeId, str]) -> str:
    return "; ".join(f"{node}: {why}" for node, why in unconfirmed.items())
