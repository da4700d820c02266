"""A plant moves from 0.7.0 to this build while it runs, and loses nothing that it has stored."""

import contextlib
import json
import shutil
import subprocess
from functools import partial

import pytest
from harness import ROOT, Cluster, Member, request
from load import STATION, Load
from plant import PROGRAM, SMALL, TIMEOUT_S, Camera, folder

NAMES = ["press", "weld", "paint"]
# The CA host, which also has the station, is upgraded between the two others.
ORDER = ["paint", "press", "weld"]
GOOD_IMAGES = 12
RECORD_FIELDS = ["time_ms", "station", "model", "version", "verdict", "score", "prediction", "correction"]


class Plant(Cluster):
    def __init__(self, home, camera):
        super().__init__(home, [])
        self.camera, self.keys = camera, {}

    def start(self, binary):
        for name in NAMES:
            member = Member(self.home, name, binary=binary)
            member.join_token = self.founder.command("token", "create")["token"] if self.processes else None
            self.processes[name] = member
            member.start()

    def push_station(self, **more):
        keys = {"name": STATION, "member": "press", "model": "plates", "deadline": "30s", "record": True, **more}
        keys["camera_delay"] = "0s"
        # Its images take turns, so each of two members may always get the same one.
        keys |= {"camera": f"http://127.0.0.1:{self.camera.server_port}/", "camera_allow_frozen": "standby" in more}
        table = "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())
        (self.home / "pushed.toml").write_text(f"[records]\nok_image_share = 1.0\n[[stations]]\n{table}")
        self.founder.command("config", "push", self.home / "pushed.toml", timeout=TIMEOUT_S)

    def settle(self):
        """Until all members see each other, and serve both models."""
        knows_all = lambda: all(self[name].rpc("cluster.status").get("alive") == len(NAMES) for name in NAMES)
        self.wait_until(lambda: knows_all() and self.serving("add") == self.serving("plates") == set(NAMES), TIMEOUT_S)

    def wait_for_pair(self, active):
        def is_ready(name):
            rows = self[name].rpc("stations.list").get("stations", [])
            return [(row["member"], (row.get("standby") or {}).get("ready")) for row in rows] == [(active, True)]

        self.wait_until(lambda: all(map(is_ready, NAMES)), TIMEOUT_S)

    def get(self, path, key="anna", at="paint"):
        return request(self[at].http, "GET", path, headers={"X-Api-Key": self.keys[key]})

    def records(self):
        """The verdicts' records with their images, by part. An id ends in that of its member, which a restore changes."""
        found = {}
        for record in self.get("/v1/records?verdict=ok,nok&limit=1000").json()["records"]:
            image = self.get(f"/v1/records/{record['id']}/image")
            assert image.status == 200 and record["part"] not in found, (record, image)
            found[record["part"]] = {key: record[key] for key in RECORD_FIELDS} | {"image": image.body}
        return found

    def output(self, job):
        """A probe."""
        response = self["paint"].fetch(f"/v1/predictions/{job}")
        return response and response.json().get("output")

    def check(self, load, earlier):
        """All that was acknowledged is there, and the earlier records are unchanged. Returns the records."""
        self.wait_until(lambda: self.records().keys() >= load.results.keys())
        records = self.records()
        assert {name: records.get(name) for name in earlier} == earlier
        assert all(records[name]["verdict"] == result["result"].lower() for name, result in load.results.items())
        for job, total in load.jobs.items():
            assert self.wait_until(partial(self.output, job))["sum"] == total
        for name in NAMES:
            assert [self.get("/v1/records", key, name).status for key in ["anna", "bert"]] == [200, 401]
        return records


@pytest.fixture
def plant(tmp_path):
    with Camera() as camera, contextlib.ExitStack() as cleanup:
        cleanup.callback(camera.shutdown)
        yield cleanup.enter_context(Plant(tmp_path, camera))


def test_an_upgrade_under_load_then_a_standby_and_a_backup(plant, tmp_path):
    plant.start(subprocess.check_output([ROOT / "tests/released/binary", "54defd9"], text=True).strip())
    press = plant["press"]
    good = folder(tmp_path / "good", range(GOOD_IMAGES))
    press.command("models", "teach", "plates", "--good", good, *SMALL, timeout=TIMEOUT_S)
    shutil.rmtree(good)
    press.command("models", "push", ROOT / "models/repository/add", timeout=TIMEOUT_S)
    for name in ["anna", "bert"]:
        plant.keys[name] = press.command("keys", "create", "--name", name, "--method", "records")["key"]
    press.command("keys", "revoke", "bert")
    plant.push_station()
    plant.settle()
    identities = {name: plant[name].address["node"] for name in NAMES}

    load = Load([plant[name].http for name in NAMES], plant.camera)
    with load:
        load.wait_for_more(plant)
    stained = plant.wait_until(lambda: press.command("records", "--verdict", "nok")["records"])[0]
    press.command("records", "correct", stained["id"], "nok", "--label", "stain")
    records = plant.check(load, {})
    assert records[stained["part"]]["correction"]

    with load:
        for name in ORDER:
            assert plant[name].stop() == 0, plant.logs()
            plant[name].binary = PROGRAM
            plant[name].start()
            plant.settle()
            load.wait_for_more(plant)
        assert {name: plant[name].address["node"] for name in NAMES} == identities

        plant.push_station(standby="weld")
        plant.wait_for_pair("press")
        press.command("stations", "switch", STATION, "--to", "weld")
        plant.wait_for_pair("weld")
        load.wait_for_more(plant)
    records = plant.check(load, records)
    for verdict in ["OK", "NOK"]:
        scores = [result["score"] for result in load.results.values() if result["result"] == verdict]
        assert max(scores) - min(scores) < 0.01, "the model that the release taught scores a part as it did"

    (passphrase := tmp_path / "passphrase").touch(0o600)
    passphrase.write_text("four plain short words\n")
    nas = lambda name: [tmp_path / f"nas-{name}", "--passphrase-file", passphrase]
    for name in NAMES:
        assert plant[name].command("backup", *nas(name), timeout=TIMEOUT_S)["notes"] == []
        plant[name].command("backup", "verify", *nas(name), timeout=TIMEOUT_S)

    # The backup is the only copy of the CA, the teaching images, and the records and jobs of this machine.
    plant.destroy("press")
    press.command("restore", *nas("press"), timeout=TIMEOUT_S)
    press.arguments += ["--seed", plant["weld"].address["members"]]
    press.start()
    plant.settle()
    plant.wait_for_pair("weld")
    with load:
        load.wait_for_more(plant)
    plant.check(load, records)
    again = press.command("models", "teach", "plates", "--records", STATION, timeout=TIMEOUT_S)
    origins = [image["origin"] for image in again["report"]["good"] + again["report"]["bad"]]
    assert (again["version"], sorted(origins)) == ("2", ["correction"] + ["folder"] * GOOD_IMAGES)
