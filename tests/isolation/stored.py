"""What a client stores, with a marker in everything."""

import json
import random
import secrets
from datetime import UTC, datetime, timedelta

from harness import wait_until
from machines import DEVICE, IMAGE

# Clients choose these, so all may choose the same.
IDEMPOTENCY_KEY, SEQUENCE_ID = "order-1", 7
FORM = {"Content-Type": "multipart/form-data; boundary=line"}


def batch_file(name):
    line = json.dumps({"custom_id": name, "method": "POST", "url": "/v1/embeddings", "body": {"model": "embed", "input": name}})
    part = "--line\r\nContent-Disposition: form-data; name="
    return f'{part}"purpose"\r\n\r\nbatch\r\n{part}"file"; filename="{name}.jsonl"\r\n\r\n{line}\n\r\n--line--\r\n'.encode()


def addition(number):
    return {"model": "add", "input": {"a": [number], "b": [0]}}


def sequence_step(number, **flags):
    tensor = {"name": "x", "datatype": "FP32", "shape": [1], "data": [number]}
    return {"inputs": [tensor], "parameters": {"sequence_id": SEQUENCE_ID, **flags}}


class Stored:
    """`auditor` is a client that may read records."""

    def __init__(self, client, auditor):
        self.client, self.auditor = client, auditor
        # FP32 holds the numbers exactly. With their fraction, no counter or timestamp contains them.
        text, (result, total) = secrets.token_hex(8), (whole + 0.5 for whole in random.sample(range(10**6, 2 * 10**6), 2))
        self.part, self.result = f"part-{text}", result
        file = client.call("/v1/files", batch_file(f"file-{text}"), FORM)["id"]
        batch = {"input_file_id": file, "endpoint": "/v1/embeddings", "metadata": {"note": f"batch-{text}"}}
        job = addition(result) | {"idempotency_key": IDEMPOTENCY_KEY, "webhook": f"{DEVICE}/hook-{text}"}
        tomorrow = (datetime.now(UTC) + timedelta(days=1)).isoformat()
        self.ids = {
            "file": file,
            "batch": client.call("/v1/batches", batch)["id"],
            "finished job": client.call("/v1/predictions", job)["id"],
            "scheduled job": client.call("/v1/predictions", addition(result) | {"scheduled_at": tomorrow})["id"],
            "response": client.call("/v1/responses", {"model": "talk", "input": text, "max_output_tokens": 16})["id"],
        }
        client.call("/v2/models/accumulate/infer", sequence_step(total, sequence_start=True))
        client.call(f"/v2/models/surface-defects/predict?part={self.part}", IMAGE, {"X-Request-Id": self.part})
        self.ids["record"] = wait_until(self.records)[0]["id"]
        wait_until(lambda: client.call(f"/v1/batches/{self.ids['batch']}")["status"] == "completed")
        self.ids["batch output"] = client.call(f"/v1/batches/{self.ids['batch']}")["output_file_id"]
        wait_until(lambda: client.call(f"/v1/predictions/{self.ids['finished job']}")["status"] == "succeeded")
        # The gateway keeps recent errors, whose messages quote the request.
        wrong = {"inputs": [{"name": f"file-{text}", "datatype": "FP32", "shape": [1], "data": [1]}]}
        assert text.encode() in client.send("POST", "/v2/models/add/infer", wrong).body
        self.markers = {
            "file content": f"file-{text}",
            "batch metadata": f"batch-{text}",
            "job result": str(result),
            "webhook URL": f"hook-{text}",
            "webhook secret": client.call("/v1/webhooks/default/secret")["key"],
            "sequence state": str(total),
            "part": self.part,
        }

    def records(self):
        return self.auditor.call(f"/v1/records?part={self.part}")["records"]

    def run_job(self):
        """Causes events in the client's feeds, and returns the job's id."""
        return self.client.call("/v1/predictions", addition(self.result), {"Prefer": "wait"})["id"]

    def state(self):
        paths = ["/v1/files", "/v1/batches", "/v1/webhooks/default/secret", f"/v1/predictions?idempotency_key={IDEMPOTENCY_KEY}"]
        paths += [f"/v1/predictions/{self.ids[job]}" for job in ["finished job", "scheduled job"]]
        follow_up = {"model": "talk", "input": "a", "max_output_tokens": 16, "previous_response_id": self.ids["response"]}
        return {path: self.client.call(path) for path in paths} | {
            "sequence": self.client.call("/v2/models/accumulate/infer", sequence_step(0))["outputs"],
            "response": self.client.call("/v1/responses", follow_up | {"store": False})["usage"]["input_tokens"],
            "records": self.records(),
        }
