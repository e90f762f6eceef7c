"""Reports the keys of a dump that cannot be restored."""

from collections.abc import Mapping

from dynamo.commands.dump_requests import ProgressLine
from dynamo.commands.printing import as_one_line
from dynamo.core.consistent_buckets import require_single_object
from dynamo.core.dumps.buckets import consistent_types_of
from dynamo.core.dumps.contents import DumpHeader, DumpPage
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import decode_key, type_prefix
from dynamo.errors import BadRequest, CodecError


def print_omitted_keys(page: DumpPage, errors: Mapping[bytes, str]) -> None:
    """Name each key that was left out of a page, with its error if that is known."""
    for key in page.omitted or ():
        try:
            name = b"/".join(decode_key(key)).decode(errors="surrogateescape")
        except CodecError:
            name = repr(key)
        reason = errors.get(key, "it failed verification")
        ProgressLine.print_message(as_one_line(f"warning: the dump omits {name}: {reason}"))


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
