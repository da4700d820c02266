"""Generations in a cluster of 75b7c0f and a newer binary, as during a rolling upgrade. `run` starts this."""

import sys
from pathlib import Path
from typing import Any

from harness import Cluster, Member, Response
from harness.scripted import CHATML, scripted_gguf
from report import Report
from stored import RELEASE

CHAT = "/v1/chat/completions"
SETTINGS = {"LINESIDE__NODE__TRIAL": "false"}
REASONING = ("<think>", "Hm.", "</think>", "Four.")
# Enough for each of two nodes to get some, if nothing prevents it.
REQUESTS = 16


def chat(gateway: Member, **options: Any) -> Response:
    return gateway.post(CHAT, {"model": "thinker", "messages": [{"role": "user", "content": "2 + 2?"}], **options})


def join(cluster: Cluster, name: str, role: str, binary: Path) -> Member:
    member = Member(cluster.home, name, role=role, models=cluster.models, settings=SETTINGS, binary=binary)
    if cluster.processes:
        member.join_token = cluster.founder.command("token", "create")["token"]
    cluster.processes[name] = member
    return member.start()


def check(report: Report, cluster: Cluster, old: Path, new: Path) -> None:
    gateway = join(cluster, "gateway", "gateway", new)
    released = join(cluster, "old", "up", old)
    gateway.wait_for_models(["thinker"])
    response = chat(gateway)
    report.check(response.status == 200, "an old node serves a new gateway", response)
    response = chat(gateway, presence_penalty=1)
    report.check(response.status == 400 and b"presence_penalty" in response.body, "a new option is rejected by name", response)
    response = gateway.post("/tokenize", {"content": "a"})
    report.check(b"older release" in response.body, "/tokenize says why an old node cannot", response)

    upgraded = join(cluster, "new", "node", new)
    cluster.wait_until(lambda: cluster.serving("thinker") == {"old", "new"})
    messages = [chat(gateway, presence_penalty=1).json()["choices"][0]["message"] for _ in range(REQUESTS)]
    # Only the new node separates reasoning.
    report.check(all(message["content"] == "Four." for message in messages), "a new option goes to new nodes", messages)
    statuses = {gateway.post("/tokenize", {"content": "a"}).status for _ in range(REQUESTS)}
    report.check(statuses == {200}, "/tokenize finds the new node", statuses)

    # The release gives its handshake 1 s, which a busy machine can miss.
    released.wait_until(lambda: released.run("cordon", "old").returncode == 0)
    new_id = next(row["node"] for row in cluster.members() if row["name"] == upgraded.name)
    response = released.wait_until(lambda: (got := chat(released)).headers.get("x-lineside-node") == new_id and got)
    content = response.json()["choices"][0]["message"]["content"]
    report.check(content == "".join(REASONING), "an old gateway gets the whole text from a new node", content)


def main(old: Path, new: Path, home: Path) -> int:
    report = Report(Path(__file__).with_name(f"snapshot-{RELEASE}.json"), write=False)
    home.mkdir()
    with Cluster(home, []) as cluster:
        cluster.models.mkdir(exist_ok=True)
        scripted_gguf(cluster.models / "thinker.gguf", says=REASONING, template="{# <think> </think> #}" + CHATML)
        check(report, cluster, old, new)
    return report.finish(f"beside {RELEASE}")


if __name__ == "__main__":
    sys.exit(main(*map(Path, sys.argv[1:])))
