"""The commands of the manual for the Helm chart, on two nodes with kubelets. The control plane runs outside them."""

import contextlib
import json
import ssl

from control_plane import control_plane, kubectl
from guest import PATIENCE_S, Guest
from harness import ROOT, fetch, wait_until
from kubelet import start_kubelet
from podman import IMAGE_FILE, SAMPLES, Shell, attempt, blocks, output

PREPARE, INSTALL, JOIN, CREATE_KEY, UPGRADE = blocks("K3s with Helm")
ADDRESSES = {"press": "10.0.0.7", "weld": "10.0.0.8"}
# K3s runs its own containerd's `ctr` so.
K3S = 'k3s() { "$1" --namespace k8s.io "${@:2}"; }'
SCRATCH = (ROOT / "models/samples/surface-defects/scratch-00.png").read_bytes()


def ready_pods():
    """Their names, by their nodes."""
    pods = [pod for pod in kubectl("get", "pods")["items"] if "deletionTimestamp" not in pod["metadata"]]
    ready = [pod for pod in pods if any(status["ready"] for status in pod["status"].get("containerStatuses", []))]
    return {pod["spec"]["nodeName"]: pod["metadata"]["name"] for pod in ready}


def lineside(node, *arguments):
    return attempt("kubectl", "exec", ready_pods()[node], "--", "lineside", *arguments)


def wait_for(probe):
    return wait_until(probe, lambda: attempt("kubectl", "describe", "pods").stdout, PATIENCE_S)


def identities(home):
    """Waits until each member sees all others, and gives a verdict to the client whose files are in `home`."""
    tls = ssl.create_default_context(cafile=home / "lineside-ca.pem")
    headers = {"Content-Type": "image/png", "X-Api-Key": (home / "mes.key").read_text().strip()}
    wait_for(lambda: ready_pods().keys() == ADDRESSES.keys())

    def alive(node):
        members = json.loads(lineside(node, "members", "--json").stdout or "{}").get("members", [])
        found = {member["name"]: member["node"] for member in members if member["state"] == "alive"}
        return found if found.keys() == ADDRESSES.keys() else None

    def verdict(address):
        return fetch(f"{address}:8080", "/v2/models/surface-defects/predict", SCRATCH, headers=headers, tls=tls)

    for address in ADDRESSES.values():
        assert wait_for(lambda address=address: verdict(address)).json()["verdict"] == "NOK"
    return [wait_for(lambda node=node: alive(node)) for node in ADDRESSES]


def test_pods_become_ready_and_keep_their_identity(network, tmp_path):
    shell = Shell(tmp_path)
    with contextlib.ExitStack() as cleanup:
        cleanup.enter_context(control_plane(tmp_path, "10.0.0.254"))
        for name, address in ADDRESSES.items():
            guest = cleanup.enter_context(Guest(tmp_path, name, address, network.switch, memory_mb=2048))
            start_kubelet(guest)
            guest.upload(IMAGE_FILE, "/root")
            guest.run(f"cd /root\n{K3S}\n{PREPARE}")
        output("kubectl", "wait", "--for=condition=Ready", "--timeout=4m", *(f"node/{name}" for name in ADDRESSES))

        shell(INSTALL)
        pod = wait_for(lambda: ready_pods().get("press"))
        wait_for(lambda: len(kubectl("get", "pods")["items"]) == 1)
        output("kubectl", "exec", pod, "--", "lineside", "models", "push", f"{SAMPLES}/models/surface-defects")
        shell(JOIN.replace("weld paint", "weld"))
        shell(CREATE_KEY)
        before = identities(tmp_path)
        # Without its token, a pod can only start with the identity that its node has kept.
        output("kubectl", "delete", "secret", "lineside-tokens")

        for node, pod in ready_pods().items():
            output("kubectl", "delete", "pod", pod)
            assert identities(tmp_path) == before, node

        replaced = ready_pods()
        (tmp_path / "plant.toml").write_text('gateway.deadline = "17s"\n')
        shell(f"{UPGRADE}kubectl rollout status daemonset/line-member")
        assert identities(tmp_path) == before
        for node, pod in ready_pods().items():
            assert pod != replaced[node] and '"17s"' in lineside(node, "config", "show").stdout
            (status,) = kubectl("get", "pod", pod)["status"]["containerStatuses"]
            assert status["restartCount"] == 0
