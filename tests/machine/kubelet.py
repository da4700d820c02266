"""Makes a guest a Kubernetes node: Debian's containerd, and the kubelet."""

import hashlib
import io
import json
import os
import shutil
import tarfile
from pathlib import Path

from guest import Guest

PAUSE = "localhost/pause:1"
CONTAINERD = f"""\
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ SystemdCgroup = true }}
"""
# A node is not ready without a network, although the chart's pods use the host's.
NETWORK = {"cniVersion": "0.4.0", "name": "unused", "plugins": [{"type": "loopback"}]}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "cgroupDriver": "systemd",
    # The API server of the tests has no client certificate, and nothing else is on this network.
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    # There is no kube-proxy.
    "makeIPTablesUtilChains": False,
    "runtimeRequestTimeout": "10m",
}


def archive(files: dict[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
    return packed.getvalue()


def pause_image() -> bytes:
    """The process that holds a pod's namespaces, which a node otherwise pulls from a registry."""
    layer = archive({"pause": Path("/usr/bin/catatonit").read_bytes()})
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Entrypoint": ["/pause", "-P"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [PAUSE], "Layers": ["layer.tar"]}]
    descriptions = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps(manifest).encode()}
    return archive({"layer.tar": layer, **descriptions})


def start_kubelet(guest: Guest) -> None:
    """It registers with the control plane of KUBECONFIG."""
    config = json.loads(Path(os.environ["KUBECONFIG"]).read_text())
    authority = config["clusters"][0]["cluster"]["certificate-authority"]
    guest.write(authority, Path(authority).read_text())
    guest.write("/etc/kubernetes/kubeconfig", json.dumps(config))
    guest.write("/etc/kubernetes/kubelet.json", json.dumps(KUBELET))
    guest.write("/etc/containerd/config.toml", CONTAINERD)
    guest.write("/etc/cni/net.d/unused.conflist", json.dumps(NETWORK))
    guest.upload(Path(shutil.which("kubelet") or "kubelet"), "/usr/local/bin")
    guest.run("chmod +x /usr/local/bin/kubelet && systemctl start containerd")
    guest.run("ctr --namespace k8s.io images import -", pause_image())
    files = "--config=/etc/kubernetes/kubelet.json --kubeconfig=/etc/kubernetes/kubeconfig"
    guest.run(f"systemd-run --unit=kubelet kubelet {files} --node-ip={guest.address}")
