"""Has a release write the sample data, and stores the result as VERSION.tar.xz in this folder.

The archive contains the data directory, a dump, and the results of the release's own reads.
Never replace an existing archive: it stands for the data that users of its release have.
"""

import argparse
import asyncio
import json
import re
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from tests.cluster.archives.sample import bucket_types, dormant_properties, write_sample
from tests.cluster.archives.single_node import SingleNode
from tests.support.processes import free_base_port, unpack

FOLDER = Path(__file__).parent


def check_out(commit, source):
    """The command of the release at `commit`. It runs with the installed dependencies."""
    packed = source.with_suffix(".tar")
    subprocess.run(["git", "archive", "-o", packed, commit], cwd=FOLDER.parents[2], check=True)
    unpack(packed, source)
    return "env", f"PYTHONPATH={source}", sys.executable, "-P", "-m", "dynamo"


def run(*command):
    return subprocess.run(
        command, check=True, stdout=subprocess.PIPE, text=True, timeout=120
    ).stdout


async def roll_back_a_key(program, node, connection, dump):
    """Store a value that a restore has written. Returns the read that shows it."""
    path = "/buckets/rolled-back/keys/k"
    await connection.send("PUT", path, b"restored")
    run(*program, "dump", dump, "--bucket", "rolled-back", "--node", node.url)
    await connection.send("PUT", path, b"undone")
    run(*program, "restore", dump, "--roll-back", "--node", node.url)
    return ["object", path]


async def write_data(program, version, home, base_port):
    node = SingleNode(home, base_port, has_redis=version >= (0, 2), tombstone_collection=False)
    at_node = "--node", node.url
    create_options = at_node if (0, 2) <= version < (0, 14) else (*at_node, "--allow-unknown")
    async with node.running(program) as connection:
        if version >= (0, 2):
            print(run(*program, "cluster", "upgrade", "--yes", *at_node), end="")
        for name, properties in bucket_types(version).items():
            run(*program, "bucket-type", "create", name, json.dumps(properties), *create_options)
            run(*program, "bucket-type", "activate", name, *at_node)
        dormant = {"props": dormant_properties(version)}
        await connection.send_json("PUT", "/buckets/dormant/props", dormant)
        reads = await write_sample(connection, version, "stopped")
        if version >= (0, 15):
            reads.append(await roll_back_a_key(program, node, connection, home / "before.dump"))
    # The second half of the sample stays in the log, because the node is killed.
    async with node.running(program) as connection:
        reads += await write_sample(connection, version, "killed")
        results = [[read, await connection.read(*read)] for read in reads]
        if version >= (0, 2):
            run(*program, "dump", home / "sample.dump", *at_node)
        node.process.kill()
        await node.ends()
    recorded = {"written_at_s": int(time.time()), "reads": results}
    (home / "reads.json").write_text(json.dumps(recorded))


def without_local_details(member):
    if Path(member.name).name in ("reserve", "local-admin"):  # a node creates both again
        return None
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return member


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.archives", description=__doc__)
    parser.add_argument("commit", help="the commit of the release")
    parser.add_argument("--base-port", type=int, help="the first of three ports")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        home = Path(temporary)
        program = check_out(options.commit, home / "source")
        name = re.search(r"\d+\.\d+\.\d+", run(*program, "--version"))[0]
        path = FOLDER / f"{name}.tar.xz"
        if path.exists():
            parser.error(f"{path} already exists; give the commit of a new release")
        version = tuple(map(int, name.split(".")))
        asyncio.run(write_data(program, version, home, options.base_port or free_base_port(3)))
        with tarfile.open(path, "w:xz") as archive:
            for member in "n1", "sample.dump", "reads.json":
                if (home / member).exists():
                    archive.add(home / member, member, filter=without_local_details)
    print(f"wrote {path} ({path.stat().st_size} bytes)")


if __name__ == "__main__":
    main()
