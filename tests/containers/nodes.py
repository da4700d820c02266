"""Nodes without kubelets: a thread runs the pods that the scheduler has placed with `podman kube play`."""

import base64
import copy
import datetime
import json
import tempfile
import threading
from pathlib import Path

from control_plane import kubectl
from harness import fetch
from harness.lan import ADDRESSES
from podman import Container, output

NAMES = ["press", "weld", "paint"]


def take_files(volume):
    """Removes a volume's ConfigMap or Secret, and returns its files."""
    if "configMap" in volume:
        found = kubectl("get", "configmap", volume.pop("configMap")["name"])
        return {name: text.encode() for name, text in found["data"].items()}
    source = volume.pop("secret")
    optional = f"--ignore-not-found={source.get('optional', False)}"
    found = json.loads(output("kubectl", "get", "secret", source["secretName"], optional, "--output=json") or "{}")
    return {name: base64.b64decode(text) for name, text in found.get("data", {}).items()}


class Nodes(threading.Thread):
    """Each has a network namespace on one switch, and its files below `home/NAME`."""

    def __init__(self, home, lan):
        super().__init__()
        self.home, self.lan, self.has_ended = home, lan, threading.Event()
        self.failure: BaseException | None = None
        # The names of the pods that Podman has, and what happened: (node, "ready") and (node, exit code).
        self.played, self.events = set(), []
        for name in NAMES:
            lan.add(name)
            status = {"capacity": {"pods": "10"}, "conditions": [{"type": "Ready", "status": "True"}]}
            node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status}
            kubectl("create", "--filename=-", input=json.dumps(node))

    def run(self):
        try:
            while not self.has_ended.wait(1):
                for pod in kubectl("get", "pods")["items"]:
                    if "nodeName" in pod["spec"]:
                        self.reconcile(pod)
        except BaseException as error:
            self.failure = error
            # Ends a command that waits for a rollout.
            output("kubectl", "delete", "daemonsets", "--all")

    def stop(self):
        self.has_ended.set()
        self.join()
        if self.failure:
            raise self.failure

    def container_of(self, pod):
        name = f"{pod['metadata']['name']}-{pod['spec']['containers'][0]['name']}"
        return Container(name, lambda: self.lan.inside(pod["spec"]["nodeName"]))

    def members(self):
        return {pod["spec"]["nodeName"]: self.container_of(pod) for pod in kubectl("get", "pods")["items"]}

    def reconcile(self, pod):
        name, node = pod["metadata"]["name"], pod["spec"]["nodeName"]
        container, is_deleted = self.container_of(pod), "deletionTimestamp" in pod["metadata"]
        if name in self.played and (is_deleted or not container.inspect()["State"]["Running"]):
            output("podman", "stop", f"--time={pod['spec']['terminationGracePeriodSeconds']}", container.name)
            self.events.append((node, container.inspect()["State"]["ExitCode"]))
            (self.home / f"{name}.log").write_text(container.logs())
            output("podman", "pod", "rm", "--force", name)
            self.played.remove(name)
        if is_deleted:
            output("kubectl", "delete", "pod", name, "--force", "--ignore-not-found")
        elif name not in self.played:
            described = json.dumps(self.for_podman(pod))
            with self.lan.inside(node):
                output("podman", "kube", "play", "-", input=described)
            self.played.add(name)
        elif pod["status"]["phase"] == "Pending" and self.passes_probes(pod):
            self.events.append((node, "ready"))
            now = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
            status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": now}]}
            kubectl("patch", "pod", name, "--subresource=status", f"--patch={json.dumps({'status': status})}")

    def passes_probes(self, pod):
        (container,) = pod["spec"]["containers"]
        node, ports = pod["spec"]["nodeName"], {port["name"]: port["containerPort"] for port in container["ports"]}
        probes = [container[f"{kind}Probe"]["httpGet"] for kind in ["startup", "liveness", "readiness"]]
        with self.lan.switch.network():
            return all(fetch(f"{ADDRESSES[node]}:{ports[probe['port']]}", probe["path"]) for probe in probes)

    def for_podman(self, pod):
        """The pod, with all filled in that Podman cannot know."""
        spec = copy.deepcopy(pod["spec"])
        node, (container,) = spec["nodeName"], spec["containers"]
        fields = {"spec.nodeName": node, "status.hostIP": ADDRESSES[node]}
        for variable in container["env"]:
            variable["value"] = fields[variable.pop("valueFrom")["fieldRef"]["fieldPath"]]
            container["args"] = [word.replace(f"$({variable['name']})", variable["value"]) for word in container["args"]]
        # Podman rejects ports on the host's network, probes with a curl in the container, and restarts without a pause.
        del container["ports"], container["livenessProbe"]
        spec["restartPolicy"] = "Never"

        for volume in spec["volumes"]:
            if "hostPath" in volume:
                volume["hostPath"]["path"] = f"{self.home / node}{volume['hostPath']['path']}"
            elif "emptyDir" not in volume:
                # Podman 4.3 leaves out an optional Secret, and crashes on another.
                directory = Path(tempfile.mkdtemp(dir=self.home))
                directory.chmod(0o755)
                for name, data in take_files(volume).items():
                    (directory / name).write_bytes(data)
                volume["hostPath"] = {"path": str(directory), "type": "Directory"}
        return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod["metadata"]["name"]}, "spec": spec}
