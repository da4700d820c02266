"""Kubernetes without nodes: etcd, the API server, the scheduler, and the controllers that a DaemonSet needs."""

import contextlib
import json
import os
import secrets

from harness import Process, ProcessGroup
from podman import attempt, output


class Program(Process):
    def __init__(self, home, command, probe):
        super().__init__(home / f"{command[0]}.log")
        self.command, self.probe = command, probe

    def command_line(self):
        return self.command

    def is_ready(self):
        return self.probe()

    def close(self):
        self.kill()


def kubectl(*arguments, **options):
    """The JSON of a command that has to succeed."""
    return json.loads(output("kubectl", *arguments, "--output=json", **options))


@contextlib.contextmanager
def control_plane(home, address="127.0.0.1"):
    """Sets KUBECONFIG, and the places where Helm and kubectl write."""
    server = f"https://{address}:6443"
    token, key, config = secrets.token_hex(), home / "accounts.key", home / "kubeconfig"
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    output("openssl", "genrsa", "-out", key)
    entries = {
        "cluster": {"server": server, "certificate-authority": f"{home}/apiserver.crt"},
        "user": {"token": token},
        "context": {"cluster": "test", "user": "test"},
    }
    lists = {f"{kind}s": [{"name": "test", kind: entry}] for kind, entry in entries.items()}
    config.touch(0o600)
    config.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **lists}))
    os.environ |= {"KUBECONFIG": str(config), "KUBECACHEDIR": str(home / "cache")}
    os.environ |= {f"HELM_{kind}_HOME": str(home / "helm") for kind in ["CACHE", "CONFIG", "DATA"]}

    succeeds = lambda *command: lambda: attempt(*command).returncode == 0
    api_server = [
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={address}", f"--cert-dir={home}",
        f"--token-auth-file={home}/tokens.csv", "--authorization-mode=RBAC", f"--service-account-issuer={server}",
        f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
        # No pod talks to it, but it insists on an address other than loopback.
        "--advertise-address=10.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.43.0.0/24",
        # Only a kubelet's reports would lift the taint of a new node.
        "--disable-admission-plugins=TaintNodesByCondition",
        # No DNS knows the nodes' names.
        "--kubelet-preferred-address-types=InternalIP",
    ]  # fmt: skip
    client = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
    controllers = ["kube-controller-manager", *client, "--controllers=daemonset,garbagecollector,serviceaccount"]
    programs = [
        Program(home, ["etcd", f"--data-dir={home}/etcd"], succeeds("etcdctl", "endpoint", "health")),
        Program(home, api_server, succeeds("kubectl", "get", "--raw=/readyz")),
        Program(home, ["kube-scheduler", *client], lambda: True),
        Program(home, controllers, succeeds("kubectl", "get", "serviceaccount/default")),
    ]
    with ProcessGroup({program.command[0]: program for program in programs}) as group:
        for program in programs:
            program.start()
        yield group
