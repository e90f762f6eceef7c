"""Reports the keys of a dump that cannot be restored, and the writes that it may lack."""

from collections.abc import Mapping

from dynamo.commands.printing import as_one_line
from dynamo.commands.progress import ProgressLine
from dynamo.core.buckets.property_audit import describe_bucket
from dynamo.core.consistent_buckets import require_single_object
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import decode_key, type_prefix
from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules.bucket_entries import consistent_types_of
from dynamo.features.dumps.rules.contents import DumpGaps, DumpHeader, DumpPage


def print_omitted_keys(page: DumpPage, errors: Mapping[bytes, str]) -> None:
    """Name each key that was left out of a page, with its error if that is known."""
    for key in page.omitted or ():
        try:
            name = b"/".join(decode_key(key)).decode(errors="surrogateescape")
        except CodecError:
            name = repr(key)
        reason = errors.get(key, "it failed verification")
        ProgressLine.print_message(as_one_line(f"warning: the dump omits {name}: {reason}"))


def print_gaps(gaps: DumpGaps) -> None:
    """Name the nodes that a dump was taken without, and the buckets that may lack writes."""
    if gaps.nodes:
        warning = (
            f"warning: the dump was taken without {', '.join(gaps.nodes)} (down, damaged or out of"
            " date), so it may lack writes and deletes that used a low quorum, such as w=1; keep"
            " the last complete dump"
        )
        ProgressLine.print_message(as_one_line(warning))
    if gaps.may_split_transactions:
        ProgressLine.print_message("warning: the dump may hold only part of some transactions")
    for name in gaps.buckets:
        warning = f"warning: {describe_bucket(name)} may lack acknowledged writes in this dump"
        ProgressLine.print_message(as_one_line(warning))


class ConsistentKeyChecker:
    """Finds keys with siblings or a data type from before their bucket type became consistent.

    A dump with such a key is valid, but restores only into a type that is not consistent.

    Attributes:
        problem: the first such key and the reason; "" if there is none.
    """

    def __init__(self, header: DumpHeader) -> None:
        self.problem = ""
        self._prefixes = tuple(map(type_prefix, consistent_types_of(header)))
        self._began_at_ms = header.began_at_ms

    def check_page(self, page: DumpPage) -> None:
        """Check a page that `DumpVerifier` has accepted."""
        for key, state in zip(page.keys, page.states, strict=True):
            if key.startswith(self._prefixes) and not self.problem:
                try:
                    require_single_object(decode_siblings(state), self._began_at_ms)
                except BadRequest as error:
                    name = b"/".join(decode_key(key)).decode(errors="backslashreplace")
                    self.problem = f"{name!r}: {error}"
