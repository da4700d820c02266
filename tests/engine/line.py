"""Three members whose gateways copy jobs to NATS servers: real processes, which are killed, with or without their disks."""

import concurrent.futures
import http.client
import json
import pathlib
import shutil
import sqlite3
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/compat"))

from floor import BINARY, PATIENCE_S, Floor, free_port, get, surroundings  # noqa: E402  # Found by the path above.

ADD = "/v2/models/add/infer"


class Line(Floor):
    """`press` founds the cluster. A member that is killed can be started again with its disk."""

    def __init__(self, home, urls, names=("press", "weld", "paint"), **settings):
        self.home = pathlib.Path(home)
        self.models = self.home / "models"
        shutil.copytree(ROOT / "models/repository/add", self.models / "add")
        servers = {"LINESIDE__JOBS__NATS": ",".join(urls)} if urls else {}
        self.settings = servers | {"LINESIDE__JOBS__TAKEOVER_AFTER": "10s"} | settings
        self.processes = {}
        self.ports = {name: free_port() for name in names}
        self.http = self.ports[names[0]]
        try:
            for name in names:
                join = [] if name == names[0] else ["--join", self.token()]
                self.start(name, ["up", *join], self.ports[name], self.settings)
            self.until(lambda: self.alive() == len(names) and all(self.serves(name) for name in names))
        except BaseException:
            self.close()
            raise

    def serves(self, name):
        return get(self.ports[name], "/v2/models/add/ready") is not None

    def again(self, name):
        """Starts a member that was killed."""
        self.start(name, ["up"], self.ports[name], self.settings)

    def joins(self, name, members):
        """A new machine, behind those that were lost: then so many are there, and know it."""
        self.until(lambda: self.alive() == members - 1)
        self.ports.setdefault(name, free_port())
        self.start(name, ["up", "--join", self.token()], self.ports[name], self.settings)
        self.until(lambda: self.alive() == members)

    def burn(self, name):
        self.kill(name)
        shutil.rmtree(self.home / name)

    def engines(self):
        """How each gateway finds the servers, as `lineside jobs` tells it."""
        told = json.loads(self.command("jobs", "--data-dir", self.home / next(iter(self.processes)), "-o", "json"))
        return {engine["gateway"]: engine for engine in told["engines"]}

    def status(self):
        """What `lineside status` tells. It fails while something is wrong."""
        command: list[str | pathlib.Path] = [BINARY, "status", "--data-dir", self.home / next(iter(self.processes))]
        return subprocess.run(command, capture_output=True, text=True, env=surroundings(), timeout=PATIENCE_S).stdout

    def copies(self):
        """Waits until all members copy jobs, and says to how many servers."""

        def found():
            engines = self.engines().values()
            all_copy = len(engines) == len(self.processes) and all(engine["connected"] for engine in engines)
            return all_copy and {engine["copies"] for engine in engines}

        return until(found, self.logs)

    def post(self, name, body, path=ADD, **headers):
        """A status, the answer's headers and its document."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[name], timeout=PATIENCE_S)
        headers = {key.replace("_", "-"): value for key, value in headers.items()}
        connection.request("POST", path, body, headers)
        answer = connection.getresponse()
        text = answer.read()
        connection.close()
        return answer.status, answer.headers, json.loads(text)

    def submit(self, name, requests, taken=None, **headers):
        """Hands in many, some at one time, and gives the documents of those that were taken, as they come."""
        taken = [] if taken is None else taken
        headers["Prefer"] = "respond-async"

        def hand_in(body):
            """Comes again where the servers choose a leader, as the answer asks for."""
            return until(lambda: (told := self.post(name, body, **headers))[0] != 503 and told, self.logs)

        with concurrent.futures.ThreadPoolExecutor(16) as threads:
            for status, _, document in threads.map(hand_in, requests):
                if status == 202:
                    taken.append(document)
        return taken

    def job(self, name, job):
        text = get(self.ports[name], f"/v1/predictions/{job}")
        return text and json.loads(text)

    def durability(self, name, job):
        return (self.job(name, job) or {}).get("durability")

    def output(self, name, job):
        text = until(lambda: get(self.ports[name], f"/v1/predictions/{job}/output"), self.logs)
        return json.loads(text)["outputs"][0]["data"]

    def ended(self, name, jobs):
        """Waits until a gateway says of all jobs that they have ended, and gives their documents."""
        left, found = list(jobs), {}

        def look():
            with concurrent.futures.ThreadPoolExecutor(8) as threads:
                for job, document in zip(list(left), threads.map(lambda job: self.job(name, job), list(left)), strict=False):
                    if document and document["completed_at"]:
                        found[job] = document
                        left.remove(job)
            return not left

        until(look, self.logs, 2 * PATIENCE_S)
        return found

    def rows(self, name):
        """What a member's store says of its jobs: the id that callers know, the state, and how often each ran."""
        with sqlite3.connect(f"file:{self.home}/{name}/jobs/jobs.db?mode=ro", uri=True) as jobs:
            return jobs.execute("SELECT known_as, status, attempt FROM jobs").fetchall()


def until(state, logs, patience=PATIENCE_S):
    """Waits for a state, and gives it."""
    deadline = time.monotonic() + patience
    while not (found := state()):
        assert time.monotonic() < deadline, logs()
        time.sleep(0.1)
    return found


def add(*values):
    """A request that adds 1 to some numbers."""
    addends = [("a", list(values)), ("b", [1.0] * len(values))]
    inputs = [{"name": name, "datatype": "FP32", "shape": [len(data)], "data": data} for name, data in addends]
    return json.dumps({"inputs": inputs})


def later(seconds):
    """A header with the time before which a job does not run."""
    return {"Not_Before": str(int(time.time() + seconds))}
