"""What `dynamo up` prints once the nodes serve: where they are, and commands to try."""

from rich.console import Console

from dynamo.local.cluster import N_VAL_DEFAULT, REDIS_PORT_OFFSET, LocalCluster
from dynamo.local.cluster_directory import ADMIN_LOGIN, CERTS
from dynamo.local.security import ADMIN
from dynamo.settings.schema import NodeConfig
from dynamo.shell import shell_command
from dynamo.tls.names import CA_FILE


def print_first_steps(cluster: LocalCluster, console: Console) -> None:
    """Print the addresses of the nodes that run, and how to connect."""
    nodes = [node for node in cluster.nodes.values() if node.pid is not None]
    if not nodes:
        return
    for node in nodes:
        console.print(
            f"{node.node_id}: HTTP on {node.url}, peers on {node.config.rpc_address},"
            f" process {node.pid}, log {node.log_path}"
        )
    urls = [node.url for node in nodes]
    if cluster.is_secure:
        _print_login(cluster, urls, console)
    else:
        _print_requests(urls, console)
    _print_redis_ports(cluster, [node.config for node in nodes], console)
    if cluster.founder_count < min(N_VAL_DEFAULT, len(cluster.nodes)):
        console.print(
            f"The default n_val remains {cluster.founder_count}, the initial number of nodes,"
            " unless the settings override it. You can raise it in the properties of a bucket or"
            " bucket type."
        )
    console.print("\nPress Ctrl-C to stop all nodes.")


def _print_redis_ports(cluster: LocalCluster, configs: list[NodeConfig], console: Console) -> None:
    if ports := [str(config.redis_port) for config in configs if config.redis_port]:
        cli = "redis-cli"
        if cluster.is_secure:
            cli = (
                'REDISCLI_AUTH=$(cut -d: -f2 "$DYNAMO_LOGIN_FILE")'
                f' redis-cli --tls --cacert "$DYNAMO_CA_FILE" --user {ADMIN}'
            )
        console.print(
            f"Redis clients can connect to port {', '.join(ports)}: {cli} -p {ports[0]} set k hello"
        )
        name = next(iter(cluster.nodes.values())).settings.cluster.name
        console.print(
            f"For failover, configure these ports as Sentinels, with the master name {name}."
        )
    for config in configs:
        if not config.redis_port:
            port = config.http_port + REDIS_PORT_OFFSET
            console.print(f"Redis is disabled on {config.node_id}: port {port} is not available")


def _print_requests(urls: list[str], console: Console) -> None:
    first, last = urls[0], urls[-1]
    through = (
        " through one node and read it through another" if first != last else " and read it back"
    )
    console.print(f"\nIn another terminal, write a key{through}:")
    put = ("-X", "PUT", "-H", "Content-Type: text/plain", "-d", "hello")
    console.print(f"  {shell_command('curl', *put, f'{first}/buckets/b/keys/k')}")
    console.print(f"  {shell_command('curl', f'{last}/buckets/b/keys/k')}")
    console.print(f"  {shell_command('dynamo', 'status', '--node', first)}")
    console.print(f"\nThe console is at {first}/console")


def _print_login(cluster: LocalCluster, urls: list[str], console: Console) -> None:
    """Print example commands that read the password from its file, keeping it out of `ps`."""
    directory = cluster.data_dir.absolute()
    login, ca = (shell_command(directory / name) for name in (ADMIN_LOGIN, f"{CERTS}/{CA_FILE}"))
    console.print(
        f"\nThe cluster requires authentication. The user {ADMIN} has all permissions, and its"
        f" password is in {login}. In another terminal, run:"
    )
    console.print(f"  export DYNAMO_NODES={shell_command(urls[0])}")
    console.print(f"  export DYNAMO_LOGIN_FILE={login}")
    console.print(f"  export DYNAMO_CA_FILE={ca}")
    console.print("  dynamo put b k hello")
    console.print(
        """  sed 's/^/user=/' "$DYNAMO_LOGIN_FILE" | curl -K - --cacert "$DYNAMO_CA_FILE" """
        + shell_command(f"{urls[-1]}/buckets/b/keys/k")
    )
    console.print("  dynamo user add shop")
    console.print(f"\nThe console is at {urls[0]}/console (http:// also works from this machine)")
