"""Builds the states of large collections, for tests of what stores and carries them."""

from dynamo.core.chunks.edits import edit_trie
from dynamo.core.chunks.heads import (
    CHUNKED,
    TrieRoots,
    encode_head_body,
    root_chunk_ids_in_siblings,
)
from dynamo.core.chunks.workspace import ChunksInMemory, ChunkWorkspace
from dynamo.core.datatypes.content import Content, ContentNode, Kind, Text
from dynamo.core.datatypes.versions import pack
from dynamo.core.encoding.codec import encode_value
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY


def chunked_hash(fields, *, after=EMPTY, actor=b"builder1", leaf_bytes=64):
    """A state that replaces `after` by a hash with these fields, and all its chunks by their ids.

    Equal fields give equal chunks.
    """
    workspace = ChunkWorkspace(ChunksInMemory(), leaf_bytes)
    items = {name: pack(ContentNode((Text(actor, 1, 0, text),))) for name, text in fields.items()}
    body = encode_head_body(
        [TrieRoots(edit_trie(workspace, None, items))], pack([Content(Kind.HASH, ContentNode())])
    )
    seen = {**after.version_vector(), actor: after.version_vector().get(actor, 0) + 1}
    value = Value(body=body, content_type=CHUNKED, datatype_state=pack((seen, None)))
    state = after.write(actor, encode_value(value), after.version_vector(), 0)
    return state, workspace.new_chunks_under(root_chunk_ids_in_siblings(state))
