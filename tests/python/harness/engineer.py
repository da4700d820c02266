"""Calls a gateway with an engineer's key."""

import itertools
from typing import Any

from .member import Member
from .network import Response, request

Settings = dict[str, Any]

# Two valid keys cannot have one name.
NUMBERS = itertools.count(1)


class Engineer:
    def __init__(self, member: Member, key: str | None = None) -> None:
        self.member = member
        self.key: str = key or member.command("keys", "create", "--name", f"anna-{next(NUMBERS)}", "--role", "engineer")["key"]
        member.wait_until(lambda: "result" in self.rpc("teaching.get", station="any"))

    def send(self, method: str, path: str, body: Any = None) -> Response:
        return request(self.member.http, method, path, body, {"X-Api-Key": self.key})

    def rpc(self, method: str, **params: Any) -> Any:
        return self.send("POST", "/rpc", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).json()

    def call(self, method: str, **params: Any) -> Any:
        response = self.rpc(method, **params)
        assert "result" in response, response
        return response["result"]

    def error(self, method: str, **params: Any) -> Any:
        return self.rpc(method, **params)["error"]["message"]

    def apply(self, settings: Settings, **secrets: str) -> Any:
        revision = self.call("stations.settings", station=settings["name"])["revision"]
        return self.call("stations.apply", settings=settings, revision=revision, **secrets)

    def test(self, settings: Settings, **secrets: str) -> Response:
        return self.send("POST", "/v1/cameras/test", {"settings": settings, **secrets})
