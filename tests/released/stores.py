"""Each store: how a release fills it, and how it is read. A build must read what that release read."""

import hashlib
import hmac
import json
import shutil
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import taught_graph
from harness import ROOT, Response, poll
from http_api import infer_body
from line import NOT_THERE, PASSWORD, WAIT_S, Line
from release import DAY_S, OPENED, Clock, Release
from report import Report, difference

MODELS = ROOT / "models/repository"
SAMPLES = ROOT / "models/samples/surface-defects"
SUM = "/v2/models/sum/infer"
PASSPHRASE = ["--passphrase-file", "backups.passphrase"]
# Enough for a job's request and result to be files.
LARGE_SIZE = 40_000
# The job is due after the release has stopped.
DUE_S = 20


def digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def pick(value: dict[str, Any], *keys: str) -> dict[str, Any]:
    return {key: value[key] for key in keys if key in value}


def write_secret(file: Path, text: str) -> None:
    file.parent.mkdir(mode=0o700, exist_ok=True)
    file.touch(mode=0o600)
    file.write_text(text)


def addition(value: float, size: int = 1) -> dict[str, Any]:
    return infer_body(("a", [size], [value] * size), ("b", [size], [value] * size))


def predict(line: Line, model: str, key: str | None = None, part: str = "1") -> Response:
    return line.ask(f"/v2/models/{model}/predict", line.image(), key, {"Content-Type": "image/png", "X-Lineside-Part": part})


def prediction(line: Line, model: str) -> Any:
    response = predict(line, model)
    assert response.status == 200, response.body
    return pick(response.json(), "model_version", "verdict", "anomaly")


# The authority.


def fill_passphrase(line: Line) -> None:
    # Early releases took a byte order mark for a part of the passphrase.
    write_secret(line.root / "vault.passphrase", "\ufeffnine grey pallets\n")
    line.change("certs", "init", data="vault")
    line.change("certs", "passphrase", "--new-passphrase-file", "vault.passphrase", data="vault")


def read_passphrase(line: Line) -> Any:
    outcome = line.run("certs", "passphrase", "--remove", "--passphrase-file", "vault.passphrase", data="vault")
    assert outcome.code == 0, outcome.errors
    return digest((line.root / "vault/ca/ca-g1.key").read_bytes())


def fill_roles(line: Line) -> None:
    for role, since in (("operator", "0.3.0"), ("engineer", "0.4.0"), ("viewer", "0.6.0")):
        if line.release.has(since):
            line.create_key(role, "--role", role)


def read_roles(line: Line) -> Any:
    roles = [role for role in ("operator", "engineer", "viewer") if role in line.notes]
    statuses = {role: [line.ask("/v1/stations", key=role).status, line.ask(SUM, addition(1), role).status] for role in roles}
    assert all(status in (200, 403) for pair in statuses.values() for status in pair), statuses
    return statuses


def fill_key_revisions(line: Line) -> None:
    line.create_key("limited", "--rate", "10", "--local-only")
    line.change("keys", "update", "limited", "--rate", "90/min", "--burst", "17")


def read_key_revisions(line: Line) -> Any:
    # The list must not show the placeholder that the replaced limit has left.
    keys = {key["name"]: pick(key, "id", "burst", "local_only") for key in line.show("keys", "list")}
    policy = line.get(SUM, addition(1), "limited").headers["ratelimit-policy"]
    return {"names": sorted(keys), "key": keys["limited"], "policy": policy}


# Models.


def fill_models(line: Line) -> None:
    for name, source in (("sum", "add"), ("gone", "add"), ("tint", "color")):
        line.change("models", "push", MODELS / source, "--name", name)
    line.change("models", "rm", "gone")
    line.wait(lambda: read_models(line))


def read_models(line: Line) -> Any:
    total = line.get(SUM, addition(1)).json()["outputs"]
    return {"sum": total, "tint": prediction(line, "tint"), "is gone": line.ask("/v2/models/gone/ready").status != 200}


def read_replicas(line: Line) -> Any:
    return line.spare.call(SUM, addition(1))["outputs"]


def push_version(line: Line, name: str, version: str, *flags: str) -> None:
    folder = shutil.copytree(MODELS / "color", line.root / name)
    with (folder / "model.toml").open("a") as settings:
        settings.write(f"# Version {version}.\n")
    line.change("models", "push", folder, *flags)
    shutil.rmtree(folder)
    line.wait(lambda: prediction(line, name)["model_version"] == version)


def fill_desired_state(line: Line) -> None:
    for version in "12":
        push_version(line, "undone", version)
    line.change("models", "rollback", "undone")
    (folder := line.root / "steps").mkdir()
    (folder / "model.toml").write_text('[[steps]]\nname = "tint"\nmodel = "tint"\n')
    line.change("models", "push", folder)
    shutil.rmtree(folder)


def model_history(line: Line, name: str) -> Any:
    return line.show("models", "history", name)


def read_desired_state(line: Line) -> Any:
    return {"undone": prediction(line, "undone"), "steps": prediction(line, "steps"), "history": model_history(line, "undone")}


def fill_canary(line: Line) -> None:
    push_version(line, "tried", "1")
    push_version(line, "tried", "2", "--canary", "50")
    line.change("rollout", "abort", "tried")


def read_canary(line: Line) -> Any:
    versions = {prediction(line, "tried")["model_version"] for _ in range(10)}
    return {"versions": sorted(versions), "history": model_history(line, "tried")}


# Settings.


def own_settings(line: Line) -> str:
    text = '[gateway]\ndeadline = "60s"\n[certs]\nmember_lifetime = "8760h"\n'
    text += '[jobs]\ndisk_free_percent = 0\nkeep_results = "8760h"\nkeep_failures = "8760h"\n'
    return text + 'webhook_hosts = ["127.0.0.1"]\n'


def broker(line: Line, name: str, user: str = "") -> str:
    url = f"mqtt://{user}{line.release.address('broker')}"
    return f'[[brokers]]\nname = "{name}"\nkind = "mqtt-3.1.1"\nurl = "{url}"\nmodel = "sum"\ntopic = "{name}"\n'


def fill_settings(line: Line) -> None:
    # Releases up to 0.3.0 look for the file in the working directory. In 0.2.0, pushed brokers hide the member's own.
    for folder in ("cell/secrets", "spare/secrets") if line.release.has("0.4.0") else (".",):
        write_secret(line.root / folder / "broker.password", PASSWORD)
    line.push_settings("[gateway]\nburst = 4321\n")
    line.push_settings(broker(line, "pushed", "cell@") + 'password_file = "broker.password"\n')


def read_settings(line: Line) -> Any:
    brokers = {row["name"] for row in line.show("jobs")["brokers"]}
    assert PASSWORD.encode() in line.broker_login, "the broker has not got its password"
    return {"burst": line.show("config", "show")["gateway"]["burst"]["value"], "brokers": sorted(brokers)}


def read_revisions(line: Line) -> Any:
    outcome = line.run("config", "history", "-o", "json")
    if line.release.has("0.4.0"):
        return outcome.json()
    if "unrecognized subcommand" not in outcome.errors:
        return sorted(row["revision"] for row in outcome.json())
    # 0.3.0 has no such command.
    log = json.loads((line.cell.data_dir / "settings.revisions.json").read_text())["log"]
    return sorted(f"{revision['counter']}-{revision['id']:08x}" for revision in log["applied"])


def fill_unset(line: Line) -> None:
    line.change("config", "set", "gateway.attempts_max=5", "gateway.in_flight_max=123", "member.relay=false")
    line.change("config", "unset", "gateway.in_flight_max")


def read_unset(line: Line) -> Any:
    settings = line.show("config", "show")
    values = {key: settings["gateway"][key]["value"] for key in ("attempts_max", "in_flight_max")}
    return {"set": [values["attempts_max"], settings["member"]["relay"]["value"]], "is unset": values["in_flight_max"] != 123}


def fill_budgets(line: Line) -> None:
    for name, budget in (("ample", 10_000), ("spent", 2)):
        line.push_settings(f"""
            [[upstreams]]
            name = "{name}"
            urls = ["http://{line.release.address("devices")}"]
            protocol = "lineside"
            requests_per_day = {budget}
            [[routes]]
            model = "{name}"
            targets = [{{ upstream = "{name}", model = "far", when = ["missing"] }}]
        """)
        line.wait(partial(prediction, line, name))
    line.wait(lambda: predict(line, "spent").status == 429)


def read_budgets(line: Line) -> Any:
    # Without its file, the budget would be spent again after a few attempts. So nothing may have passed.
    ample, spent = prediction(line, "ample"), predict(line, "spent").status
    if spent == 200:
        line.notes["overspent"] = "yes"
    return {"ample": ample, "spent": spent, "is overspent": "overspent" in line.notes}


# Jobs, of a client with a key and of one without.


def submit(line: Line, key: str | None, body: Any, headers: dict[str, str]) -> str:
    return str(line.get(SUM, body, key, {"Prefer": "respond-async", **headers}).json()["id"])


def fill_jobs(key: str | None, line: Line) -> None:
    if key:
        line.create_key(key)
    row = json.dumps({"custom_id": str(key), "method": "POST", "url": SUM, "body": addition(4)})
    head = "--b\r\nContent-Disposition: form-data; name="
    form = f'{head}"purpose"\r\n\r\nbatch\r\n{head}"file"; filename="parts.jsonl"\r\n\r\n{row}\n\r\n--b--\r\n'
    file = line.get("/v1/files", form.encode(), key, {"Content-Type": "multipart/form-data; boundary=b"}).json()["id"]
    ids = {
        "file": file,
        "batch": line.get("/v1/batches", {"input_file_id": file, "endpoint": SUM, "completion_window": "24h"}, key).json()["id"],
        "small": submit(line, key, addition(1), {"Idempotency-Key": "part-1"}),
        "scheduled": submit(line, key, addition(3), {"Not-Before": str(int(line.clock.now()) + 20 * DAY_S)}),
    }
    line.notes |= {f"{name} of {key}": value for name, value in ids.items()}
    line.wait(lambda: read_jobs(key, line))


def read_jobs(key: str | None, line: Line) -> Any:
    def get(kind: str, name: str, below: str = "") -> Response:
        return line.get(f"/v1/{kind}/{line.notes[f'{name} of {key}']}{below}", key=key)

    batch = get("batches", "batch").json()
    row = line.get(f"/v1/files/{batch['output_file_id']}/content", key=key).json()
    # Without the ids, which contain the member's: a restore changes them, and the old ones must still be found.
    fields = ("model", "status", "created_at", "completed_at", "scheduled_at")
    found: dict[str, Any] = {
        "jobs": {name: pick(get("predictions", name).json(), *fields) for name in ("small", "scheduled")},
        "output": get("predictions", "small", "/output").body.decode(),
        "file": pick(get("files", "file").json(), "bytes", "filename", "purpose", "created_at"),
        "content": get("files", "file", "/content").body.decode(),
        "batch": pick(batch, "status", "endpoint", "request_counts"),
        "batch's output": [row["custom_id"], row["response"]["body"]],
    }
    assert [job["status"] for job in found["jobs"].values()] == ["succeeded", "starting"], found["jobs"]
    reused = line.ask(SUM, addition(9), key, {"Prefer": "respond-async", "Idempotency-Key": "part-1"})
    return found | {"reused idempotency key": reused.status}


def fill_payloads(line: Line) -> None:
    line.notes["large"] = submit(line, None, addition(2, LARGE_SIZE), {})
    line.wait(lambda: read_payloads(line))


def read_payloads(line: Line) -> Any:
    output = line.get(f"/v1/predictions/{line.notes['large']}/output")
    assert len(output.json()["outputs"][0]["data"]) == LARGE_SIZE
    return digest(output.body)


def read_ownership(line: Line) -> Any:
    kinds = (("predictions", "small"), ("files", "file"), ("batches", "batch"))
    return {f"{kind} are hidden": line.ask(f"/v1/{kind}/{line.notes[f'{name} of caller']}").status > 400 for kind, name in kinds}


def webhook_secret(line: Line, key: str | None) -> str:
    return str(line.get("/v1/webhooks/default/secret", key=key).json()["key"])


def read_webhook_secrets(line: Line) -> Any:
    return {"without a key": webhook_secret(line, None), "with a key": webhook_secret(line, "caller")}


def fill_unfinished(line: Line) -> None:
    """A job that is due after the stop, and a webhook that its receiver has not taken."""
    line.takes_webhooks = False
    url = f"http://{line.release.address('devices')}/webhook"
    submit(line, None, addition(6), {"Webhook": url, "Webhook-Events-Filter": "completed"})
    line.wait(lambda: line.webhooks)
    line.notes["due at"] = str(int(line.clock.now()) + DUE_S)
    line.notes["due"] = submit(line, None, addition(5), {"Not-Before": line.notes["due at"]})


def read_unfinished(line: Line) -> Any:
    headers, body = line.webhooks[0]
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    signature = hmac.digest(b64decode(webhook_secret(line, None).removeprefix("whsec_")), signed, "sha256")
    assert b64encode(signature).decode() in headers["webhook-signature"], "the webhook has another signature"
    output = line.get(f"/v1/predictions/{line.notes['due']}/output").json()["outputs"]
    return {"webhook": headers["webhook-id"], "due": output}


# Stations, their records, and teaching.


def station(line: Line, name: str, camera: str) -> dict[str, Any]:
    url = f"http://{line.release.address('devices')}/{camera}.png"
    return {"name": name, "member": "cell", "camera": url, "camera_allow_frozen": True, "deadline": "30s", "record": True}


def push_station(line: Line, settings: dict[str, Any]) -> None:
    line.push_settings("[[stations]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
    line.wait(lambda: inspect(line, settings["name"], "stored"))


def inspect(line: Line, name: str, part: str = "new", **recipe: int) -> str:
    result = line.get(f"/v1/stations/{name}/trigger", {"part": part, **recipe}, "operator").json()
    assert result["result"] in ("OK", "NOK"), result
    return str(result["result"])


def fill_records(line: Line) -> None:
    line.push_settings('[records]\nmodels = ["recorded"]\nok_image_share = 1.0\ndays_max = 3650\n')
    push_version(line, "recorded", "1")
    line.wait(lambda: predict(line, "recorded", "operator", "stored") and records(line))
    line.change("records", "correct", line.wait(lambda: records(line))[0]["id"], "ok", "--label", "green")
    push_station(line, station(line, "pushed", "open") | {"model": "tint"})


def records(line: Line) -> list[Any]:
    return list(line.get("/v1/records?part=stored", key="operator").json()["records"])


def read_records(line: Line) -> Any:
    rows = records(line)
    images = [digest(line.get(f"/v1/records/{row['id']}/image", key="operator").body) for row in rows if row.get("image")]
    # An id ends with the member's, which a restore changes.
    return {"records": [row | {"id": row["id"].split("-")[0]} for row in rows], "images": images}


def fill_commissioning(line: Line) -> None:
    settings = station(line, "set-up", "locked") | {"camera_user": "viewer", "recipes": {"7": "tint"}}
    line.rpc("stations.apply", settings=settings | {"region": [0, 0, 30, 31]}, password=PASSWORD)
    line.wait(lambda: inspect(line, "set-up", "stored", recipe=7))
    for label, image in [("good", f"ok-0{number}.png") for number in range(10)] + [("bad", "scratch-00.png")]:
        line.get(f"/v1/teaching/set-up/images?label={label}", (SAMPLES / image).read_bytes(), "engineer")


def collected(line: Line, **recipe: int) -> Any:
    images = line.rpc("teaching.get", station="set-up", **recipe)["images"]
    query = "".join(f"?recipe={number}" for number in recipe.values())
    contents = [line.get(f"/v1/teaching/set-up/images/{image['id']}{query}", key="engineer").body for image in images]
    return {image["id"]: [image["label"], digest(content)] for image, content in zip(images, contents, strict=True)}


def read_commissioning(line: Line) -> Any:
    settings = line.rpc("stations.settings", station="set-up")["settings"]
    return {"settings": settings, "result": inspect(line, "set-up", recipe=7), "images": collected(line)}


def fill_recipes(line: Line) -> None:
    for name in ("brass", "copper"):
        now = line.rpc("stations.settings", station="set-up")
        now["settings"]["recipes"]["7"] = {"model": "tint", "name": name, "version": 1, "region": [1, 1, 20, 21]}
        line.rpc("stations.apply", settings=now["settings"], revision=now["revision"], accept=True)
        line.wait(lambda: inspect(line, "set-up", "stored", recipe=7))
    record = line.wait(lambda: next(row for row in records(line) if row.get("recipe_revision")))
    line.get(f"/v1/teaching/set-up/images?label=bad&recipe=7&record={record['id']}", line.image(), "engineer")


def read_recipes(line: Line) -> Any:
    added = line.rpc("teaching.get", station="set-up", recipe=7)["records"]
    return {"history": line.rpc("stations.history", station="set-up"), "images": collected(line, recipe=7), "records": added}


def fill_teaching(line: Line) -> None:
    line.rpc("teaching.start", station="set-up", model="plates", size=112)
    line.wait(lambda: not line.rpc("teaching.get", station="set-up")["running"])
    state = line.rpc("teaching.get", station="set-up")
    assert state["taught"], state["error"]
    taught_graph.shrink(line.cell.data_dir / "commissioning/set-up/taught/plates/1", line.cell.data_dir / "teaching")
    line.rpc("teaching.publish", station="set-up")
    shutil.copy(SAMPLES / "ok-00.png", line.root / "plate.png")


def read_taught_model(line: Line) -> Any:
    answer = line.get("/v2/models/plates/predict", (line.root / "plate.png").read_bytes()).json()
    result = pick(line.rpc("teaching.get", station="set-up"), "taught", "options")
    return {"verdict": answer["verdict"], "anomaly": pick(answer["anomaly"], "score", "threshold"), **result}


def read_teaching(line: Line) -> Any:
    # Teaching again reads the version's report and its images, and then the backbone, which is too large for this check.
    again = line.run("models", "teach", "plates", "--records", "set-up", "--to", "again", "--backbone", "no-backbone")
    assert "no-backbone" in again.errors, again.errors
    return sorted(file.name for file in (line.cell.data_dir / "teaching/images").iterdir())


def fill_pair(line: Line) -> None:
    push_station(line, station(line, "paired", "open") | {"model": "tint", "standby": "spare"})


def read_pair_state(line: Line) -> Any:
    # No command shows the revisions. A member that has read the file writes it again, without the mark of its stop.
    state = json.loads((line.cell.data_dir / "state/pairs.json").read_text())
    assert not state["stopped"], "the member has not read the file"
    return pick(state["pairs"]["paired"], "members", "confirmed")


# Logs and backups.


def fill_logs(line: Line) -> None:
    line.push_settings('[gateway]\naccess_log = "file"\nbalancing = "least_connections"\n')
    line.wait(lambda: line.get(SUM, addition(1)) and (line.cell.data_dir / "access.jsonl").read_text())


def read_access_log(line: Line) -> Any:
    line.get(SUM, addition(1))
    log, size = (line.cell.data_dir / "access.jsonl").read_bytes(), int(line.notes["access log's size"])
    assert len(log) > size, "the access log does not go on"
    return digest(log[:size])


def read_audit_log(line: Line) -> Any:
    return [event for event in line.show("certs", "audit") if datetime.fromisoformat(event["at"]).timestamp() < OPENED]


def fill_backups(line: Line) -> None:
    write_secret(line.root / "backups.passphrase", "eleven green crates in a row\n")
    line.change("backup", "backups", *PASSPHRASE, *(["--keep", "1"] if line.release.has("0.6.0") else []))
    # An incomplete one, of a smaller data directory: it has a record's image, but no database.
    shutil.copytree(line.cell.data_dir / "records/images", line.root / "vault/records/images")
    line.run("backup", "incomplete", *PASSPHRASE, data="vault")


def read_backups(line: Line) -> Any:
    (whole,), (incomplete,) = (line.show("backup", "list", name, *PASSPHRASE) for name in ("backups", "incomplete"))
    # Releases up to 0.6.0 stored no list of gaps, and showed none.
    if line.release.has("0.7.0") or "gaps" in incomplete:
        assert [gap["path"] for gap in incomplete["gaps"]] == ["records/records.db"], incomplete
    return whole


def read_retention(line: Line) -> Any:
    if "backed up again" not in line.notes:
        line.notes["backed up again"] = line.change("backup", "backups", *PASSPHRASE).out
    return [backup["number"] for backup in line.show("backup", "list", "backups", *PASSPHRASE)]


@dataclass(frozen=True)
class Store:
    name: str
    # The first release that has it.
    since: str
    fill: Callable[[Line], None] | None
    read: Callable[[Line], Any]
    # Words of a whole reading. They show that the release has stored something, and has read it.
    shows: str = ""
    # When it is read: see `check`.
    stages: str = "cell restored"
    # The days after which it may have expired.
    days: int = 3650


# In the order in which they are filled.
STORES = [
    Store("a CA key with a passphrase", "0.1.0", fill_passphrase, read_passphrase, stages="files"),
    Store("pushed and removed models", "0.2.0", fill_models, read_models, '"is gone": true'),
    Store("replicas", "0.2.0", None, read_replicas, stages="spare"),
    Store("pushed settings", "0.2.0", fill_settings, read_settings, "4321 pushed"),
    Store("jobs without a key", "0.2.0", partial(fill_jobs, None), partial(read_jobs, None), "completed 422", days=20),
    Store("jobs with a key", "0.2.0", partial(fill_jobs, "caller"), partial(read_jobs, "caller"), "completed 422", days=20),
    Store("the owner of jobs", "0.2.0", None, read_ownership, days=20),
    Store("webhook secrets", "0.2.0", None, read_webhook_secrets, "whsec_"),
    Store("keys with roles", "0.3.0", fill_roles, read_roles, "200"),
    Store("desired state", "0.3.0", fill_desired_state, read_desired_state, "rollback"),
    Store("budgets", "0.3.0", fill_budgets, read_budgets, "429 false", stages="cell", days=1),
    Store("records", "0.3.0", fill_records, read_records, "green pushed"),
    Store("a pushed station", "0.3.0", None, lambda line: inspect(line, "pushed"), "NOK"),
    Store("revisions of settings", "0.3.0", None, read_revisions, "1-"),
    Store("commissioning", "0.4.0", fill_commissioning, read_commissioning, "good bad viewer"),
    Store("a taught model", "0.4.0", fill_teaching, read_taught_model, "plates"),
    Store("the images that taught a model", "0.4.0", None, read_teaching, stages="both"),
    Store("recipes", "0.5.0", fill_recipes, read_recipes, "brass copper bad"),
    Store("a pair's state", "0.6.0", fill_pair, read_pair_state, "spare", stages="cell"),
    Store("a pair", "0.6.0", None, lambda line: inspect(line, "paired"), "NOK", stages="both"),
    Store("the access log", "0.6.0", fill_logs, read_access_log, stages="cell"),
    Store("the audit log", "0.6.0", None, read_audit_log, "model_brought settings_changed"),
    Store("key revisions", "0.7.0", fill_key_revisions, read_key_revisions, "q=17 true"),
    Store("a canary's outcome", "0.7.0", fill_canary, read_canary, "failed"),
    Store("set and unset settings", "0.7.0", fill_unset, read_unset, "true"),
    Store("backups", "0.5.0", fill_backups, read_backups, "cell", stages="files"),
    Store("the retention of backups", "0.5.0", None, read_retention, stages="restored"),
    # The backup lacks what follows. It is not compressed, so large files would make the fixture large.
    Store("a large job", "0.2.0", fill_payloads, read_payloads, stages="cell", days=365),
    Store("unfinished jobs", "0.2.0", fill_unfinished, read_unfinished, stages="cell", days=1),
]


def make(binary: str, root: Path, release: Release, clock: Clock) -> None:
    line = Line(binary, root, release, clock)
    with line.running():
        if release.has("0.2.0"):
            (root / "spare.toml").write_text(own_settings(line))
            (root / "cell.toml").write_text(own_settings(line) + broker(line, "own"))
            line.cell.start()
            line.spare.join_token = line.change("token", "create", "-o", "json").json()["token"]
            line.spare.start()
            line.wait(lambda: line.cell.rpc("cluster.status")["alive"] == 2)
        for store in STORES:
            if store.fill and release.has(store.since):
                store.fill(line)
        if release.has("0.2.0"):
            assert (line.cell.stop(), line.spare.stop()) == (0, 0)
            assert clock.now() < int(line.notes["due at"]), "the machine is too busy"
    if release.has("0.6.0"):
        line.notes["access log's size"] = str((root / "cell/access.jsonl").stat().st_size)
    line.notes_file.write_text(json.dumps(line.notes, indent=1))


def check(report: Report, binary: str, root: Path, release: Release, clock: Clock) -> None:
    """Each member first runs alone, so that the other cannot give it back what it has lost."""
    line = Line(binary, root, release, clock)

    def read(stage: str) -> None:
        for store in STORES:
            if release.has(store.since) and stage in store.stages.split() and clock.days_later < store.days:
                compare(report, line, store, stage)

    read("files")
    if not release.has("0.2.0"):
        return
    with line.running():
        line.spare.start()
        read("spare")
        line.spare.kill()
        line.broker_login = b""
        line.cell.start()
        read("cell")
        if release.has("0.4.0"):
            line.spare.start()
            read("both")
        # A running member renames directories, on which the search would fail.
        line.cell.kill()
        line.spare.kill()
        damaged = [str(file.relative_to(root)) for file in root.rglob("*.damaged")]
        report.check(not damaged, "no file is set aside as damaged", damaged)
        if release.has("0.5.0"):
            shutil.rmtree(line.cell.data_dir)
            line.broker_login = b""
            line.change("restore", "backups", *PASSPHRASE, "--no-survivors")
            line.cell.start()
            read("restored")


def compare(report: Report, line: Line, store: Store, stage: str) -> None:
    recorded = report.seen["stores"] if report.write else report.released["stores"]
    why = ""

    def is_whole() -> bool:
        nonlocal why
        try:
            found = store.read(line)
        except NOT_THERE as error:
            why = repr(error)
            return False
        if report.write and store.name not in recorded:
            if missing := [word for word in store.shows.split() if word not in json.dumps(found)]:
                why = f"{missing} is not in {found}"
                return False
            recorded[store.name] = found
        why = difference(recorded[store.name], found)
        return not why

    # After a failure the member has had its time to start.
    report.check(poll(is_whole, 5 if report.failed else WAIT_S), f"{store.name} ({stage})", why)
