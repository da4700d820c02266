"""Three members whose gateways copy jobs to NATS servers: real processes, which are killed, with or without their disks."""

import concurrent.futures
import json
import time

from harness import TIMEOUT_S, Cluster

ADD = "/v2/models/add/infer"
NAMES = ["press", "weld", "paint"]


class JobCluster(Cluster):
    """`press` founds the cluster. `urls` are those of the NATS servers, and `settings` are environment variables."""

    def __init__(self, home, urls, names=NAMES, **settings):
        servers = {"LINESIDE__JOBS__NATS": ",".join(urls)} if urls else {}
        defaults = {"LINESIDE__NODE__SESSIONS": "1", "LINESIDE__JOBS__TAKEOVER_AFTER": "10s"}
        super().__init__(home, ["add"], defaults | servers | settings, detecting=True)
        self.names = names

    def start(self):
        for member in [self.add(name) for name in self.names]:
            member.wait_for_models(["add"])
        self.wait_until(lambda: self.alive() == len(self.names))

    def joins(self, name, members):
        """A new machine, behind those that were lost: then so many are there, and know it."""
        self.wait_until(lambda: self.alive() == members - 1)
        self.add(name)
        self.wait_until(lambda: self.alive() == members)

    def engines(self):
        """How each gateway finds the servers, as `lineside jobs` tells it."""
        return {engine["gateway"]: engine for engine in self.running()[0].command("jobs")["engines"]}

    def copies(self):
        """Waits until all members copy jobs, and says to how many servers."""

        def found():
            engines = self.engines().values()
            all_copy = len(engines) == len(self.running()) and all(engine["connected"] for engine in engines)
            return all_copy and {engine["copies"] for engine in engines}

        return self.wait_until(found)

    def submit(self, name, requests, taken=None, **headers):
        """Hands in many, some at one time, and gives the documents of those that were taken, as they come."""
        taken = [] if taken is None else taken
        headers["Prefer"] = "respond-async"

        def hand_in(body):
            """Comes again where the servers choose a leader, as the answer asks for."""
            return self.wait_until(lambda: (response := self[name].post(ADD, body, headers)).status != 503 and response)

        with concurrent.futures.ThreadPoolExecutor(16) as threads:
            for response in threads.map(hand_in, requests):
                if response.status == 202:
                    taken.append(response.json())
        return taken

    def job(self, name, job):
        response = self[name].fetch(f"/v1/predictions/{job}")
        return response and response.json()

    def durability(self, name, job):
        return (self.job(name, job) or {}).get("durability")

    def output(self, name, job):
        return self.wait_until(lambda: self[name].fetch(f"/v1/predictions/{job}/output")).json()["outputs"][0]["data"]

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

        self.wait_until(look, 2 * TIMEOUT_S)
        return found

    def rows(self, name):
        """What a member's store says of its jobs: the id that callers know, the state, and how often each ran."""
        return self[name].query_jobs("SELECT known_as, status, attempt FROM jobs")


def add(*values):
    """A request that adds 1 to some numbers."""
    addends = [("a", list(values)), ("b", [1.0] * len(values))]
    inputs = [{"name": name, "datatype": "FP32", "shape": [len(data)], "data": data} for name, data in addends]
    return json.dumps({"inputs": inputs})


def later(seconds):
    """A header with the time before which a job does not run."""
    return {"Not-Before": str(int(time.time() + seconds))}
