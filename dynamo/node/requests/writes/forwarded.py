"""Takes the writes that peers forward to this node (`forwarding.py` sends them) as jobs."""

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from dynamo.core.codec import decode_context, decode_value
from dynamo.core.datatypes.operations import Update
from dynamo.core.datatypes.versions import pack, unpacker
from dynamo.core.ids import decode_key
from dynamo.core.quorum import N_MAX, Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.receipts import encode_receipt
from dynamo.errors import DynamoError, NotReady, OutcomeUnknown, Overloaded, ProtocolError
from dynamo.node.part import Asked, Handlers, Part
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.job import AnyJob, Job
from dynamo.node.requests.tracing import Trace
from dynamo.node.requests.updates.updater import quorums_for
from dynamo.node.requests.writes.version_generator import Store
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate, PutDone, UpdateDone

AT_WORK_MAX: Final = 10_000

_unpack_update = unpacker(Update, "an update")


class ForwardedWrites(Part):
    """Coordinates the writes of peers.

    Attributes:
        at_work: the writes that have not been answered yet.
    """

    def __init__(
        self, env: Environment, begins: Callable[[AnyJob], None], is_serving: Callable[[], bool]
    ) -> None:
        self._env = env
        self._begins = begins
        self._is_serving = is_serving
        self.at_work = 0

    def handlers(self) -> Handlers:
        return {ForwardPut: self._begin, ForwardUpdate: self._begin}

    def _begin(self, request: ForwardPut | ForwardUpdate, asked: Asked) -> None:
        if not self._is_serving():
            raise NotReady(f"{self._env.me} has not joined yet")
        if self.at_work >= AT_WORK_MAX:
            raise Overloaded(f"{self.at_work} forwarded writes are under way, which is the most")
        numbers, encoded = request.quorum, request.key
        if len(numbers) != 6 or not 0 < numbers[0] <= N_MAX:
            raise ProtocolError(f"{numbers!r:.80} is not a valid write quorum")
        trace = Trace(self._env.stopwatch_s) if request.trace else None
        job = Job(self._begins, self._reply, decode_key(encoded), encoded, asked.deadline_s, trace)
        job.write, job.forwarded, job.is_counted = _write(*numbers), (asked.node, request), False
        if isinstance(request, ForwardPut):
            decode_value(request.value)
            context = decode_context(request.context) if request.context else {}
            job.change = Store(encoded, request.value, context, _conflicts(request.policy))
            job.return_state = request.return_state
        else:
            job.change = update = _unpack_update(request.update)
            job.known = decode_context(request.known) if request.known else None
            read = _read(job.write.n, request.r, request.pr, job.write.sloppy)
            job.read, job.write = quorums_for(update, read, job.write)
            job.mode = self._env.modes.of(job.key, update, job.read, job.write)
            job.is_ordered = job.mode.needs_term
        job.begin(partial(self._respond, asked))
        self.at_work += 1

    def _reply(self, job: AnyJob) -> PutDone | UpdateDone:
        receipt = "" if job.trace is None else encode_receipt(job.trace.receipt())
        if not isinstance(job.change, Store):
            return UpdateDone(job.acks, pack(job.results), job.clock, receipt)
        is_sent = job.return_state and len(job.written) <= self._env.state_bytes_max
        return PutDone(job.acks, job.written if is_sent else b"", receipt)

    def _respond(self, asked: Asked, job: AnyJob) -> None:
        self.at_work -= 1
        try:
            asked.respond(job.result())
        except DynamoError as error:
            if job.trace is not None:
                job.trace.attach_to(error)
            asked.respond(error.with_traceback(None))  # its frames hold the value, in a cycle
        except Exception:
            asked.respond(OutcomeUnknown(f"{self._env.me} failed to coordinate the write"))
            raise


@lru_cache(maxsize=64)
def _write(n: int, w: int, pw: int, dw: int, node_confirms: int, sloppy: int) -> WriteQuorum:
    return WriteQuorum(n=n, w=w, pw=pw, dw=dw, node_confirms=node_confirms, sloppy=bool(sloppy))


@lru_cache(maxsize=64)
def _read(n: int, r: int, pr: int, sloppy: bool) -> ReadQuorum:
    return ReadQuorum(n=n, r=r, pr=pr, sloppy=sloppy)


def _conflicts(number: int) -> Conflicts:
    try:
        return Conflicts(number)
    except ValueError as error:
        raise ProtocolError(f"{number} is not a conflict policy") from error
