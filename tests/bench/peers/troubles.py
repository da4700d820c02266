"""Troubled clusters of the balancer's simulation as real processes, beside another build: `just bench troubles`.

Reads one cluster a line, as JSON. Both builds get the same requests at the same time. Their models sleep, so that one
computer can stand for several machines.
"""

import asyncio
import json
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from harness import ROOT, Member, ProcessGroup
from onnx import TensorProto, helper, numpy_helper

Json = dict[str, Any]

# ONNX Runtime calls this function of libm for Acosh.
SLEEP = "#include <unistd.h>\nfloat acoshf(float ms) { usleep(ms * 1000); return ms; }\n"
HANG_FACTOR = 200
# More than a small node's runs may take.
LARGE_ELEMENTS = 15 << 20
# An input's first elements: a factor on the run time, whether it needs memory, and whether the sickness is on. Each is
# offset by 2, so that the synthetic input of a warm-up run is an ordinary request.
OFFSET = 2


def write_model(folder: Path, ms: float, *, is_small: bool, sickness: str | None) -> None:
    nodes: list[onnx.NodeProto] = []
    constants: list[TensorProto] = []

    def apply(operator: str, *inputs: str | float | list[int], **attributes: Any) -> str:
        names = [it if isinstance(it, str) else f"c{len(nodes)}.{at}" for at, it in enumerate(inputs)]
        for name, value in zip(names, inputs, strict=True):
            if not isinstance(value, str):
                constants.append(
                    numpy_helper.from_array(np.array(value, "int64" if isinstance(value, list) else "float32"), name)
                )
        nodes.append(helper.make_node(operator, names, [f"v{len(nodes)}"], **attributes))
        return nodes[-1].output[0]

    padded = apply("Concat", "x", "x", "x", axis=0)
    factor, needs_memory, is_sick = (apply("Relu", apply("Sub", apply("Gather", padded, [at]), OFFSET)) for at in range(3))
    wait = apply("Mul", apply("Where", apply("Greater", factor, 0), factor, 1), ms / 4)
    if sickness == "hangs":
        wait = apply("Mul", wait, apply("Add", apply("Mul", is_sick, HANG_FACTOR - 1), 1))
    if sickness == "fails":
        wait = apply("Gather", wait, apply("Cast", is_sick, to=TensorProto.INT64))
    wait = apply("Acosh", wait)
    if is_small:
        elements = apply("Cast", apply("Add", apply("Mul", needs_memory, LARGE_ELEMENTS), 1), to=TensorProto.INT64)
        wait = apply("ReduceMax", apply("Expand", wait, elements))
    nodes.append(helper.make_node("Acosh", [apply("Acosh", apply("Acosh", wait))], ["y"]))
    takes = helper.make_tensor_value_info("x", TensorProto.FLOAT, ["n"])
    gives = helper.make_tensor_value_info("y", TensorProto.FLOAT, [1])
    graph = helper.make_graph(nodes, "sleep", [takes], [gives], constants)
    (folder / "1").mkdir(parents=True)
    onnx.save(helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 13)]), folder / "1/model.onnx")


class TroubledCluster(ProcessGroup[Member]):
    def __init__(self, home: Path, binary: Path, library: Path, plan: Json) -> None:
        super().__init__({})
        self.home, self.binary, self.library, self.plan = home, binary, library, plan
        home.mkdir()

    def add(self, name: str, role: str, settings: dict[str, str], models: Path | None = None) -> None:
        member = Member(self.home, name, role=role, models=models, settings=settings, binary=self.binary, detecting=True)
        if self.processes:
            member.join_token = self["gateway0"].command("token", "create")["token"]
        self.processes[name] = member.start()

    def start(self) -> None:
        for index in range(self.plan["gateways"]):
            self.add(f"gateway{index}", "gateway", {"LINESIDE__GATEWAY__DEADLINE_MAX": "60s"})
        for index, node in enumerate(self.plan["nodes"]):
            models = self.home / f"models{index}"
            for number, model in enumerate(node["models"]):
                sickness = None if number else node["sickness"]
                write_model(models / f"m{number}", model["ms"], is_small=node["small"], sickness=sickness)
                (models / f"m{number}/model.toml").write_text(f"[instances]\ncount = {model['sessions']}\n")
            # One node has the unused models, and no more than overflow a gateway's table.
            for number in range(0 if index else min(self.plan["unused_models"], 300)):
                shutil.copytree(ROOT / "models/repository/add/1", models / f"idle{number}/1")
                (models / f"idle{number}/model.toml").write_text("[instances]\ncount = 1\n")
            settings = {
                "LD_PRELOAD": str(self.library),
                "LINESIDE__NODE__SHARE": "false",
                "LINESIDE__NODE__SESSIONS": str(node["cores"]),
            }
            self.add(
                f"node{index}", "node", settings | ({"LINESIDE__NODE__RUN_MEMORY_MAX": "64MiB"} if node["small"] else {}), models
            )
        self.wait_until(self.is_complete, 300)

    def kill(self) -> None:
        for member in self.running():
            member.kill()

    def is_complete(self) -> bool:
        expected = len(self.plan["nodes"]) * len(self.plan["nodes"][0]["models"])
        for index in range(self.plan["gateways"]):
            rows = self[f"gateway{index}"].rpc("cluster.members").get("members", [])
            models = [model for row in rows for model in (row.get("member") or {}).get("models", [])]
            if sum(model["name"].startswith("m") and model["state"] == "READY" for model in models) < expected:
                return False
        return True

    async def send(self, call: Json) -> float | None:
        """Returns a request's time, or None if it is lost."""
        await asyncio.sleep(call["at_ms"] / 1e3)
        data = [OFFSET + call["factor"], OFFSET + call["needs_memory"], OFFSET + call["sick"], *[0] * int(256 * call["size"])]
        body = json.dumps({"inputs": [{"name": "x", "datatype": "FP32", "shape": [len(data)], "data": data}]})
        address, began = self[f"gateway{call['gateway']}"].http, time.monotonic()
        head = f"POST /v2/models/m{call['model']}/infer HTTP/1.1\r\nHost: {address}\r\nContent-Length: {len(body)}\r\n"
        reader, writer = await asyncio.open_connection(*address.split(":"))
        try:
            writer.write(f"{head}X-Request-Timeout-Ms: {self.plan['timeout_ms']:.0f}\r\n\r\n{body}".encode())
            status = await asyncio.wait_for(reader.readline(), self.plan["patience_ms"] / 1e3)
        except TimeoutError:
            return None
        finally:
            writer.close()
        return time.monotonic() - began if b" 200 " in status else None

    async def run(self) -> list[float | None]:
        for index, node in enumerate(self.plan["nodes"]):
            if node["death"] and (process := self[f"node{index}"].popen):
                number = signal.SIGKILL if node["death"] == "killed" else signal.SIGSTOP
                asyncio.get_running_loop().call_later(self.plan["death_ms"] / 1e3, process.send_signal, number)
        return await asyncio.gather(*map(self.send, self.plan["calls"]))


async def run_both(own: TroubledCluster, other: TroubledCluster) -> tuple[list[float | None], list[float | None]]:
    return await asyncio.gather(own.run(), other.run())


def main() -> None:
    builds = [Path(build).resolve() for build in sys.argv[1:3]]
    for plan in [json.loads(line) for line in sys.stdin]:
        with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
            library = Path(directory, "sleep.so")
            subprocess.run(
                ["cc", "-shared", "-fPIC", "-fno-builtin", "-o", library, "-xc", "-"], input=SLEEP, text=True, check=True
            )
            clusters = [TroubledCluster(Path(directory, str(at)), build, library, plan) for at, build in enumerate(builds)]
            for cluster in clusters:
                stack.callback(cluster.kill)
                cluster.start()
            own, other = asyncio.run(run_both(*clusters))
        served = [(one, two) for one, two in zip(own, other, strict=True) if one and two]
        ratio = sum(one for one, _ in served) / sum(two for _, two in served)
        print(
            f"seed {plan['seed']}: of {len(own)} requests, {own.count(None)} are lost and {other.count(None)} by the other; "
            f"mean time / the other build's {ratio:.2f}",
            flush=True,
        )


if __name__ == "__main__":
    main()
