"""Runs command lines against a fake node."""

import asyncio

from click.testing import CliRunner

from dynamo.cli import main


async def run(node, *words):
    """Run a command in a thread, because it blocks or runs an event loop of its own."""
    return await asyncio.to_thread(CliRunner(env={"DYNAMO_NODES": node.url}).invoke, main, words)
