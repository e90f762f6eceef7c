"""The validation that `dynamo dump` and `dynamo restore` both apply to the pages of a dump."""

import copy

from msgspec.structs import replace

from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules.contents import DumpPage
from dynamo.features.dumps.rules.states import validate_states
from dynamo.features.dumps.rules.tries import ChunkOrderChecker


class DumpVerifier:
    """Validates the pages of one dump in order. It retains no keys between pages."""

    def __init__(self) -> None:
        self._chunk_order = ChunkOrderChecker()

    def verify_page(self, page: DumpPage) -> None:
        """Raise `CodecError`, without advancing, if a restore would reject this page."""
        chunk_order = copy.copy(self._chunk_order)
        chunk_order.add(page)
        try:
            validate_states(page.keys, page.states)
        except BadRequest as error:
            raise CodecError(str(error)) from error
        self._chunk_order = chunk_order

    def omit_invalid_keys(self, page: DumpPage) -> tuple[DumpPage, dict[bytes, str]]:
        """Verify a page. Returns it without its invalid keys, and the error for each of those.

        A large collection is listed in `omitted` only on the page that holds its state.

        Raises:
            CodecError: the page is invalid even without those keys.
        """
        try:
            self.verify_page(page)
        except CodecError:
            errors = self._errors_by_key(page)
        else:
            return page, {}
        pairs = zip(page.keys, page.states, strict=True)
        rest = replace(
            page,
            keys=[key for key in page.keys if key not in errors],
            states=[state for key, state in pairs if key not in errors],
            pieces=[piece for piece in page.pieces if piece.key not in errors],
        )
        if omitted := [key for key in page.keys if key in errors]:
            rest = replace(rest, omitted=omitted, may_lack=True)
        self.verify_page(rest)
        return rest, errors

    def _errors_by_key(self, page: DumpPage) -> dict[bytes, str]:
        keys = [*(piece.key for piece in page.pieces), *page.keys]
        parts = {key: DumpPage([], [], page.cursor) for key in keys}
        for piece in page.pieces:
            parts[piece.key].pieces.append(piece)
        for key, state in zip(page.keys, page.states, strict=True):
            parts[key].keys.append(key)
            parts[key].states.append(state)
        trial = copy.copy(self)
        errors = {}
        for key, part in parts.items():
            try:
                trial.verify_page(part)
            except CodecError as error:
                errors[key] = str(error)
        return errors
