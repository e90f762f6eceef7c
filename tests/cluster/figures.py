"""What the commands that measure a cluster have in common."""

import json
import sys

from tests.cluster.harness import dynamo


def tell(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


async def bench(urls, *flags, **options):
    """The result of `dynamo bench` with these options, as in its JSON."""
    named = [f"--{name.replace('_', '-')}={value}" for name, value in options.items()]
    async with dynamo("bench", "--json", "-", "--node", ",".join(urls), *flags, *named) as command:
        out, errors = await command.process.communicate()
        assert command.process.returncode == 0, errors.decode()
    return json.loads(out)["result"]
