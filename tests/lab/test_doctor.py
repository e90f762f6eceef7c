"""The lab's checks of the local machine."""

from pathlib import Path

import pytest

from chaos.clusters.local.packages import EXTRA_MODULES
from chaos.clusters.proxies.probes import PROBE_NAMES
from chaos.experiments.runner.doctor import check_machine
from tests.lab.conftest import NOWHERE

pytestmark = pytest.mark.chaos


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
