"""Client programs behave as they did with earlier releases."""

import subprocess
import sys

import pytest

from tests.compatibility.versions import ROOT
from tests.support.releases import RELEASES

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(3000)]


@pytest.fixture
def compare(tmp_path_factory):
    cache = tmp_path_factory.getbasetemp() / "release-outcomes"
    command = [sys.executable, "-m", "tests.compatibility", "--cache", cache]
    return lambda *options: subprocess.run(
        [*command, *options], cwd=ROOT, stdout=subprocess.PIPE, text=True
    )


def test_every_difference_from_a_release_corrects_a_wrong_result(compare):
    comparison = compare()
    assert comparison.returncode == 0, comparison.stdout


def test_comparison_reports_the_known_breaks_of_0_8_0(compare):
    comparison = compare(
        "--suite=programs", "--release=0.7.0", f"--candidate={RELEASES['0.8.0'].commit}"
    )
    assert comparison.returncode == 1
    for step in (
        "serializers: put email",
        "codec_reads_metadata: update",
        "migration: backfill",
        "two_primaries_down: default DELETE a missing key",
    ):
        assert f"DIFFERS from 0.7.0: {step}\n" in comparison.stdout


def test_comparison_reports_the_known_breaks_of_0_9_0(compare):
    comparison = compare("--release=0.8.0", f"--candidate={RELEASES['0.9.0'].commit}")
    steps = [
        "commands: dump with a node down",
        "commands: restore",
        "concurrency: siblings busy key",
    ]
    if sys.version_info < (3, 12):  # later versions of asyncio.wait_for keep the cancellation
        steps.append("concurrency: consistent cancellation")
    for step in steps:
        assert f"DIFFERS from 0.8.0: {step}\n" in comparison.stdout
