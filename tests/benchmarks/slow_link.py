"""Measures the rebuild of a node behind a link that the kernel shapes. Requires Linux and root.

    python -m tests.benchmarks.slow_link [--mbit 100] [--values-mb 50 50 50 30 20 8 8 2 2 1]
    python -m tests.benchmarks.slow_link --mbit 0.4 --values-mb 0.3 0.3 0.3 0.3

Three nodes use TLS between them. n3 has its own network namespace, and a token bucket filter limits
each direction of its link. The benchmark itself runs in another new namespace, so it does not touch
the machine's network. After the values have been written, n3 is wiped and restarted.

The rebuild is timed from n3's start until it logs that it has all its data. Meanwhile, a client
writes a small value through n1 twice a second with `pw=3`, so that each write needs n3. Finally,
the other nodes are stopped, and every value is read back from n3. Exits with 1 if one is wrong, or
if the rebuild does not finish within ten times the transfer time plus a minute.
"""

import argparse
import asyncio
import json
import os
import random
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import aiohttp

from dynamo.local.node_process import COMMAND
from tests.benchmarks.figures import memory_mb, percentile, tell

HOSTS = {"n1": "10.9.0.1", "n2": "10.9.0.1", "n3": "10.9.0.3"}
PORTS = {"n1": 8101, "n2": 8102, "n3": 8103}
RPC_OFFSET = 100
SETTLING_S = 10
"""Small writes count from this long after n3 has started, once it has found its link to be slow."""

IN_NAMESPACE = "--in-namespace"


def run(*words):
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL)


class Site:
    """The three nodes, and the link to n3."""

    def __init__(self, directory, command, session):
        self._directory = directory
        self._command = command
        self._session = session
        self.processes = {}
        self._namespace = subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE)
        self._at_n3 = ["nsenter", f"--net=/proc/{self._namespace.pid}/ns/net"]

    def connect(self):
        while os.readlink(f"/proc/{self._namespace.pid}/ns/net") == os.readlink(
            "/proc/self/ns/net"
        ):
            time.sleep(0.01)
        run("ip", "link", "add", "name", "near", "type", "veth", "peer", "name", "far")
        run("ip", "link", "set", "dev", "far", "netns", self._namespace.pid)
        for prefix, device, name in (([], "near", "n1"), (self._at_n3, "far", "n3")):
            run(*prefix, "ip", "address", "add", f"{HOSTS[name]}/24", "dev", device)
            run(*prefix, "ip", "link", "set", "dev", device, "up")
            run(*prefix, "ip", "link", "set", "dev", "lo", "up")
        names = [f"{name}={HOSTS['n1']},{HOSTS['n3']}" for name in HOSTS]
        run(*self._command, "cert", "create", self._directory / "certs", "--cluster=dynamo", *names)

    def shape(self, mbit):
        burst_bytes = max(int(mbit * 1000), 3000)
        limit = ["rate", f"{int(mbit * 1000)}kbit", "burst", burst_bytes, "latency", "200ms"]
        for prefix, device in (([], "near"), (self._at_n3, "far")):
            run(*prefix, "tc", "qdisc", "add", "dev", device, "root", "tbf", *limit)

    def bytes_sent_to_n3(self):
        [link] = json.loads(subprocess.check_output(["ip", "-s", "-j", "link", "show", "near"]))
        return link["stats64"]["tx"]["bytes"]

    def start(self, name):
        seeds = [f"{other}@{HOSTS[other]}:{port + RPC_OFFSET}" for other, port in PORTS.items()]
        settings = self._directory / f"{name}.toml"
        settings.write_text(
            f'[node]\nnode_id = "{name}"\ndata_dir = "{name}"\nseeds = {json.dumps(seeds)}\n'
            "allow_open_access = true\n"
            f'rpc_host = "{HOSTS[name]}"\nrpc_port = {PORTS[name] + RPC_OFFSET}\n'
            f'http_host = "{HOSTS[name]}"\nhttp_port = {PORTS[name]}\ncerts_dir = "certs/{name}"\n'
        )
        prefix = self._at_n3 if name == "n3" else []
        with (self._directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [*prefix, *self._command, "serve", "--config", settings], stdout=log, stderr=log
            )

    def stop(self, name):
        process = self.processes.pop(name)
        process.terminate()
        process.wait(60)

    def wipe(self, name):
        shutil.rmtree(self._directory / name)
        (self._directory / f"{name}.log").unlink()

    def has_rebuilt(self):
        """Read from the log, since a request to n3 would have to cross its link."""
        return "rebuild complete" in (self._directory / "n3.log").read_text()

    def remove_shaping(self):
        for prefix, device in (([], "near"), (self._at_n3, "far")):
            run(*prefix, "tc", "qdisc", "del", "dev", device, "root")

    def close(self):
        for name in list(self.processes):
            self.stop(name)
        self._namespace.communicate()

    async def request(self, name, method, path, body=None):
        """Returns the status and the body; a status of 0 if the node did not respond."""
        url = f"https://{HOSTS[name]}:{PORTS[name]}{path}"
        with suppress(aiohttp.ClientError, TimeoutError):
            async with self._session.request(method, url, data=body, ssl=False) as response:
                return response.status, await response.read()
        return 0, b""

    async def stats(self, name):
        status, body = await self.request(name, "GET", "/stats")
        return json.loads(body) if status == 200 else {}

    async def write_to_all(self, key, body):
        async with asyncio.timeout(120):
            while True:
                status, _ = await self.request("n1", "PUT", f"/buckets/b/keys/{key}?pw=3", body)
                if status == 204:
                    return
                await asyncio.sleep(0.5)


async def rebuild(site, limit_s):
    """Returns the duration or None, the small writes' latencies, and the peak memory."""
    began_s = time.monotonic()
    latencies_s = []
    peak_mb = {"staged": 0.0, "allocated": 0.0}

    async def write_small():
        sent_s = time.monotonic()
        status, _ = await site.request("n1", "PUT", "/buckets/b/keys/s?pw=3&timeout=2000", b"x")
        if sent_s >= began_s + SETTLING_S:
            latencies_s.append(time.monotonic() - sent_s if status == 204 else float("inf"))

    site.start("n3")
    async with asyncio.TaskGroup() as writes:
        while time.monotonic() < began_s + limit_s:
            writes.create_task(write_small())
            await asyncio.sleep(0.5)
            for name, process in site.processes.items():
                peak_mb["allocated"] = max(peak_mb["allocated"], memory_mb(process.pid)["Anon"])
                if name != "n3":  # asking n3 would use its link
                    staged_mb = (await site.stats(name)).get("staged_bytes", 0) / 1e6
                    peak_mb["staged"] = max(peak_mb["staged"], staged_mb)
            if site.has_rebuilt():
                return time.monotonic() - began_s, latencies_s, peak_mb
    return None, latencies_s, peak_mb


async def measure(site, options):
    rng = random.Random(1)
    values = {f"k{at}": rng.randbytes(int(mb * 1e6)) for at, mb in enumerate(options.values_mb)}
    size_bytes = sum(map(len, values.values()))
    ideal_s = 8 * size_bytes / (options.mbit * 1e6)
    site.connect()
    for name in HOSTS:
        site.start(name)
    await site.write_to_all("s", b"x")
    await asyncio.sleep(5)  # until the cluster has raised its feature level
    for key, value in values.items():
        await site.write_to_all(key, value)
    site.stop("n3")
    site.wipe("n3")
    site.shape(options.mbit)
    sent_before = site.bytes_sent_to_n3()
    took_s, latencies_s, peak_mb = await rebuild(site, 10 * ideal_s + 60)
    sent_bytes = site.bytes_sent_to_n3() - sent_before
    tell(f"{size_bytes / 1e6:g} MB at {options.mbit:g} Mbit/s take {ideal_s:.1f} s to transfer")
    tell(f"sent to n3: {sent_bytes / 1e6:.1f} MB ({sent_bytes / size_bytes:.2f} times the values)")
    if took_s is None:
        tell("the rebuild did not finish")
        return 1
    tell(f"rebuild: {took_s:.1f} s ({took_s / ideal_s:.2f} times the transfer time)")
    tell(", ".join(f"most {kind} by one node: {mb:.0f} MB" for kind, mb in peak_mb.items()))
    if latencies_s:
        failed = latencies_s.count(float("inf"))
        median_ms = 1000 * percentile(latencies_s, 50)
        tell(f"small writes: {failed} of {len(latencies_s)} failed, median {median_ms:.0f} ms")
    site.stop("n1")
    site.stop("n2")
    site.remove_shaping()
    wrong = [
        key
        for key, value in values.items()
        if await site.request("n3", "GET", f"/buckets/b/keys/{key}?r=1") != (200, value)
    ]
    tell(f"wrong or missing on n3: {len(wrong)} of {len(values)}")
    return int(bool(wrong))


async def main(options):
    with tempfile.TemporaryDirectory() as directory:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session:
            site = Site(Path(directory), options.node_command, session)
            try:
                return await measure(site, options)
            finally:
                site.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--mbit", type=float, default=100)
    sizes_mb = [50, 50, 50, 30, 20, 8, 8, 2, 2, 1]
    parser.add_argument("--values-mb", type=float, nargs="+", default=sizes_mb)
    parser.add_argument("--node-command", type=shlex.split, default=COMMAND)
    parser.add_argument(IN_NAMESPACE, action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if not arguments.in_namespace:
        again = [sys.executable, "-m", __spec__.name, *sys.argv[1:], IN_NAMESPACE]
        sys.exit(subprocess.call(["unshare", "--net", *again]))
    sys.exit(asyncio.run(main(arguments)))
