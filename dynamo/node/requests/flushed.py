"""Makes a request again if its bucket was flushed meanwhile (`core/generations.py`).

What the first attempt has written is flushed, so a write does not count twice. The second attempt
is a job of its own, because late replies to the first still use that one's key and state.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from msgspec.structs import replace

from dynamo.core.generations import Generations
from dynamo.core.quorum import Conflicts
from dynamo.errors import DynamoError
from dynamo.node.requests.job import AnyJob, Job
from dynamo.node.requests.writes.version_generator import Store

_FIELDS: Final = Job.__struct_fields__
_REQUEST_FIELDS: Final = _FIELDS[: _FIELDS.index("on_done")]
_RESULT_FIELDS: Final = _FIELDS[_FIELDS.index("error") :]

_OnDone = Callable[[AnyJob], None]


def retry_flushed(generations: Generations, ending: Iterable[AnyJob]) -> None:
    """Let those of these jobs whose generation has passed go on in the current one.

    A forwarded job is made again by its sender.
    """
    for job in ending:
        if job.on_done and job.forwarded is None and not generations.is_current(job.encoded):
            job.on_done = partial(_retry, generations, job.on_done)


def _retry(generations: Generations, on_done: _OnDone, first: AnyJob) -> None:
    again: AnyJob = Job(*(getattr(first, name) for name in _REQUEST_FIELDS))
    again.encoded, again.owner = generations.encode(first.key), first.owner
    if isinstance(change := first.change, Store):
        again.change = change = replace(change, key=again.encoded)
        if first.session and change.conflicts is not Conflicts.SIBLINGS:
            change.context = first.session.covering(again.encoded, change.context)
    elif change is not None and first.session:
        again.known = first.session.covering(again.encoded, {})
    first.on_done = on_done
    again.begin(partial(_conclude, first))


def _conclude(first: AnyJob, again: AnyJob) -> None:
    if first.change is not None and isinstance(again.error, DynamoError):
        # Until the flush, others may have read what the first attempt has written.
        again.error.definite &= getattr(first.error, "definite", False)
    for name in _RESULT_FIELDS:
        setattr(first, name, getattr(again, name))
    on_done, first.on_done = first.on_done, None
    if on_done is not None:
        on_done(first)
