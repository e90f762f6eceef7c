"""A real API server, scheduler and controller manager take kubernetes.yaml, as the manual says.

`test_containers.py` runs what is inside the pods.
"""

import re
import time

import pytest

from tests.deployment.hosts import ROOT, until
from tests.deployment.kubernetes import control_plane

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(900)]

INSTALL, CHECK, ADD, RETIRE = re.findall(
    r"^<!-- not run: needs Kubernetes -->\n```sh\n(.*?)^```",
    (ROOT / "docs/operate/containers.md").read_text(),
    re.M | re.S,
)
PODS = {"dynamo-0", "dynamo-1", "dynamo-2"}


def without_pods(commands):
    """Those of these commands that need no running pod."""
    return re.sub(r"^(in_pod|kubectl rollout) .*", "", commands, flags=re.M)


def machines_of(kubernetes):
    """By pod, the machine to which it is bound."""
    pods = kubernetes.get("pods").items()
    return {name: pod["spec"]["nodeName"] for name, pod in pods if "nodeName" in pod["spec"]}


def served_by(kubernetes, service):
    """The pods to which a service leads, each with its host name and port."""
    slices = kubernetes.get(f"endpointslices -l kubernetes.io/service-name={service}")
    return {
        (endpoint["targetRef"]["name"], endpoint.get("hostname"), port["port"])
        for one in slices.values()
        for endpoint in one["endpoints"] or ()
        for port in one["ports"]
        if endpoint["conditions"]["ready"]
    }


def front_ends_of(pods):
    return {(pod, None, port) for pod in pods for port in (8098, 6379)}


def has_its_certificates(kubernetes, pod):
    volumes = kubernetes.get("pods")[pod]["spec"]["volumes"]
    [name] = [volume["secret"]["secretName"] for volume in volumes if "secret" in volume]
    return kubernetes.get("secrets")[name]["data"].keys() >= {"ca.pem", f"{pod}.pem"}


def disruptions_allowed(kubernetes):
    return kubernetes.get("poddisruptionbudgets")["dynamo"]["status"]["disruptionsAllowed"]


@pytest.fixture
def kubernetes(tmp_path):
    """With three machines and four volumes, after the first commands of the manual."""
    (tmp_path / "config").symlink_to(ROOT / "config")
    with control_plane(tmp_path) as made:
        for number in range(3):
            made.add_machine(number)
        for number in range(4):
            made.add_volume(number)
        assert "would violate" not in made.do(
            "kubectl apply --server-side --validate=strict --dry-run=server"
            " -f config/kubernetes.yaml 2>&1"
        )
        made.do(without_pods(INSTALL))
        until(lambda: machines_of(made).keys() == PODS)
        yield made


def test_pods_resolve_before_ready_and_are_evicted_one_at_a_time(kubernetes):
    assert len(set(machines_of(kubernetes).values())) == 3
    for pod in PODS:
        assert has_its_certificates(kubernetes, pod)
        kubernetes.report(pod, is_ready=False)
    until(lambda: served_by(kubernetes, "dynamo-peers") == {(pod, pod, 9098) for pod in PODS})
    assert not served_by(kubernetes, "dynamo")

    for pod in PODS:
        kubernetes.report(pod, is_ready=True)
    kubernetes.do("kubectl rollout status statefulset/dynamo --timeout 60s")
    until(lambda: served_by(kubernetes, "dynamo") == front_ends_of(PODS))

    until(lambda: disruptions_allowed(kubernetes))
    kubernetes.evict("dynamo-0")
    with pytest.raises(AssertionError, match="disruption budget"):
        kubernetes.evict("dynamo-1")
    until(lambda: served_by(kubernetes, "dynamo") == front_ends_of(PODS - {"dynamo-0"}))


def test_rolling_update_waits_30_s_after_each_pod_is_ready(kubernetes):
    for pod in PODS:
        kubernetes.report(pod, is_ready=True)
    kubernetes.do("kubectl set image statefulset/dynamo dynamo=dynamo:next")
    kubernetes.stop("dynamo-2")
    until(lambda: machines_of(kubernetes).keys() == PODS)
    ready_s = int(time.time())
    kubernetes.report("dynamo-2", is_ready=True, since_s=ready_s)
    assert until(kubernetes.stopping) == {"dynamo-1"}
    assert time.time() - ready_s >= 30, "minReadySeconds needs Kubernetes 1.34"


def test_check_runs_the_new_image_beside_the_pod_and_gets_no_traffic(kubernetes):
    kubernetes.do(CHECK.partition("kubectl logs")[0].replace("NEW_IMAGE", "dynamo:next"))
    pods = kubernetes.get("pods")
    original, copy = pods["dynamo-0"], pods["dynamo-check"]
    [container] = copy["spec"]["containers"]
    assert container["image"] == "dynamo:next"
    assert container["command"][-1].startswith("DYNAMO_NODE_ID=dynamo-0; ")
    assert container["command"][-1].endswith("serve --config /etc/dynamo/node.toml --check")
    for name in ("nodeName", "volumes", "securityContext"):
        assert copy["spec"][name] == original["spec"][name]
    assert "app.kubernetes.io/name" not in copy["metadata"].get("labels", ())


def test_fourth_pod_can_be_added_on_new_machine_and_removed(kubernetes):
    def is_kept_apart():
        pod = kubernetes.get("pods").get("dynamo-3")
        conditions = pod["status"].get("conditions", ()) if pod else ()
        return any("anti-affinity" in one.get("message", "") for one in conditions)

    kubernetes.do(ADD)
    until(is_kept_apart)
    assert has_its_certificates(kubernetes, "dynamo-3")
    kubernetes.add_machine(3)
    until(lambda: machines_of(kubernetes).get("dynamo-3") == "machine-3")

    scale, delete_claim = without_pods(RETIRE).strip().splitlines()
    kubernetes.do(scale)
    kubernetes.stop("dynamo-3")
    kubernetes.do(f"{delete_claim} --timeout 60s")
    assert kubernetes.get("pods").keys() == PODS
    assert kubernetes.get("persistentvolumeclaims").keys() == {f"data-{pod}" for pod in PODS}
