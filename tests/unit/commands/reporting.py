"""Runs the commands for operators against a fake node."""

import asyncio

from click.testing import CliRunner

from dynamo.cli import main


async def run(line, *urls, columns=200):
    """Run a command in a thread, because it runs an event loop of its own."""
    arguments = [*line.split(), "--node", ",".join(urls)]
    runner = CliRunner(env={"COLUMNS": str(columns)})
    return await asyncio.to_thread(runner.invoke, main, arguments, catch_exceptions=False)


def words(done):
    return [line.split() for line in done.stdout.splitlines()]


def knows(node, count, *, level=13, **changes):
    """n1 knows so many members and a removed one. All advertise its address, as the samples do."""
    names = [f"n{i + 1}" for i in range(count)]
    members = [
        {
            "node": name,
            "state": "member" if name in names else "removed",
            "rpc": f"{name}.storage.eu-central.example.org:9098",
            "http": node.address,
            "zone": "",
            "tokens": 64,
            "opinion": "up",
            **changes.get(name, {}),
        }
        for name in (*names, "gone")
    ]
    known = {"node": "n1", "cluster": "c", "members": members}
    node.reports("/admin/members", known | {"level": level})
