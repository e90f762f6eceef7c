"""What the commands that measure a cluster have in common."""

import json
import re
import sys
from pathlib import Path

from dynamo.bench.summary import nearest_rank
from tests.support.processes import dynamo


def tell(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def percentile(values, percent):
    """The nearest-rank percentile, as `dynamo bench` calculates it."""
    return sorted(values)[nearest_rank(len(values), percent) - 1]


def memory_mb(pid):
    """What a process has allocated ("Anon"), and the pages of files that it has mapped ("File")."""
    found = re.findall(r"Rss(Anon|File):\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return {kind: int(kib) * 1024 / 1e6 for kind, kib in found}


async def bench(urls, *flags, **options):
    """The result of `dynamo bench` with these options, as in its JSON."""
    named = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
    async with dynamo("bench", "--json", "-", "--node", ",".join(urls), *flags, *named) as command:
        out, errors = await command.process.communicate()
        assert command.process.returncode == 0, errors.decode()
    return json.loads(out)["result"]
