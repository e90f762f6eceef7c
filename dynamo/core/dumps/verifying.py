"""The validation that `dynamo dump` and `dynamo restore` both apply to the pages of a dump."""

from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.dumps.contents import DumpPage
from dynamo.core.dumps.states import validate_states
from dynamo.core.dumps.tries import ChunkOrderChecker
from dynamo.errors import BadRequest, CodecError


class DumpVerifier:
    """Validates the pages of one dump in order. It retains no keys between pages."""

    def __init__(self) -> None:
        self._chunk_order = ChunkOrderChecker()

    def verify_page(self, page: DumpPage) -> None:
        """Raise `CodecError` if a restore would reject this page."""
        self._chunk_order.add(page)
        try:
            validate_states(page.keys, page.states, LEVEL_MAX)
        except BadRequest as error:
            raise CodecError(str(error)) from error
