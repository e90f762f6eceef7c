"""The suggested command for installing an extra."""

import json
import shlex
from importlib import metadata

import pytest

from dynamo.process.installation import install_command_for_extra

GIT = {"vcs": "git", "commit_id": "abc"}


@pytest.mark.parametrize(
    ("origin", "wanted"),
    [
        ({"url": "file://HERE", "dir_info": {"editable": True}}, ["-e", "HERE[chaos]"]),
        ({"url": "file://HERE", "archive_info": {}}, ["HERE[chaos]"]),
        ({"url": "file://HERE/deleted.whl", "archive_info": {}}, ["dynamo-kv[chaos]"]),
        ({"url": "https://a/b.whl", "archive_info": {}}, ["dynamo-kv[chaos] @ https://a/b.whl"]),
        ({"url": "https://a/b", "vcs_info": GIT}, ["dynamo-kv[chaos] @ git+https://a/b@abc"]),
        ({"url": "file:///b", "vcs_info": GIT}, ["dynamo-kv[chaos] @ git+file://localhost/b@abc"]),
        (None, ["dynamo-kv[chaos]"]),
    ],
)
def test_install_command_uses_original_package_source(tmp_path, monkeypatch, origin, wanted):
    if origin:
        (tmp_path / "direct_url.json").write_text(json.dumps(origin).replace("HERE", str(tmp_path)))
    monkeypatch.setattr(metadata, "distribution", lambda _: metadata.PathDistribution(tmp_path))
    words = shlex.split(install_command_for_extra("chaos").replace(str(tmp_path), "HERE"))
    assert words[1:] == ["-m", "pip", "install", *wanted]
