"""Changes the properties of buckets."""

from collections.abc import Awaitable, Callable, Mapping

from dynamo.core.ids import BUCKET_BYTES_MAX, Bucket
from dynamo.errors import BadRequest
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.publishing import Publisher

Resize = Callable[[Bucket], Awaitable[None]]


class BucketProperties:
    """Changes the properties of buckets, and publishes the changes."""

    def __init__(self, view: ClusterView, publisher: Publisher, resize: Resize) -> None:
        """Change nothing yet.

        Args:
            view: the cluster.
            publisher: publishes the changes.
            resize: called before a bucket gets another number of replicas.
        """
        self._resize = resize
        self._view = view
        self._publisher = publisher

    async def change(self, bucket: Bucket, changes: Mapping[str, object]) -> None:
        """Change properties of a bucket.

        Raises:
            BadRequest: the changes are not valid.
            OutcomeUnknown: the change is not on this node's disk yet, but is in effect. Or it is to
                change the number of replicas, and no majority of the members can be reached.
        """
        if len(bucket.bucket) > BUCKET_BYTES_MAX:
            raise BadRequest(
                f"a bucket has 1 to {BUCKET_BYTES_MAX} bytes, got {len(bucket.bucket)}"
            )
        book = self._view.properties
        before = book.of(bucket)
        fact = book.changed(bucket, changes, self._view.me)
        if before is not None and changes.get("n_val", before.n_val) != before.n_val:
            await self._resize(bucket)
            # From here to `learn` without a pause, so that the resize is still in effect.
            fact = book.changed(bucket, changes, self._view.me)
        await self._publisher.publish(fact)

    async def reset(self, bucket: Bucket) -> None:
        """Reset a bucket to the properties of its type.

        Raises:
            OutcomeUnknown: as for `change`.
        """
        book = self._view.properties
        before, defaults = book.of(bucket), book.of(Bucket(bucket.bucket_type, b""))
        if before is not None and defaults is not None and before.n_val != defaults.n_val:
            await self._resize(bucket)
        fact = book.reset(bucket, self._view.me)
        if fact is not None:
            await self._publisher.publish(fact)
