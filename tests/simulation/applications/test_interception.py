"""Nothing that a simulation replaces outlives it, whoever keeps it or puts it back."""

import copy
import os
import random
import socket
import sys
import threading
import time
from types import ModuleType
from unittest import mock

import pytest

from chaos.simulation.application import Application, application
from chaos.simulation.io_guard import GUARDED_SITES, RealIoError
from chaos.simulation.loop import simulate
from chaos.simulation.world import World, WorldOptions


def in_application(function, seed=0):
    async def main(loop):
        with application(World(loop, seed, WorldOptions(partitions=8))):
            return function()

    return simulate(main)


def in_seal(function):
    async def main(loop):
        return function()

    return simulate(main)


async def all_sites(loop):
    return [
        *GUARDED_SITES,
        *Application(World(loop, 0, WorldOptions(partitions=8))).socket_handlers(),
    ]


@pytest.fixture
def sites():
    """All that is replaced. It is put back exactly, whatever the test leaves."""
    sites = {(site.owner, site.name) for site in simulate(all_sites)}
    before = {(owner, name): vars(owner).get(name) for owner, name in sites}
    yield sorted(sites, key=str)
    for (owner, name), value in before.items():
        if value is not None:
            setattr(owner, name, value)
        elif name in vars(owner):
            delattr(owner, name)


def answering(answer):
    return lambda *_, **__: answer


@pytest.mark.parametrize("inside", [in_seal, in_application])
def test_saved_reference_to_patched_function_calls_original_after_simulation(sites, inside):
    with pytest.MonkeyPatch.context() as patch:
        for owner, name in sites:
            patch.setattr(owner, name, answering(name))
        kept = inside(lambda: [getattr(owner, name) for owner, name in sites])
        answers = [function() for function in kept]
    assert answers == [name for _, name in sites]


@pytest.mark.parametrize("inside", [in_seal, in_application])
def test_patch_undone_after_simulation_restores_real_behaviour(sites, inside):
    def patch_all():
        for owner, name in sites:
            patch.setattr(owner, name, getattr(owner, name))

    with pytest.MonkeyPatch.context() as patch:
        inside(patch_all)
    time.sleep(0)
    assert os.urandom(16) != os.urandom(16)
    assert random.Random().random() != random.Random().random()
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        assert super(socket.socket, sock).getsockname() == sock.getsockname() != ("127.0.0.1", 0)
    thread = threading.Thread()
    thread.start()
    thread.join()
    with pytest.raises(RealIoError):
        in_seal(lambda: time.sleep(0))


@pytest.mark.parametrize("inside", [in_seal, in_application])
def test_patch_undone_inside_simulation_stays_undone(sites, inside):
    for owner, name in [(time, "sleep"), (time, "time"), (random, "random"), (os, "urandom")]:
        real, patch = getattr(owner, name), mock.patch.object(owner, name, autospec=True)
        patch.start()
        inside(patch.stop)
        assert getattr(owner, name) is real


def test_patch_does_not_leak_into_next_run(sites):
    def read_then_patch():
        values = time.time(), time.monotonic(), random.random()
        for owner, name in [(time, "time"), (time, "monotonic"), (random, "random")]:
            patch.setattr(owner, name, answering(0))
        return values

    with pytest.MonkeyPatch.context() as patch:
        assert in_application(read_then_patch) == in_application(read_then_patch)


def test_saved_reference_to_patched_function_uses_current_simulation():
    sleep, urandom = in_seal(lambda: (time.sleep, os.urandom))
    sleep(0)
    with pytest.raises(RealIoError, match=r"time\.sleep"):
        in_seal(lambda: sleep(0))
    first, again, other = (in_application(lambda: urandom(8), seed) for seed in (1, 1, 2))
    assert first == again != other


def test_a_module_imported_in_a_simulation_works_after_it(monkeypatch):
    module = ModuleType("imported_late")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    source = "from time import sleep\nclass Waiter:\n    sleep = sleep"
    in_application(lambda: exec(source, vars(module)))
    module.Waiter().sleep(0)
    copy.deepcopy(module.sleep)(0)


def test_frozen_clock_is_reported_and_patches_are_undone():
    real = time.monotonic
    with (
        mock.patch("chaos.simulation.patched_stdlib.is_freezegun_active", return_value=True),
        pytest.raises(RealIoError, match="a frozen clock"),
    ):
        in_application(print)
    assert time.monotonic is real


def test_other_threads_keep_real_sockets_and_randomness():
    begin, seen = threading.Event(), []

    def outside():
        begin.wait()
        with socket.socket() as sock:
            sock.bind(("127.0.0.1", 0))
            seen.append((super(socket.socket, sock).getsockname()[1], random.Random().random()))

    for _ in range(2):
        begin.clear()
        thread = threading.Thread(target=outside)
        thread.start()
        in_application(lambda thread=thread: (begin.set(), thread.join()))
    assert all(port for port, _ in seen)
    assert seen[0][1] != seen[1][1]
