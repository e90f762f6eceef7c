"""The kinds of request, and the quorum that the manual promises for each."""

from tests.simulation.swarm.onset import workloads as onset


class WriteOne(onset.Siblings):
    """Requires one copy, and must be warned if the built-in `dw` is not met."""

    query = "?w=1"
    is_warned = False

    async def _exchange(self, request):
        reply = await super()._exchange(request)
        self.is_warned = "reduced-durability" in reply.headers.get("x-dynamo-warning", "")


class WriteAll(onset.Siblings):
    query = "?w=all"


WORKLOADS = (
    *(kind for kind in onset.WORKLOADS if kind is not onset.Session),
    WriteOne,
    WriteAll,
)


def replica_count(workload, plan):
    return plan.n if workload.bucket.bucket_type.decode() in onset.BUCKET_TYPES else 3


def required_replies(workload, request, n):
    """The quorum without which a request must fail. A delete may also need to read first."""
    if request.verb != "get" and isinstance(workload, WriteAll):
        return n
    if request.verb != "get" and isinstance(workload, WriteOne):
        return 1
    return n // 2 + 1


def promised_copies(workload, request, n):
    """How many copies the response to a workload's latest write stands for."""
    if isinstance(workload, WriteOne) and not workload.is_warned:
        return n // 2 + 1
    return required_replies(workload, request, n)
