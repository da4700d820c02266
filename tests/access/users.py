"""Callers of a gateway, with or without a key."""

import json
import os
from dataclasses import dataclass, replace

from harness import BINARY, Member, request
from websockets.sync.client import connect


def add_member(cluster, name, role, **settings):
    member = Member(cluster.home, name, role=role, models=cluster.models, settings=settings, binary=binary())
    if cluster.processes:
        member.join_token = cluster.founder.command("token", "create", "--role", role)["token"]
    cluster.processes[name] = member
    return member.start()


def binary():
    return os.environ.get("BINARY") or BINARY


@dataclass(frozen=True)
class User:
    member: Member
    key: str | None = None

    def at(self, member):
        return replace(self, member=member)

    def send(self, method, path, body=None):
        return request(self.member.http, method, path, body, {"X-Api-Key": self.key} if self.key else {})

    def is_known(self):
        return self.send("GET", "/v2").status == 200

    def _rpc(self, method, params):
        return self.send("POST", "/rpc", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).json()

    def call(self, method, **params):
        response = self._rpc(method, params)
        assert "result" in response, response
        return response["result"]

    def error(self, method, code="PERMISSION_DENIED", **params):
        """The message of a call that must fail."""
        response = self._rpc(method, params)
        assert response.get("error", {}).get("data", {}).get("name") == code, response
        return response["error"]["message"]

    def socket(self):
        return connect(f"ws://{self.member.http}/rpc/ws", additional_headers={"X-Api-Key": self.key}, proxy=None)


def socket_call(socket, method):
    socket.send(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method}))
    return json.loads(socket.recv(timeout=30))
