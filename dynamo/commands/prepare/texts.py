"""Generates the files of a prepared cluster, mostly from the samples in `config/`."""

import re
from collections.abc import Sequence
from dataclasses import fields
from pathlib import Path
from typing import Final

from dynamo.commands.prepare.haproxy import render_haproxy_config
from dynamo.commands.prepare.site import PORTS, PreparedCluster
from dynamo.commands.samples import read_sample
from dynamo.errors import ConfigError
from dynamo.settings.schema import ClusterConfig, Seed
from dynamo.settings.toml_files import toml_value
from dynamo.shell import shell_command

INSTALL: Final = "install"
"""The script in each folder that puts its files in place."""

SETTINGS_FILE: Final = "node.toml"
UNIT_FILE: Final = "dynamo.service"
DATA_DIRECTORY: Final = "/var/lib/dynamo"
ADMIN_FILE: Final = "admin.env"
BALANCER_FOLDER: Final = "haproxy"
BALANCER_USER: Final = "haproxy"
BALANCER_LOGIN_FILE: Final = f"{BALANCER_FOLDER}/{BALANCER_USER}.login"

USERS: Final = ("admin", "app", "prometheus", "dump")
"""The first users. `config/install/logins.sh` has their grants."""

_WAIT_FOR_ALL_NODES: Final = """
# The nodes of one or two machines can report a healthy cluster before the others have joined.
. ../admin.env
for node in $(echo "$DYNAMO_NODES" | tr , ' '); do
  echo "Waiting for $node"
  report=$(/opt/dynamo/bin/dynamo status --wait-s 60 --node "$node") || { echo "$report"; exit 1; }
done
echo "Waiting until dumps and flushes count machines, which can take a minute"
report=$(/opt/dynamo/bin/dynamo cluster status --wait-s 600) || { echo "$report"; exit 1; }
/opt/dynamo/bin/dynamo status
"""


def render_node_files(
    site: PreparedCluster, node: str, cluster: ClusterConfig, seeds: Sequence[Seed]
) -> dict[str, str]:
    """The files in a node's folder, by name, except for its certificates."""
    machine = site.nodes[node]
    defaults = ClusterConfig()
    shared = {
        f.name: value
        for f in fields(cluster)
        if (value := getattr(cluster, f.name)) != getattr(defaults, f.name)
        or f.name in ("name", "partitions")
    }
    own = {
        "node_id": node,
        **({"zone": machine.zone} if machine.zone else {}),
        "data_dir": DATA_DIRECTORY,
        "http_host": machine.host,
        "rpc_host": machine.host,
        **{port: site.fixed[port] for port in PORTS},
        "seeds": seeds,
        "certs_dir": ".",
        "logins": "required",
    }
    lines = ["# Run `dynamo config` to see all settings. [cluster] must be identical on all nodes."]
    for title, table in (("cluster", shared), ("node", own)):
        lines += [
            "",
            f"[{title}]",
            *(f"{key} = {toml_value(value)}" for key, value in table.items()),
        ]
    return {
        SETTINGS_FILE: "\n".join(lines) + "\n",
        UNIT_FILE: unit_with_processes(read_sample(UNIT_FILE), site.process_count(node)),
        INSTALL: read_sample("install/node.sh"),
        "check": read_sample("check.sh"),
    }


def unit_with_processes(unit: str, processes: int, previous: int = 1) -> str:
    """Set the process count in a systemd unit, preserving a user's other edits.

    Raises:
        ConfigError: the unit's command is not recognized, or it was edited to start more
            processes than both the new and the `previous` count.
    """
    commands = list(re.finditer(r"(?m)^[ \t]*ExecStart *=.*\bdynamo serve\b[^\r\n]*", unit))
    unrecognized = ConfigError(
        "cannot set the process count; write the command as one line of the form"
        " `ExecStart=/opt/dynamo/bin/dynamo serve ...`, without quotes or variables"
    )
    if len(commands) != 1:
        raise unrecognized
    (command,) = commands
    option = re.search(r"\s+--processes[=\s]+([0-9]{1,9})(?!\S)", command[0])
    remainder = command[0].replace(option[0], "", 1) if option else command[0]
    if re.search(r"""--processes|[\\$"';]""", remainder):
        raise unrecognized
    if option and int(option[1]) > max(processes, previous):
        raise ConfigError(f"it already starts {option[1]} processes; specify at least that many")
    if processes > 1:
        remainder += f" --processes {processes}"
    return f"{unit[: command.start()]}{remainder}{unit[command.end() :]}"


def render_shared_files(site: PreparedCluster, directory: Path) -> dict[str, str]:
    """The texts of the non-secret files that belong to no node, such as HAProxy's, by path.

    The paths are relative to `directory`, which must be absolute.
    """
    addresses = [str(process.address(site.fixed["http_port"])) for process in site.members]
    variables = {
        "DYNAMO_NODES": ",".join(f"https://{address}" for address in addresses),
        "DYNAMO_LOGIN_FILE": str(directory / "logins/admin.login"),
        "DYNAMO_CA_FILE": str(directory / "ca.pem"),
    }
    first = next(iter(site.nodes.values())).host
    files = {
        ADMIN_FILE: "".join(
            f"export {key}={shell_command(value)}\n" for key, value in variables.items()
        ),
        f"logins/{INSTALL}": read_sample("install/logins.sh").replace("10.0.0.1", first),
        "haproxy/haproxy.cfg": _with_cluster_title(render_haproxy_config(site), site),
        f"haproxy/{INSTALL}": read_sample("install/haproxy.sh"),
        "prometheus/prometheus.yml": _prometheus_config(site),
        "prometheus/dynamo-nodes.yml": f"- targets: {toml_value(addresses)}\n",
        "prometheus/alerts.yml": read_sample("alerts.yml"),
        "prometheus/dashboard.json": read_sample("dashboard.json"),
        f"prometheus/{INSTALL}": read_sample("install/prometheus.sh"),
        "dump/nightly": re.sub(
            "(?<=DYNAMO_NODES=).*", shell_command(variables["DYNAMO_NODES"]), read_sample("dump.sh")
        ),
        f"dump/{INSTALL}": read_sample("install/dump.sh"),
    }
    if site.route_by_key:
        files["haproxy/route-by-key.lua"] = read_sample("route-by-key.lua")
        files[f"haproxy/{INSTALL}"] = read_sample("install/haproxy-by-key.sh")
        files[f"logins/{INSTALL}"] += (
            "# HAProxy only reads the placement, which requires no grant.\n"
            f"(cd ../{BALANCER_FOLDER} && add {BALANCER_USER})\n"
        )
    if site.processes:
        files[f"logins/{INSTALL}"] += _WAIT_FOR_ALL_NODES
    return {
        path: content for path, content in files.items() if site.balancers or "haproxy" not in path
    }


def _prometheus_config(site: PreparedCluster) -> str:
    """The sample prometheus.yml, changed to read the list of nodes from dynamo-nodes.yml.

    So adding a node does not change prometheus.yml, and users can edit it.
    """
    text = _with_cluster_title(read_sample("prometheus.yml"), site)
    from_file = "file_sd_configs:\n      - files: [dynamo-nodes.yml]"
    return re.sub(r"static_configs:\n.*", from_file, text, count=1)


def _with_cluster_title(text: str, site: PreparedCluster) -> str:
    return re.sub(r"the three .*?deployment\.md", f"the cluster {site.name}", text, count=1)
