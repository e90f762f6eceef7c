"""`dynamo config`: prints sample settings and deployment files, the files of `config/`.

In an installed package, these files are in `dynamo/config-samples/`.
"""

from pathlib import Path
from typing import Final

import click

_PACKAGE: Final = Path(__file__).parents[1]
_FILES: Final = next(
    path for path in (_PACKAGE / "config-samples", _PACKAGE.parent / "config") if path.is_dir()
)
NAMES: Final = tuple(
    sorted(str(file.relative_to(_FILES).with_suffix("")) for file in _FILES.rglob("*.toml"))
)
DEPLOYMENT_FILES: Final = tuple(
    sorted(
        str(file.relative_to(_FILES))
        for file in _FILES.rglob("[!.]*")
        if file.is_file() and file.suffix != ".toml"
    )
)
_SHORT: Final = {"compose.yaml": "compose/compose.yaml"}


def read_sample(file: str) -> str:
    """The text of a file of `config/`."""
    return (_FILES / file).read_text("utf-8")


@click.command(
    name="config",
    epilog="\b\nExamples:\n  dynamo config > node.toml\n  dynamo config cluster > cluster.toml"
    "\n  dynamo config dynamo.service > /etc/systemd/system/dynamo.service",
)
@click.argument(
    "name",
    type=click.Choice([*NAMES, *DEPLOYMENT_FILES, *_SHORT]),
    default="node",
    metavar="[NAME]",
)
def config(name: str) -> None:
    """Print a sample configuration or deployment file.

    The default, `node`, lists every setting of a node with its default value and description.
    `cluster` is a settings file for `dynamo up`. `three-nodes/n1` to `three-nodes/n3` configure a
    three-node cluster.

    The deployment files are `dynamo.service` (systemd) and its `check.sh`, `haproxy.cfg`,
    `nginx.conf`, `haproxy-by-key.cfg` and its `route-by-key.lua`,
    `prometheus.yml`, `alerts.yml`, `dashboard.json` (Grafana), `dump.sh` (cron), `kubernetes.yaml`,
    `Containerfile` and its `constraints.txt`, and `compose/compose.yaml`. To generate files that
    contain the addresses of your machines, use `dynamo prepare`.
    """
    file = f"{name}.toml" if name in NAMES else _SHORT.get(name, name)
    click.echo(read_sample(file).encode(), nl=False)
