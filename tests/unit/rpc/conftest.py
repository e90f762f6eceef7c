"""Connections are tested on both loops that they run on in production."""

import asyncio

import pytest
import uvloop


@pytest.hookimpl(optionalhook=True)
def pytest_asyncio_loop_factories():
    return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


def pytest_itemcollected(item):
    """uvloop reads the machine's clock."""
    if hasattr(item, "callspec") and uvloop.new_event_loop in item.callspec.params.values():
        item.add_marker("slow")
