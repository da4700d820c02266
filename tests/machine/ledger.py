"""What a member has acknowledged, kept outside its machine, and the comparison with docs/reference/guarantees.md."""

import itertools
import json
import re
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from guest import PATIENCE_S, Guest
from harness import ROOT, Response, poll, request, wait_until

SAMPLES = "/usr/share/doc/lineside/examples/models"
IMAGE = (ROOT / "models/samples/surface-defects/scratch-00.png").read_bytes()
BACKUP = "/mnt/nas/press --passphrase-file /etc/lineside/passphrase"
# Written before the member starts: it would hide a lost renewal by renewing again.
IDENTITY_AT_BOOT = "/run/identity-at-boot.json"
GUARANTEES = (ROOT / "docs/reference/guarantees.md").read_text()
(RECORDS_WINDOW_S,) = map(int, re.findall(r"records of the last (\d+) s", GUARANTEES))
(RENEWAL_WINDOW_S,) = map(int, re.findall(r"renewal in the last (\d+) s", GUARANTEES))
# For what follows a boot by itself, such as running a job again.
RECOVERY_S = 120
# A request that a power cut interrupts waits this long.
HTTP_TIMEOUT_S = 30


class Ledger:
    """Each action asks for something, and notes it once the member has acknowledged it. It may be cut off before."""

    def __init__(self, guest: Guest) -> None:
        self.guest, self.numbers = guest, itertools.count(1)
        self.node = self.lineside("certs show")["identity"]["node"]
        self.viewer = self.lineside("keys create --name viewer --role viewer")["key"]
        self.limited = self.lineside("keys create --name limited --rate 1")["key"]
        guest.run("sync")
        # By id: the input, which is also the output.
        self.jobs: dict[str, int] = {}
        # By id: when it ended, which would change if it ran again.
        self.results: dict[str, str] = {}
        self.cancelled: list[str] = []
        # By part number: when the verdict arrived.
        self.records: dict[str, float] = {}
        self.corrected: list[str] = []
        # Parts whose image was read after a boot. No later power cut can change it.
        self.intact: set[str] = set()
        self.models: list[str] = []
        self.removed: list[str] = []
        # By the name of the action: a key of `[gateway]`, and its value.
        self.settings: dict[str, tuple[str, int]] = {}
        self.keys: list[str] = []
        self.revoked: list[str] = []
        self.burst = 1
        self.certificate_expires = 0
        self.backups: list[int] = []
        self.actions: dict[str, Callable[[], None]] = {
            "job": self.submit_job,
            "result": self.fetch_result,
            "cancellation": self.cancel_job,
            "record": self.inspect_part,
            "correction": self.correct_record,
            "model": self.push_model,
            "removal": self.remove_model,
            "settings": lambda: self.push_setting("settings", "burst"),
            "restart": lambda: self.push_setting("restart", "connections_max"),
            "uncordon": self.uncordon,
            "key": self.create_key,
            "limit": self.update_key,
            "revocation": self.revoke_key,
            "renewal": self.await_renewal,
            "backup": self.back_up,
        }

    def lineside(self, arguments: str) -> Any:
        return json.loads(self.guest.run(f"lineside {arguments} --json"))

    def http(self, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
        method = "GET" if body is None else "POST"
        return request(f"{self.guest.address}:8080", method, path, body, headers, timeout=HTTP_TIMEOUT_S)

    def accepted(self, path: str, body: Any, headers: dict[str, str] | None = None) -> Any:
        response = self.http(path, body, headers)
        assert response.status < 300, response
        return response.json()

    def submit_job(self) -> None:
        self.new_job()

    def new_job(self) -> str:
        number = next(self.numbers)
        job: str = self.accepted("/v1/predictions", {"model": "add", "input": {"a": [number], "b": [0]}})["id"]
        self.jobs[job] = number
        return job

    def ended_job(self, job: str) -> dict[str, Any]:
        found: dict[str, Any] = self.http(f"/v1/predictions/{job}").json()
        return {} if found.get("status") in ("starting", "processing") else found

    def fetch_result(self) -> None:
        job = self.new_job()
        self.results[job] = wait_until(lambda: self.ended_job(job), timeout=RECOVERY_S)["completed_at"]

    def cancel_job(self) -> None:
        tomorrow = {"Not-Before": str(int(time.time()) + 86_400)}
        job = self.accepted("/v1/predictions", {"model": "add", "input": {"a": [0], "b": [0]}}, tomorrow)["id"]
        self.accepted(f"/v1/predictions/{job}/cancel", b"")
        self.cancelled.append(job)

    def inspect_part(self) -> None:
        self.new_part()

    def new_part(self) -> str:
        part = f"part-{next(self.numbers)}"
        self.accepted(f"/v2/models/surface-defects/predict?part={part}", IMAGE, {"Content-Type": "image/png"})
        self.records[part] = time.monotonic()
        return part

    def correct_record(self) -> None:
        part = self.new_part()
        (record,) = wait_until(lambda: self.lineside(f"records --part {part}")["records"], timeout=PATIENCE_S)
        self.lineside(f"records correct {record['id']} ok")
        self.corrected.append(part)

    def push_model(self) -> None:
        self.models.append(self.lineside(f"models push {SAMPLES}/add --name add-{next(self.numbers)}")["name"])

    def remove_model(self) -> None:
        self.push_model()
        model = self.models.pop(0)
        self.lineside(f"models rm {model} --all")
        self.removed.append(model)

    def push_setting(self, kind: str, key: str) -> None:
        # It only grows, so a later push that was cut off can be told from a loss.
        value = 2000 + next(self.numbers)
        self.guest.run(f"echo gateway.{key} = {value} >/run/{key}.toml && lineside config push /run/{key}.toml")
        self.settings[kind] = key, value

    def uncordon(self) -> None:
        self.guest.run("lineside cordon --force && lineside uncordon")

    def new_key(self) -> str:
        return str(self.lineside(f"keys create --name key-{next(self.numbers)}")["key"])

    def create_key(self) -> None:
        self.keys.append(self.new_key())

    def update_key(self) -> None:
        burst = 1 + next(self.numbers)
        self.lineside(f"keys update limited --burst {burst}")
        self.burst = burst

    def revoke_key(self) -> None:
        key = self.new_key()
        self.lineside(f"keys revoke {key}")
        self.revoked.append(key)

    def announced_expiry(self) -> int:
        """Of the certificate that the member uses."""
        call = {"jsonrpc": "2.0", "id": 1, "method": "cluster.members", "params": {}}
        (row,) = self.accepted("/rpc", call)["result"]["members"]
        return int(row["member"]["certificate_expires"])

    def await_renewal(self) -> None:
        before = self.announced_expiry()
        wait_until(lambda: self.announced_expiry() > before, timeout=PATIENCE_S)
        renewed = self.announced_expiry()
        time.sleep(RENEWAL_WINDOW_S)
        self.certificate_expires = renewed

    def back_up(self) -> None:
        self.backups.append(self.lineside(f"backup {BACKUP}")["number"])

    def __str__(self) -> str:
        names = ["jobs", "results", "cancelled", "records", "corrected", "models", "removed", "keys", "revoked", "backups"]
        return ", ".join(f"{name}: {len(getattr(self, name))}" for name in names)

    def power_was_cut(self, at: float) -> None:
        cutoff = at - RECORDS_WINDOW_S
        self.records = {part: when for part, when in self.records.items() if when <= cutoff or part in self.corrected}

    def losses(self) -> Iterator[tuple[str, str]]:
        """Each promise that the member has broken, with the name of its action."""
        identity = json.loads(self.guest.run(f"cat {IDENTITY_AT_BOOT}"))["identity"]
        assert identity["node"] == self.node
        if identity["not_after"] < self.certificate_expires:
            yield "renewal", f"the certificate ends at {identity['not_after']}, not at {self.certificate_expires}"
        if self.guest.told("test -e /var/lib/lineside/state/cordoned").returncode == 0:
            yield "uncordon", "the member is cordoned"
        yield from self.lost_jobs()
        yield from self.lost_records()
        yield from self.lost_changes()
        yield from self.lost_backups()

    def lost_jobs(self) -> Iterator[tuple[str, str]]:
        for job, number in self.jobs.items():
            found = poll(partial(self.ended_job, job), RECOVERY_S)
            if (found.get("output") or {}).get("sum") != number:
                yield "job", f"{job}: {found}"
            if job in self.results and found.get("completed_at") != self.results[job]:
                yield "result", f"{job} had ended at {self.results[job]}: {found}"
        for job in self.cancelled:
            if (found := self.http(f"/v1/predictions/{job}").json()).get("status") != "canceled":
                yield "cancellation", f"{job}: {found}"

    def lost_records(self) -> Iterator[tuple[str, str]]:
        found = {record["part"]: record for record in self.lineside("records --limit 10000")["records"]}
        yield from (("record", part) for part in self.records if part not in found)
        for part in (self.records.keys() & found.keys()) - self.intact:
            image = self.http(f"/v1/records/{found[part]['id']}/image", None, {"X-Api-Key": self.viewer})
            if image.body != IMAGE:
                yield "record", f"the image of {found[part]}: {image.status}"
            self.intact.add(part)
        yield from (("correction", part) for part in self.corrected if not found.get(part, {}).get("correction"))

    def is_ready(self, model: str) -> bool:
        return self.http(f"/v2/models/{model}/ready").status == 200

    def lost_changes(self) -> Iterator[tuple[str, str]]:
        for model in self.models:
            if not poll(partial(self.is_ready, model), 5):
                yield "model", model
        for kind, keys, status in [("key", self.keys, 200), ("revocation", self.revoked, 401)]:
            yield from ((kind, key) for key in keys if self.http("/v1/models", None, {"X-Api-Key": key}).status != status)
        policy = self.http("/v1/models", None, {"X-Api-Key": self.limited}).headers["ratelimit-policy"]
        if max(map(int, re.findall(r"q=(\d+)", policy))) < self.burst:
            yield "limit", f"{policy} has no burst of {self.burst}"
        yield from (("removal", model) for model in self.removed if self.is_ready(model))
        found = self.lineside("config show")["gateway"]
        for kind, (key, value) in self.settings.items():
            if found[key]["value"] < value:
                yield kind, f"{key} is {found[key]['value']}, not {value}"

    def lost_backups(self) -> Iterator[tuple[str, str]]:
        verified = self.guest.told(f"lineside backup verify {BACKUP} --json")
        intact = [backup["number"] for backup in json.loads(verified.stdout)] if verified.returncode == 0 else []
        yield from (("backup", f"{number}: {verified.stderr}") for number in self.backups if number not in intact)
