"""The control plane of Kubernetes in a network namespace. It has no kubelet, so no pod runs."""

import json
import os
import secrets
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager

import pytest

from tests.deployment.hosts import network, run, until

_ADDRESS = "10.0.0.1"
_CONTROLLERS = (
    "statefulset,disruption,serviceaccount,persistentvolume-binder,endpointslice,pvc-protection"
)
_MANAGER = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
_SERVERS = {
    "etcd": "--data-dir etcd",
    "kube-apiserver": (
        "--etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --cert-dir tls"
        f" --advertise-address {_ADDRESS} --endpoint-reconciler-type none"
        " --token-auth-file tokens.csv --service-account-issuer https://127.0.0.1:6443"
        " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key"
        " --service-cluster-ip-range 10.96.0.0/24 --disable-admission-plugins TaintNodesByCondition"
    ),
    # It can miss that a pod's volume was bound (kubernetes#73216), and by default waits 5 min then.
    "kube-scheduler": f"{_MANAGER} --pod-max-in-unschedulable-pods-duration 1s",
    "kube-controller-manager": f"{_MANAGER} --controllers {_CONTROLLERS}",
}
_SHELL = "touch .shell; . ./.shell; set -a\n{}\n{{ export -p; declare -f; }} > .shell"


class Kubernetes:
    """Its programs run in `home`, and see no variable or kubeconfig of the user."""

    def __init__(self, namespace, home):
        self._enter = ("ip", "netns", "exec", namespace)
        variables = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": home / "kubeconfig"}
        if "PYTHONPATH" in os.environ:
            variables["PYTHONPATH"] = os.environ["PYTHONPATH"]
        self._where = {"cwd": home, "env": variables}
        self.home = home

    @contextmanager
    def serving(self, program):
        with (self.home / f"{program}.log").open("wb") as log:
            command = (*self._enter, program, *_SERVERS[program].split())
            process = subprocess.Popen(command, stdout=log, stderr=log, **self._where)
        try:
            yield
        finally:
            process.kill()
            process.wait()

    def do(self, commands, stdin=""):
        """What commands print. Variables and functions last, as in one shell."""
        shell = ("bash", "-euo", "pipefail", "-c", _SHELL.format(commands))
        return run(*self._enter, *shell, input=stdin, **self._where)

    def get(self, kind):
        """All objects of a kind, by name."""
        items = json.loads(self.do(f"kubectl get {kind} -o json"))["items"]
        return {item["metadata"]["name"]: item for item in items}

    def add_machine(self, number):
        """A node in a zone of its own, with room for all pods."""
        name, room = f"machine-{number}", {"cpu": "8", "memory": "16Gi", "pods": "10"}
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number}"}
        self._create(
            kind="Node",
            metadata={"name": name, "labels": labels},
            status={"capacity": room, "allocatable": room},
        )

    def add_volume(self, number):
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": f"/volumes/{number}"},
        }
        self._create(kind="PersistentVolume", metadata={"name": f"volume-{number}"}, spec=spec)

    def _create(self, **fields):
        self.do("kubectl create -f -", json.dumps({"apiVersion": "v1", **fields}))

    def report(self, pod, *, is_ready, since_s=1):
        """Say what a kubelet would: the pod runs, and is ready or not since this Unix time."""
        since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(since_s))
        address = f"10.1.0.{int(pod.rpartition('-')[2]) + 1}"
        ready = {"status": str(is_ready), "lastTransitionTime": since}
        status = {
            "phase": "Running",
            "podIP": address,
            "podIPs": [{"ip": address}],
            "conditions": [{"type": "Ready", **ready}],
        }
        self.do(
            f"kubectl patch pod {pod} --subresource status -p '{json.dumps({'status': status})}'"
        )

    def evict(self, pod):
        """As `kubectl drain` does it."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
        self.do(f"kubectl create --raw {path} -f -", json.dumps(eviction))

    def stopping(self):
        """Return the names of the pods that are marked for deletion."""
        pods = self.get("pods").items()
        return {name for name, pod in pods if "deletionTimestamp" in pod["metadata"]}

    def stop(self, pod):
        """Wait until only this pod is terminating, then confirm its deletion as a kubelet would."""
        assert until(self.stopping) == {pod}
        self.do(f"kubectl delete pod {pod} --force --wait=false")


@contextmanager
def control_plane(home):
    """A Kubernetes without nodes, whose default namespace admits only restricted pods."""
    if missing := [program for program in (*_SERVERS, "kubectl") if not shutil.which(program)]:
        pytest.fail(
            f"{', '.join(missing)} must be on PATH: conda-forge has them in the packages"
            " kubernetes-server, kubernetes-client and etcd"
        )
    token = secrets.token_hex()
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", home / "accounts.key", 2048)
    with network([_ADDRESS]) as namespaces, ExitStack() as stack:
        kubernetes = Kubernetes(namespaces[_ADDRESS], home)
        kubernetes.do(
            "kubectl config set-cluster test --server https://127.0.0.1:6443"
            " --certificate-authority tls/apiserver.crt\n"
            f"kubectl config set-credentials admin --token {token}\n"
            "kubectl config set-context test --cluster test --user admin\n"
            "kubectl config use-context test"
        )
        for program in _SERVERS:
            stack.enter_context(kubernetes.serving(program))
            if program == "kube-apiserver":
                until(lambda: kubernetes.do("kubectl get --raw /readyz"))
        until(lambda: kubernetes.get("serviceaccounts"))
        kubernetes.do(
            "kubectl label namespace default pod-security.kubernetes.io/{enforce,warn}=restricted"
        )
        yield kubernetes
