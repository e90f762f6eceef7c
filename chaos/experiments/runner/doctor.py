"""Checks that this machine can run the lab: packages, ports, Toxiproxy, and each kind of fault."""

import platform
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import Final

from chaos.checkers.recordings.recording import SelfTestResult
from chaos.clusters.local.packages import EXTRA_MODULES, missing_packages
from chaos.clusters.local.ports import free_base_port, free_ports
from chaos.clusters.proxies.probes import run_probes
from chaos.clusters.proxies.toxiproxy.install import LinePrinter, find_or_install, open_server
from chaos.clusters.proxies.toxiproxy.server import VERSION
from chaos.errors import LabError, MeshError, ServerMissing
from dynamo.version import VERSION as STORE_VERSION

_NODES: Final = 5
_LINKS: Final = 60


async def check_machine(say: LinePrinter) -> tuple[SelfTestResult, ...]:
    """Run all checks. Installs Toxiproxy if it is missing, and reports each step to `say`."""
    return (*_packages(), _ports(), *await _toxiproxy(say))


def _packages() -> tuple[SelfTestResult, ...]:
    versions = {"Python": platform.python_version(), "dynamo": STORE_VERSION}
    missing = missing_packages()
    versions |= {package: version(package) for package in EXTRA_MODULES if package not in missing}
    return tuple(
        SelfTestResult(name=name, passed=True, description=description)
        for name, description in versions.items()
    )


def _ports() -> SelfTestResult:
    try:
        ports = free_ports(_LINKS)
        base_port = free_base_port(_NODES)
    except MeshError as error:
        return SelfTestResult(name="ports", passed=False, description=str(error))
    description = (
        f"{_LINKS} link ports starting at {ports[0]}, ports for {_NODES} nodes starting at"
        f" {base_port}"
    )
    return SelfTestResult(name="ports", passed=True, description=description)


async def _toxiproxy(say: LinePrinter) -> tuple[SelfTestResult, ...]:
    try:
        found = await find_or_install(say)
    except ServerMissing as error:
        return (SelfTestResult(name="Toxiproxy", passed=False, description=str(error)),)
    place = f"{found.description}, {found.how}"
    try:
        with tempfile.TemporaryDirectory() as directory:
            async with open_server(found, Path(directory)) as (api, its_version):
                probes = await run_probes(api)
    except LabError as error:
        return (SelfTestResult(name="Toxiproxy", passed=False, description=f"{place}: {error}"),)
    known = "" if its_version == VERSION else f" (the lab was tested with {VERSION})"
    description = f"{its_version}{known}: {place}"
    return (SelfTestResult(name="Toxiproxy", passed=True, description=description), *probes)
