"""The JavaScript module in Node.js. `tests/console/test_javascript_module.py` uses a browser."""

import json
import random
import re
import subprocess
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from dynamo import JSON
from dynamo.javascript_bundle import bundled_client
from tests.applications.running import ROOT, passes

SCENARIOS = ROOT / "tests/javascript/scenarios.mjs"
CODEC = ROOT / "tests/javascript/codec.mjs"
MODULE = ROOT / "dynamo/http/javascript/dynamo.js"
MANUAL = (ROOT / "docs/http/javascript.md").read_text()


def run_in(directory, *command):
    return subprocess.check_output(command, cwd=directory, text=True, timeout=120)


@pytest.mark.parametrize("name", re.findall(r"^  async (\w+)\(\) \{", SCENARIOS.read_text(), re.M))
def test_scenario(name):
    def test(simulation):
        with simulation.sync_client("n1") as client:
            client.ensure_bucket_type("consistent", {"consistent": True})
            client.ensure_bucket_type("cache", {"allow_mult": False})
            for datatype in ("counter", "set", "map"):
                client.ensure_bucket_type(f"{datatype}s", {"datatype": datatype})
        command = ["node", SCENARIOS, name, ",".join(map(simulation.url, simulation.nodes))]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with subprocess.Popen(command, text=True, **pipes) as node:
            for line in node.stdout:
                method, *arguments = json.loads(line)
                getattr(simulation, method)(*arguments)
                print(file=node.stdin, flush=True)
            errors = node.stderr.read()
        assert node.returncode == 0, errors[-3000:]

    passes(test, real_ports=True)


@pytest.mark.parametrize(
    ("faults", "clicks"),
    [("lose-replies n1 at 2", 1), ("lose-request at 2", 1), ("kill n1 at 4 for 5s", 3)],
)
def test_consistent_bucket_counts_each_click_once(faults, clicks):
    def test(simulation):
        program = f"""
            import {{ Client }} from "{MODULE.as_uri()}";
            const client = new Client({json.dumps(list(map(simulation.url, simulation.nodes)))});
            const bucket = client.bucket("clicks", {{ type: "app" }});
            await Promise.all([{"bucket.update('a/b', (count = 0) => count + 1)," * clicks}]);"""
        command = ["node", "--input-type=module", "--eval", program]
        with simulation.sync_client("n2") as client:
            client.ensure_bucket_type("app", {"consistent": True})
            simulation.under_faults(lambda: subprocess.run(command, check=True))
            assert client.bucket("clicks", bucket_type="app", codec=JSON).get("a/b").value == clicks

    assert passes(test, faults, real_ports=True).has_begun_all_faults


@pytest.mark.parametrize("name", re.findall(r"^  (\w+_\w+)\(\) \{", CODEC.read_text(), re.M))
def test_codec_property(name):
    seed = str(random.getrandbits(32))
    subprocess.run(["node", CODEC, name, seed, "1000"], check=True, timeout=120)


def test_importing_the_module_does_nothing(tmp_path):
    """Cloudflare Workers forbid these calls outside a request."""
    (tmp_path / "dynamo.mjs").write_text(bundled_client())
    program = """
        const forbidden = () => { throw new Error("called during the import"); };
        crypto.getRandomValues = crypto.randomUUID = Math.random = forbidden;
        globalThis.fetch = globalThis.setTimeout = globalThis.setInterval = forbidden;
        const module = await import("./dynamo.mjs");
        new module.Client("http://127.0.0.1:1").bucket("b");
        console.log(Object.keys(module).join(" "));"""
    exported = run_in(tmp_path, "node", "--input-type=module", "--eval", program)
    declarations = MODULE.with_suffix(".d.ts").read_text()
    assert exported.split() == sorted(re.findall(r"export (?:class|const) (\w+)", declarations))


def test_package_works_outside_the_checkout(tmp_path):
    (tmp_path / "package.json").write_text("{}")
    offline = ("--offline", "--no-audit", "--no-fund", f"--cache={tmp_path / 'cache'}")
    run_in(tmp_path, "npm", "install", "--install-links", *offline, ROOT)  # packs and copies it
    package = tmp_path / "node_modules/dynamo-kv"
    assert not package.is_symlink()
    assert (package / json.loads((package / "package.json").read_text())["types"]).is_file()

    def test(simulation):
        program = f"""
            import {{ Client }} from "dynamo-kv";
            const bucket = new Client("{simulation.url("n1")}").bucket("b");
            await bucket.put("k", "installed");
            console.log((await bucket.get("k")).value);"""
        assert run_in(tmp_path, "node", "--input-type=module", "--eval", program) == "installed\n"

    passes(test, real_ports=True)


def test_any_page_may_import_and_revalidate_the_module():
    def test(simulation):
        url = f"{simulation.url('n1')}/dynamo.js"
        page = {"Origin": "http://shop.invalid", "Sec-Fetch-Site": "cross-site"}
        with urlopen(Request(url, headers=page)) as response:
            assert response.read() == bundled_client().encode()
            assert response.headers.get_all("Access-Control-Allow-Origin") == ["*"]
        with pytest.raises(HTTPError, match="304"):
            urlopen(Request(url, headers={"If-None-Match": response.headers["ETag"]}))

    passes(test, real_ports=True)


def test_every_option_and_method_is_documented():
    """The type checker compares the declarations with the source."""
    declarations = MODULE.with_suffix(".d.ts").read_text()
    entry = re.search(r"interface Entry \{.*?\n\}", declarations, re.S)[0]
    names = set(re.findall(r"^  ([a-z]\w*)(?:\?: |[(<])", declarations.replace(entry, ""), re.M))
    assert len(names) > 50
    documented = set(re.findall(r"\w+", " ".join(re.findall(r"`([^`\n]+)`", MANUAL))))
    assert names - documented == {"constructor"}
