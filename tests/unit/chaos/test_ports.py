"""Allocation of free ports."""

import socket
import subprocess
import sys
from itertools import pairwise

import pytest

from chaos.clusters.local import ports
from chaos.clusters.local.ports import free_base_port, free_ports, is_port_free
from chaos.errors import MeshError


def test_free_ports_returns_distinct_ports_and_honors_avoid() -> None:
    first = free_ports(40)
    assert len(set(first)) == 40
    assert all(port < 32_768 for port in first)
    assert not set(free_ports(40, avoid=first)) & set(first)


def test_listening_port_is_not_free() -> None:
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        assert not is_port_free(port)
    assert is_port_free(port)


def test_free_base_port_leaves_room_for_both_ranges() -> None:
    base_port = free_base_port(5)
    assert all(is_port_free(base_port + i + offset) for i in range(5) for offset in (0, 1000))


def test_port_exhaustion_raises_mesh_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "is_port_free", lambda _: False)
    with pytest.raises(MeshError, match="cannot find 3 free ports"):
        free_ports(3)
    with pytest.raises(MeshError, match="cannot find 3 consecutive free ports"):
        free_base_port(3)


def test_ports_are_reused_but_not_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "is_port_free", lambda _: True)
    given = [free_ports(500) for _ in range(40)]
    for first, second in pairwise(given):
        assert not set(first) & set(second), "who got these may not listen yet"


def test_reserved_ports_are_not_given_to_other_processes():
    base_port = free_base_port(3)
    ours = {*free_ports(100), base_port, base_port + 1000}
    program = (
        "from chaos.clusters.local.ports import *\n"
        "for _ in range(400): print(*free_ports(100), base := free_base_port(3), base + 1000)"
    )
    output = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60)
    assert not ours & set(map(int, output.split()))
