"""The lab's checks of the local machine."""

import subprocess
import sys
from pathlib import Path

import pytest

from chaos.clusters.local.packages import EXTRA_MODULES
from chaos.clusters.proxies.probes import PROBE_NAMES
from chaos.experiments.runner.doctor import check_machine
from tests.lab.conftest import NOWHERE

pytestmark = [pytest.mark.chaos, pytest.mark.trial]


async def test_all_checks_pass_on_working_machine(
    toxiproxy_bin: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOXIPROXY_BIN", str(toxiproxy_bin))
    probes = await check_machine(print)
    assert [f"{probe.name}: {probe.description}" for probe in probes if not probe.passed] == []
    names = [probe.name for probe in probes]
    assert names == ["Python", "dynamo", *EXTRA_MODULES, "ports", "Toxiproxy", *PROBE_NAMES]
    descriptions = {probe.name: probe.description for probe in probes}
    assert descriptions["Toxiproxy"] == f"2.12.0: {toxiproxy_bin}, specified by $TOXIPROXY_BIN"


def test_doctor_checks_toxiproxy_without_the_chaos_extra(
    toxiproxy_bin: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOXIPROXY_BIN", str(toxiproxy_bin))
    program = (
        f"import runpy, sys; sys.modules.update(dict.fromkeys({[*EXTRA_MODULES.values()]}));"
        "runpy.run_module('chaos', run_name='__main__')"
    )
    output = subprocess.check_output([sys.executable, "-c", program, "doctor"], text=True)
    assert "with Toxiproxy 2.12.0" in output
    assert "[chaos]" in output


async def test_invalid_toxiproxy_binary_is_reported_with_its_output(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = tmp_path / "fake"
    fake.write_text("#!/bin/sh\necho I am something else\n")
    fake.chmod(0o755)
    monkeypatch.setenv("TOXIPROXY_BIN", str(fake))
    monkeypatch.setenv("TOXIPROXY_URL", NOWHERE)
    monkeypatch.setenv("PATH", "")
    monkeypatch.setenv("XDG_CACHE_HOME", str(fake))  # no directory, so nothing can be installed
    *_, last = await check_machine(print)
    assert (last.name, last.passed) == ("Toxiproxy", False)
    assert "I am something else" in last.description
    assert str(fake) in last.description
