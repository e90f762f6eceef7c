"""Runs each scenario against the asynchronous, blocking and JavaScript clients, on one cluster."""

import itertools
import json
from contextlib import ExitStack, closing
from urllib.request import Request, urlopen

import pytest

from chaos.testing.breakable import BreakableCluster
from dynamo import Client, SyncClient
from tests.conformance.clients.drivers import JavaScriptDriver, PythonDriver
from tests.conformance.clients.endpoints import running_proxy, silent_port
from tests.conformance.clients.map_scenarios import MAP_SCENARIOS
from tests.conformance.clients.random_values import survival_scenario
from tests.conformance.clients.scenarios import BUCKET_TYPES, SCENARIOS
from tests.conformance.clients.steps import (
    CONTEXT,
    FAR_KEY,
    FAR_PREFIX,
    Call,
    Having,
    LoseNextResponse,
    Post,
    Store,
    Stored,
)
from tests.search import SEARCH, sized

CLIENTS = ("async", "blocking", "javascript")
OPTIONAL_FIELDS = ("content_encoding", "meta", "indexes", "links")
FAR_NODES = {"n3", "n4", "n5"}


class Site:
    """The cluster, the other endpoints and the drivers that all scenarios share."""

    def __init__(self, exits):
        self.cluster = exits.enter_context(BreakableCluster(5))
        self.urls = {node: self.cluster.url(node) for node in self.cluster.nodes}
        self.proxy = exits.enter_context(running_proxy(self.urls["n1"]))
        self.urls["proxy"] = self.proxy.url
        self.urls["closed"] = exits.enter_context(silent_port(accepts=False))
        self.urls["frozen"] = exits.enter_context(silent_port(accepts=True))
        drivers = PythonDriver(Client), PythonDriver(SyncClient), JavaScriptDriver()
        self.drivers = dict(
            zip(CLIENTS, map(exits.enter_context, map(closing, drivers)), strict=True)
        )
        self.bucket_names = (f"bucket-{number}" for number in itertools.count())
        self._is_partitioned = False
        with self.cluster.sync_client("n1") as client:
            for name, properties in BUCKET_TYPES.items():
                client.ensure_bucket_type(name, properties)

    def set_partitioned(self, is_partitioned):
        if is_partitioned and not self._is_partitioned:
            self.cluster.split("n1,n2", "n3,n4,n5")
        elif self._is_partitioned and not is_partitioned:
            self.cluster.recover()
        self._is_partitioned = is_partitioned


class Run:
    """One scenario with one client, and a second one for the calls `by_other`."""

    def __init__(self, site, scenario, clients):
        self._site = site
        self._scenario = scenario
        self._drivers = [site.drivers[name] for name in clients]
        self._bucket = next(site.bucket_names)
        self._context = None
        self._far_key = self._find_far_key() if scenario.is_partitioned else None

    def perform(self, step):
        match step:
            case Call():
                self._call(step)
            case Store(key, entry):
                self._ask(f"{key}/versions?w=all", entry)
            case Post(key, operation):
                bucket = f"/types/{self._scenario.bucket_type}/buckets/{self._bucket}"
                url = f"{self._site.urls['n1']}{bucket}/datatypes/{key}?w=all"
                body = json.dumps(operation).encode()
                request = Request(url, body, {"Content-Type": "application/json"})
                urlopen(request, timeout=30).close()
            case Stored(key, fields):
                [entry] = self._ask(f"{key}/versions?r=all")["values"]
                entry.get("indexes", []).sort()
                if "json" in fields:
                    entry["json"] = json.loads(entry["value"], parse_float=str, parse_int=str)
                entry = dict.fromkeys(OPTIONAL_FIELDS) | entry
                assert entry == Having(fields), f"{step!r:.1000} found {entry!r:.1000}"
            case LoseNextResponse():
                self._site.proxy.loses_next_write = True

    def _call(self, step):
        scenario = self._scenario
        proxy = self._site.proxy
        proxy.paths.clear()
        request = {
            **{
                name: getattr(scenario, name)
                for name in ("bucket_type", "merge", "codec", "client")
            },
            "urls": [self._site.urls[name] for name in step.endpoints or scenario.endpoints],
            "bucket": self._bucket,
            "method": step.method,
            "arguments": self._filled(step.arguments),
            "options": self._filled(step.options),
        }
        outcome = self._drivers[-1 if step.is_by_other else 0].call(request)
        assert outcome == self._filled(step.expected), f"{step!r:.500} gave {outcome!r:.1000}"
        if step.is_remembered:
            self._context = outcome["context"]
        if step.requests is not None:
            paths = [path for path in proxy.paths if self._bucket in path]
            assert len(paths) == step.requests, f"{step!r:.500} sent {paths}"

    def _filled(self, data):
        """Replace the placeholders in a step."""
        if data is FAR_KEY:
            return self._far_key
        if data is FAR_PREFIX:
            return f"{self._far_key}:"
        if data is CONTEXT:
            return {**CONTEXT, "content": self._context}
        if isinstance(data, dict):
            return {name: self._filled(item) for name, item in data.items()}
        return list(map(self._filled, data)) if isinstance(data, list | tuple) else data

    def _find_far_key(self):
        for key in map(str, range(1000)):
            nodes = self._ask(f"{key}/preflist", node="n3")["preflist"]
            if {entry["node"] for entry in nodes if entry["primary"]} == FAR_NODES:
                return key
        raise AssertionError("no key has all its primaries on one side")

    def _ask(self, path, entry=None, node="n1"):
        bucket = f"/types/{self._scenario.bucket_type}/buckets/{self._bucket}"
        request = Request(f"{self._site.urls[node]}{bucket}/keys/{path}")
        if entry is not None:
            request.method = "PUT"
            request.data = json.dumps(entry).encode()
        with urlopen(request, timeout=30) as response:
            return json.load(response)


@pytest.fixture(scope="module")
def site():
    with ExitStack() as exits:
        yield Site(exits)


def cases():
    """Each scenario with each client or pair. Those in a partition come last, and share it."""
    scenarios = SCENARIOS | MAP_SCENARIOS
    for name, scenario in sorted(scenarios.items(), key=lambda item: item[1].is_partitioned):
        for clients in itertools.permutations(CLIENTS, 2 if scenario.has_two_clients else 1):
            yield pytest.param(scenario, clients, id=f"{name}-{'-'.join(clients)}")


@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("offset", range(sized(12, thorough=200)))
def test_random_value_survives_put_update_and_move(site, offset, client):
    run_scenario(site, survival_scenario(SEARCH.seed + offset), [client])


@pytest.mark.parametrize(("scenario", "clients"), list(cases()))
def test_client_conforms(site, scenario, clients):
    run_scenario(site, scenario, clients)


def run_scenario(site, scenario, clients):
    site.set_partitioned(scenario.is_partitioned)
    site.proxy.loses_next_write = False
    for driver in site.drivers.values():
        driver.reset()
    run = Run(site, scenario, clients)
    for step in scenario.steps:
        run.perform(step)
    assert not site.proxy.loses_next_write, "no write has passed the proxy"
