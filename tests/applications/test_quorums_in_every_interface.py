"""The same N, R and W have the same outcome in every interface, on five simulated nodes."""

import asyncio
from itertools import count
from typing import NamedTuple

import httpx
import pytest
from click.testing import CliRunner

from chaos.checkers.recordings.recording import Action, RequestOutcome, load_recording
from chaos.cli import main as chaos
from chaos.demo.page.key import DemoRequest, send_key_request
from dynamo import QuorumError
from dynamo.cli import main as dynamo


class Case(NamedTuple):
    r: int
    w: int
    sloppy: bool
    can_read: bool
    can_write: bool
    n: int = 3


# By the side that is split off. Requests go to n1, the only primary of the key on that side,
# except that every node is a primary if N is 5.
CASES = {
    "n1": [
        Case(r=1, w=1, sloppy=True, can_read=True, can_write=True),
        Case(r=2, w=2, sloppy=True, can_read=False, can_write=False),
        Case(r=2, w=1, sloppy=False, can_read=False, can_write=True),
        Case(n=5, r=2, w=1, sloppy=True, can_read=False, can_write=True),
    ],
    "n1,n2": [
        Case(r=2, w=2, sloppy=True, can_read=True, can_write=True),
        Case(r=3, w=3, sloppy=True, can_read=False, can_write=False),
        Case(r=1, w=2, sloppy=False, can_read=True, can_write=False),
        Case(r=1, w=1, sloppy=False, can_read=True, can_write=True),
        Case(n=5, r=3, w=2, sloppy=False, can_read=False, can_write=True),
    ],
}


def is_placed_for_cases(primaries):
    return len(primaries) == 5 or ("n1" in primaries and "n2" not in primaries)


def find_key(bucket):
    for key in map(str, count()):
        if is_placed_for_cases([one["node"] for one in bucket.locate(key)["primaries"]]):
            return key


def meets_quorum(call):
    try:
        call()
    except QuorumError:
        return False
    return True


class Interfaces:
    """Each method sends a "get" or a "put" through one interface, and returns if it succeeded."""

    NAMES = ("http", "bulk", "data_type", "sync_client", "async_client", "cli", "demo_page")

    def __init__(self, cluster, client, session, n):
        self._cluster, self._session, self._bucket = cluster, session, client.bucket("b")
        client.create_bucket_type("tallies", {"datatype": "counter", "n_val": n})
        client.activate_bucket_type("tallies")
        self._bucket.set_properties({"n_val": n})
        cluster.recover()  # waits until the replicas have moved
        self._key = find_key(self._bucket)
        self._counter = find_key(client.bucket("b", bucket_type="tallies"))

    def _send(self, action, path, options):
        method, body = ("GET", None) if action == "get" else ("POST", 1)
        response = self._session.request(method, path, params=options, json=body)
        assert response.status_code in (200, 204, 404, 503), response.text
        return response.status_code != 503

    def _with_client(self, work):
        async def run():
            async with self._cluster.client("n1") as client:
                return await work(client)

        return asyncio.run(run())

    def _arguments(self, action):
        return [self._key] if action == "get" else [self._key, b"v"]

    def http(self, action, **options):
        return self._send(action, f"/buckets/b/keys/{self._key}", options)

    def data_type(self, action, **options):
        return self._send(action, f"/types/tallies/buckets/b/datatypes/{self._counter}", options)

    def bulk(self, action, **options):
        body = {"keys": [self._key if action == "get" else {"key": self._key, "value": "v"}]}
        response = self._session.post(f"/buckets/b/bulk/{action}", params=options, json=body)
        return response.json()["failed"] == 0

    def sync_client(self, action, **options):
        send = getattr(self._bucket, action)
        return meets_quorum(lambda: send(*self._arguments(action), **options))

    def async_client(self, action, **options):
        def send(client):
            return getattr(client.bucket("b"), action)(*self._arguments(action), **options)

        return meets_quorum(lambda: self._with_client(send))

    def cli(self, action, sloppy_quorum, r=None, w=None):
        line = f"get b {self._key} -r {r}" if action == "get" else f"put b {self._key} v -w {w}"
        line += "" if sloppy_quorum else " --strict"
        result = CliRunner(env={"DYNAMO_NODES": self._cluster.url("n1")}).invoke(dynamo, line)
        return result.exit_code in (0, 4)  # 4: not found

    def demo_page(self, action, sloppy_quorum, **quorum):
        asked = DemoRequest(
            bucket="b", key=self._key, action=action, node="n1", strict=not sloppy_quorum, **quorum
        )
        return not self._with_client(lambda client: send_key_request(client, asked)).failed


@pytest.mark.filterwarnings("ignore:reduced-durability")
@pytest.mark.parametrize("n", [3, 5])
def test_requests_have_the_same_outcome_in_every_interface(dynamo_simulation, n):
    with (
        dynamo_simulation.sync_client("n1") as client,
        httpx.Client(base_url=dynamo_simulation.url("n1"), trust_env=False, timeout=90) as session,
    ):
        interfaces, wrong = Interfaces(dynamo_simulation, client, session, n), []
        for side, cases in CASES.items():
            with dynamo_simulation.split(side, how="refuse"):
                for case in (one for one in cases if one.n == n):
                    for name in Interfaces.NAMES:
                        send = getattr(interfaces, name)
                        read = send("get", r=case.r, sloppy_quorum=case.sloppy)
                        written = send("put", w=case.w, sloppy_quorum=case.sloppy)
                        if (read, written) != (case.can_read, case.can_write):
                            wrong.append(f"{name} on {side}: {read=}, {written=} in {case}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("side", CASES)
@pytest.mark.costly(
    "applications/test_quorums_in_every_interface.py",
    "test_requests_have_the_same_outcome_in_every_interface",
)
def test_requests_have_the_same_outcome_in_an_experiment_file(side, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # Pictures take seconds.
    monkeypatch.setattr("chaos.clusters.local.packages.missing_packages", lambda: ["matplotlib"])
    quorums = [
        f"{{ n = {case.n}, r = {case.r}, w = {case.w}, sloppy = {str(case.sloppy).lower()} }}"
        for case in CASES[side]
    ]
    (tmp_path / "cases.toml").write_text(f"""
        report = []
        clients = ["n1"]
        before_s = 0.5
        after_s = 0.5
        load = {{ rate_hz = 15, keys = 8 }}
        faults = [{{ fault = "split {side} --how refuse", lasts_s = 3 }}]
        quorums = [{", ".join(quorums)}]
    """)
    result = CliRunner().invoke(chaos, "run cases.toml --simulated --seed 1")
    assert result.exit_code == 0, result.output

    [trial] = load_recording(next((tmp_path / "chaos-runs").iterdir())).trials
    at_s = {mark.name: mark.at_s for mark in trial.head.marks}
    keys = {
        (at.bucket, at.key) for at in trial.head.placements if is_placed_for_cases(at.primaries)
    }
    for case, mode in zip(CASES[side], trial.head.modes, strict=True):
        outcomes = {
            (one.action, one.outcome is RequestOutcome.OK)
            for one in trial.operations
            if one.mode == mode.name
            and (one.bucket, one.key) in keys
            and at_s["settled"] < one.invoked_s <= one.returned_s < at_s["healed"]
        }
        assert outcomes == {(Action.GET, case.can_read), (Action.PUT, case.can_write)}, case
