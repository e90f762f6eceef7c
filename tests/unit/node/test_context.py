"""The context does not open a way around the layers of a node."""

import re
import tomllib
from pathlib import Path

from dynamo.node.context import NodeContext

ROOT = Path(__file__).parents[3]
NODE = ROOT / "dynamo/node"


def test_no_layer_uses_a_service_of_a_higher_one():
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
    [layers] = [c["layers"] for c in contracts["contracts"] if c["name"] == "The layers of a node"]
    depth = {name: at for at, layer in enumerate(layers) for name in layer.split(" | ")}
    imports = re.findall(r"dynamo\.node\.(\w+)\S* import (\w+)", (NODE / "context.py").read_text())
    layer_of = {kind: layer for layer, kind in imports if kind != "Stores"}  # all layers have data
    uses = {
        (path.relative_to(NODE).parts[0].removesuffix(".py"), layer_of[kind])
        for path in NODE.rglob("*.py")
        for service in re.findall(r"ctx\.(\w+)", path.read_text())
        if (kind := NodeContext.__annotations__.get(service)) in layer_of
    }
    assert ("requests", "replica") in uses
    assert not [(user, used) for user, used in uses if user != used and depth[user] >= depth[used]]
