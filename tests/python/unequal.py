"""Machines of unequal speed on one computer: each has its own file of the model `net`, with equal results. Needs onnx."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from harness import BINARY, Member, ProcessGroup
from onnx import TensorProto, helper, numpy_helper

INFER = "/v2/models/net/infer"
ROW = {"inputs": [{"name": "x", "datatype": "FP32", "shape": [1, 1], "data": [2]}]}


def write_model(repository: Path, products: int) -> Path:
    """Writes a model that returns its input after so many matrix products, of a few milliseconds each."""
    nodes = [helper.make_node("Mul", ["x", "w"], ["m0"])]
    nodes += [helper.make_node("MatMul", ["w", f"m{step}"], [f"m{step + 1}"]) for step in range(products)]
    nodes += [helper.make_node("ReduceMax", [f"m{products}"], ["y"])]
    takes, gives = (helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, 1]) for name in "xy")
    graph = helper.make_graph(nodes, "net", [takes], [gives], [numpy_helper.from_array(np.eye(512, dtype="float32"), "w")])
    (folder := repository / "net/1").mkdir(parents=True, exist_ok=True)
    onnx.save(helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 13)]), folder / ".new.onnx")
    (folder / ".new.onnx").rename(folder / "model.onnx")
    return repository


class UnequalCluster(ProcessGroup[Member]):
    """A gateway, and the nodes that are added to it."""

    def __init__(self, home: Path, binary: Path = BINARY) -> None:
        self.home, self.binary = home, binary
        self.gateway = Member(home, "gate", role="gateway", binary=binary, settings={"LINESIDE__GATEWAY__SLOW_START": "0s"})
        super().__init__({"gate": self.gateway.start()})

    def add(self, name: str, products: int, sessions: int, *, on_demand: bool = False) -> Member:
        """Starts a member with its own HTTP port, and waits until the gateway knows its model."""
        node = {"SHARE": "false", "SESSIONS": str(sessions), "ON_DEMAND": str(on_demand).lower()}
        settings = {f"LINESIDE__NODE__{key}": value for key, value in node.items()}
        models = write_model(self.home / f"{name}-models", products)
        member = Member(self.home, name, models=models, settings=settings, binary=self.binary)
        member.join_token = self.gateway.command("token", "create")["token"]
        self.processes[name] = member.start()
        self.wait_until(lambda: self.state(name) == ("UNAVAILABLE" if on_demand else "READY"))
        return member

    def state(self, name: str) -> str | None:
        """The state of a node's model, as the gateway knows it."""
        rows = [row.get("member") or {} for row in self.gateway.rpc("cluster.members").get("members", []) if row["name"] == name]
        return next((str(model["state"]) for row in rows for model in row.get("models", [])), None)

    def flight(self, headers: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Makes a request that must succeed, and returns its flight record."""
        response = self.gateway.post(f"{INFER}?explain", ROW, headers)
        assert response.status == 200 and response.json()["outputs"][0]["data"] == [2], response
        return dict(json.loads(response.headers["x-lineside-flight"])["flight"])

    def count(self, name: str, requests: int) -> int:
        """Makes requests one after the other, and counts those that a node ran."""
        return sum(self.flight()["node"] == self[name].address["node"] for _ in range(requests))
