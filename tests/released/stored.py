"""Has the binary of 75b7c0f store jobs, files, batches, pushed models and settings, and checks that a newer one opens them.

They are stored anew for each run because jobs expire. `run` starts this from the project's root.
"""

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import Response, poll
from http_api import infer_body
from product import Product, ReleasedMember, StartError
from report import Report

RELEASE = "75b7c0f"
MODEL = Path("models/repository/add/1/model.onnx")
INFER = "/v2/models/sum/infer"
SETTINGS = """
[member]
listen = "127.0.0.1:0"
mdns = false
[gateway]
http = "127.0.0.1:0"
[jobs]
disk_free_percent = 0 # The disk of the machine that tests is not the subject.
"""
WAIT_S = 90
CONNECT_RETRIES = 5


@dataclass(frozen=True)
class Stored:
    """State that the release left behind."""

    # Response bodies by their paths.
    contents: dict[str, bytes]
    # Ids of a job that is scheduled for an hour later, and of one that is due in seconds.
    scheduled: str
    due: str


def get(member: ReleasedMember, path: str) -> Response:
    return member.get(path, key=None)


def addition(value: float, size: int = 1) -> dict[str, Any]:
    return infer_body(("a", [size], [value] * size), ("b", [size], [value] * size))


def submit(member: ReleasedMember, body: dict[str, Any], headers: dict[str, str]) -> Response:
    return member.post(INFER, body, {"Prefer": "respond-async", **headers})


def reaches(member: ReleasedMember, path: str, status: str) -> bool:
    return poll(lambda: get(member, path).json().get("status") == status, WAIT_S)


def serves(member: ReleasedMember) -> bool:
    return poll(lambda: member.post(INFER, addition(1)).status == 200, WAIT_S)


def start(product: Product) -> ReleasedMember:
    return product.start("press", "up", "--config", str(product.settings))


def submit_batch(member: ReleasedMember) -> tuple[str, str]:
    """Uploads a file with one request and starts a batch of it; returns both ids."""
    line = json.dumps({"custom_id": "part-4", "method": "POST", "url": INFER, "body": addition(4)})
    form = (
        '--b\r\nContent-Disposition: form-data; name="purpose"\r\n\r\nbatch\r\n'
        f'--b\r\nContent-Disposition: form-data; name="file"; filename="parts.jsonl"\r\n\r\n{line}\n\r\n--b--\r\n'
    )
    file = member.post("/v1/files", form.encode(), {"Content-Type": "multipart/form-data; boundary=b"}).json()["id"]
    batch = member.post("/v1/batches", {"input_file_id": file, "endpoint": INFER, "completion_window": "24h"})
    return file, batch.json()["id"]


def store(report: Report, release: Product, member: ReleasedMember) -> Stored:
    pushed = release.root / "pushed.toml"
    pushed.write_text("[gateway]\nburst = 4321\n")
    # The commands of the release give up after a second on a busy machine.
    poll(lambda: release.members(), WAIT_S)
    for command in (
        ["models", "push", str(MODEL), "--name", "sum"],
        ["models", "push", str(MODEL), "--name", "gone"],
        ["models", "rm", "gone"],
        ["config", "push", str(pushed)],
    ):
        outcome = release.call(*command)
        # The release gives a handshake one second, which a busy machine can miss. It has sent nothing then.
        for _ in range(CONNECT_RETRIES):
            if "the cluster cannot be reached" in outcome.errors:
                outcome = release.call(*command)
        report.check(outcome.code == 0, f"the release runs `lineside {' '.join(command)}`", outcome.errors)
    report.check(serves(member), "the release serves the pushed model")

    def schedule(seconds: int) -> str:
        return str(submit(member, addition(3), {"Not-Before": str(int(release.now()) + seconds)}).json()["id"])

    small = submit(member, addition(1), {"Idempotency-Key": "part-1"}).json()["id"]
    large = submit(member, addition(2, 40_000), {}).json()["id"]
    file, batch = submit_batch(member)
    jobs = [f"/v1/predictions/{job}" for job in (small, large)]
    report.check(all(reaches(member, job, "succeeded") for job in jobs), "the release runs its jobs")
    report.check(reaches(member, f"/v1/batches/{batch}", "completed"), "the release runs its batch")
    output = get(member, f"/v1/batches/{batch}").json()["output_file_id"]
    paths = [f"{job}/output" for job in jobs] + [f"/v1/files/{one}/content" for one in (file, output)]
    responses = {path: get(member, path) for path in [*paths, "/v1/webhooks/default/secret"]}
    for path, response in responses.items():
        report.check(response.status == 200, f"the release serves {path}", response.body)
    return Stored({path: response.body for path, response in responses.items()}, schedule(3600), schedule(3))


def check(report: Report, product: Product, member: ReleasedMember, stored: Stored) -> None:
    report.check(serves(member), "a pushed model serves")
    report.check(get(member, "/v2/models/gone/ready").status != 200, "a removed model stays removed")
    for path, content in stored.contents.items():
        response = get(member, path)
        report.check((response.status, response.body) == (200, content), f"{path} has the same bytes", response.body)
    reused = submit(member, addition(9), {"Idempotency-Key": "part-1"})
    report.check(reused.status == 422, "an idempotency key is remembered", reused.body)
    scheduled = get(member, f"/v1/predictions/{stored.scheduled}").json()
    report.check(scheduled.get("status") == "starting", "a scheduled job still waits", scheduled)
    report.check(reaches(member, f"/v1/predictions/{stored.due}", "succeeded"), "a job that was due runs")
    report.check("4321" in product.call("config", "show").out, "pushed settings hold")


def upgrade(report: Report, released: str, binary: str, root: Path) -> None:
    root.mkdir()
    (root / "keys.txt").touch()
    (root / "lineside.toml").write_text(SETTINGS)
    release, product = Product(released, root), Product(binary, root)
    member = start(release)
    try:
        stored = store(report, release, member)
        # Killed, not stopped: what was acknowledged must be on the disk already.
        member.kill()
        member = start(product)
        check(report, product, member, stored)
    finally:
        member.kill()


def main() -> int:
    report = Report(Path(__file__).with_name(f"snapshot-{RELEASE}.json"), write=False)
    try:
        upgrade(report, sys.argv[1], sys.argv[2], Path(sys.argv[3]))
    except StartError as error:
        report.check(False, "both binaries start on the same data directory", error)
    return report.finish(f"stored by {RELEASE}")


if __name__ == "__main__":
    sys.exit(main())
