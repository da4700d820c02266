"""The harness of the Python suites: members, clusters and third-party servers as real processes on loopback.

It needs the standard library only. `tests/python/pytest` puts it on the import path.
"""

from .member import BINARY, ROOT, Cluster, Member, copy_models, run
from .network import Response, certificate, fetch, free_port, request
from .process import TIMEOUT_S, Process, ProcessGroup, poll, wait_until
from .seeds import random_seed

__all__ = [
    "BINARY", "ROOT", "TIMEOUT_S", "Cluster", "Member", "Process", "ProcessGroup", "Response",
    "certificate", "copy_models", "fetch", "free_port", "poll", "random_seed", "request", "run", "wait_until",
]  # fmt: skip
