"""Which files and directories every account can read."""

import tempfile
from pathlib import Path

import pytest

from dynamo.files.private_files import is_readable_by_others


@pytest.mark.parametrize(
    ("modes", "exposed"),
    [
        ((0o755, 0o755, 0o644), [True, True]),
        ((0o711, 0o711, 0o640), [True, False]),
        ((0o755, 0o770, 0o644), [False, False]),
        ((0o700, 0o755, 0o644), [False, False]),
    ],
)
def test_private_ancestor_directory_protects_contents(modes, exposed):
    with tempfile.TemporaryDirectory(dir="/tmp") as top:  # pytest's own directory is private
        paths = Path(top), Path(top, "data"), Path(top, "data/key")
        paths[1].mkdir()
        paths[2].touch()
        for path, mode in zip(paths, modes, strict=True):
            path.chmod(mode)
        assert [is_readable_by_others(path) for path in paths[1:]] == exposed
