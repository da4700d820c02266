"""Packs directories as the layers of a container image, without a daemon.

    image.py NAME VERSION ARCHITECTURE LEVEL FILE TREE...    for example: image.py lineside 0.1.0 amd64 9 image.tar base top

FILE is a tar of an OCI image layout. Like that of `docker save`, it also has a manifest.json, which older engines need.
All times are SOURCE_DATE_EPOCH.
"""

import gzip
import hashlib
import io
import json
import os
import pathlib
import sys
import tarfile
import time
from typing import Any

# No registry answers for this name, so an engine that lacks the image cannot pull a stranger's.
REGISTRY = "localhost"
# Docker's media types: the OCI's configuration has no health check, so Podman would drop it.
MEDIA = "application/vnd.docker"
INDEX = "application/vnd.oci.image.index.v1+json"
MANIFEST = "distribution.manifest.v2+json"
DATA = "/var/lib/lineside"
# The user `lineside` of image-base. A number, so that Kubernetes can tell that it is not root.
USER = 65532
SECOND_NS = 10**9

CONTAINER = {
    "User": f"{USER}:{USER}",
    "Entrypoint": ["/usr/bin/lineside"],
    "Cmd": ["up"],
    "Env": ["PATH=/usr/bin", f"HOME={DATA}", f"LINESIDE__MEMBER__DATA_DIR={DATA}"],
    "WorkingDir": "/",
    "Volumes": {DATA: {}},
    "ExposedPorts": {"7443/udp": {}, "8080/tcp": {}},
    "StopSignal": "SIGTERM",
    "Healthcheck": {
        # Not `status`, which fails on every member as soon as any one is down. The data directory names the member's
        # address, whatever it listens on. Without the settings file, whose seeds would respond in its place.
        "Test": ["CMD", "/usr/bin/lineside", "members", "--config", "/dev/null"],
        "Interval": 10 * SECOND_NS,
        "Timeout": 10 * SECOND_NS,
        "StartPeriod": 60 * SECOND_NS,
        "Retries": 3,
    },
}


class Layout:
    """The files of an image layout, by their paths."""

    def __init__(self) -> None:
        self.files = {"oci-layout": encode({"imageLayoutVersion": "1.0.0"})}

    def add(self, kind: str, data: bytes) -> dict[str, Any]:
        """Stores a blob, and returns its descriptor."""
        descriptor = {"mediaType": f"{MEDIA}.{kind}", "digest": digest(data), "size": len(data)}
        self.files[path_of(descriptor)] = data
        return descriptor

    def write(self, file: pathlib.Path, epoch: int) -> None:
        """Writes all as one tar."""
        with tarfile.open(file, "w") as archive:
            for name, data in sorted(self.files.items()):
                entry = tarfile.TarInfo(name)
                entry.size, entry.mtime = len(data), epoch
                archive.addfile(entry, io.BytesIO(data))


def main(name: str, version: str, architecture: str, level: int, file: pathlib.Path, trees: list[pathlib.Path]) -> None:
    """Writes the image, whose lowest layer is the first tree."""
    epoch = int(os.environ["SOURCE_DATE_EPOCH"])
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(epoch))
    layout, layers, diff_ids = Layout(), [], []
    for tree in trees:
        plain = layer(tree, epoch)
        diff_ids.append(digest(plain))
        layers.append(layout.add("image.rootfs.diff.tar.gzip", gzip.compress(plain, level, mtime=0)))

    about = {"title": "Lineside", "version": version, "licenses": "Apache-2.0"}
    platform = {"architecture": architecture, "os": "linux"}
    settings = {
        **platform,
        "created": created,
        "config": {**CONTAINER, "Labels": {f"org.opencontainers.image.{key}": value for key, value in about.items()}},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
        "history": [{"created": created, "created_by": f"deploy/package/build: {tree.name}"} for tree in trees],
    }
    config = layout.add("container.image.v1+json", encode(settings))
    manifest = {"schemaVersion": 2, "mediaType": f"{MEDIA}.{MANIFEST}", "config": config, "layers": layers}
    reference = f"{REGISTRY}/{name}:{version}"
    names = {"io.containerd.image.name": reference, "org.opencontainers.image.ref.name": reference}
    listed = layout.add(MANIFEST, encode(manifest)) | {"platform": platform, "annotations": names}
    layout.files["index.json"] = encode({"schemaVersion": 2, "mediaType": INDEX, "manifests": [listed]})
    for_docker = {"Config": path_of(config), "RepoTags": [reference], "Layers": [path_of(each) for each in layers]}
    layout.files["manifest.json"] = encode([for_docker])
    layout.write(file, epoch)


def layer(tree: pathlib.Path, epoch: int) -> bytes:
    """A tar of the tree, with nothing of the machine that packs it."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:

        def normalise(entry: tarfile.TarInfo) -> tarfile.TarInfo:
            entry.uname = entry.gname = ""
            entry.mtime = epoch
            # A new volume takes its owner and mode from the image's directory.
            owner, mode = {DATA: (USER, 0o700), "/tmp": (0, 0o1777)}.get(f"/{entry.name}", (0, None))
            entry.uid = entry.gid = owner
            entry.mode = mode or (0o755 if entry.mode & 0o100 else 0o644)
            return entry

        for path in sorted(tree.iterdir()):
            archive.add(path, path.name, filter=normalise)
    return packed.getvalue()


def encode(document: object) -> bytes:
    """JSON, the same bytes every time."""
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()


def digest(data: bytes) -> str:
    """What the format calls these bytes."""
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def path_of(descriptor: dict[str, Any]) -> str:
    """Where a blob lies in the layout."""
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


if __name__ == "__main__":
    image_file, *layer_trees = map(pathlib.Path, sys.argv[5:])
    main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]), image_file, layer_trees)
