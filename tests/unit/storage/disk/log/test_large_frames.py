"""Large values reach the log in pieces, with the same bytes as an ordinary frame."""

import os
import random

import msgspec
import pytest

from dynamo.core.encoding import spliced
from dynamo.core.sizes import SPLICED_BYTES_MIN
from dynamo.storage.disk.lmdb_store import CheckpointPosition
from dynamo.storage.disk.log.frames import BLOCK_BYTES, encode_body, encode_frame
from dynamo.storage.disk.log.log_files import LogWriter, create_log, read_log
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table

POSITION = CheckpointPosition(2, b"saltsalt")


@pytest.mark.parametrize("seed", range(24))
def test_frame_is_complete_wherever_its_first_write_ends(tmp_path, monkeypatch, seed):
    dice = random.Random(seed)
    batches = [[DeleteRow(Table.OBJECTS, b"small")]]
    for _ in range(2):
        value = dice.randbytes(dice.randrange(SPLICED_BYTES_MIN, 5 * SPLICED_BYTES_MIN))
        batches.append([PutRow(Table.OBJECTS, dice.randbytes(dice.randrange(1, 20)), value)])
    written_pieces = []

    def write_part(file, pieces, offset):
        written_pieces.extend(pieces)
        data = b"".join(pieces)
        size = dice.choice([1, len(pieces[0]), dice.randrange(len(data)), len(data)])
        return os.pwrite(file, data[:size], offset)

    monkeypatch.setattr(os, "pwritev", write_part)
    create_log(tmp_path, POSITION.salt)
    writer = LogWriter(tmp_path, POSITION, sync=False)
    writer.append(encode_body(batches))
    writer.close()

    log, _ = read_log(tmp_path, POSITION)
    ordinary = encode_frame(POSITION.salt, 2, BLOCK_BYTES, 0, msgspec.msgpack.encode(batches))
    assert log.content[BLOCK_BYTES : writer.end] == ordinary
    assert log.frames.batches == batches
    assert any(piece is value for piece in written_pieces)


def test_frame_may_have_more_pieces_than_one_system_call_accepts(tmp_path, monkeypatch):
    monkeypatch.setattr(spliced, "SPLICED_BYTES_MIN", 10)
    batches = [[PutRow(Table.OBJECTS, b"%d" % number, bytes(10)) for number in range(600)]]
    body = spliced.encode_spliced(batches)
    assert len(body.pieces) > 1024
    create_log(tmp_path, POSITION.salt)
    writer = LogWriter(tmp_path, POSITION, sync=False)
    writer.append(body)
    writer.close()

    log, _ = read_log(tmp_path, POSITION)
    assert log.frames.batches == batches
