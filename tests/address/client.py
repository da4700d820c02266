"""Sends requests with one client until it is stopped, and prints a line for each: `ok`, `wrong` or `failed`.

client.py curl|triton|openai HOST:PORT CA_FILE KEY_FILE
"""

import json
import os
import ssl
import subprocess
import sys
import time
from pathlib import Path

# Longer than a new connection waits while the address moves.
TIMEOUT_S = 15
PAUSE_S = 0.1
RUNS_AT_MOST_S = 1200
IMAGE = Path(__file__).resolve().parents[2] / "models/samples/surface-defects/scratch-00.png"


def curl(address, ca, key):
    """Opens a connection for each request, and never retries."""
    command = ["curl", "--silent", "--show-error", "--fail-with-body", "--max-time", str(TIMEOUT_S), "--cacert", ca]
    command += ["-H", f"X-Api-Key: {key}", "-F", f"image=@{IMAGE}", f"https://{address}/v2/models/surface-defects/predict"]

    def is_right():
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr + done.stdout
        return json.loads(done.stdout)["verdict"] == "NOK"

    return is_right


def triton(address, ca, key):
    import numpy as np
    import tritonclient.http as http

    context = lambda: ssl.create_default_context(cafile=ca)
    timeouts = {"connection_timeout": TIMEOUT_S, "network_timeout": TIMEOUT_S}
    client = http.InferenceServerClient(address, ssl=True, ssl_context_factory=context, **timeouts)
    inputs = [http.InferInput(name, [1], "FP32") for name in "ab"]
    for tensor, value in zip(inputs, [2, 3], strict=True):
        tensor.set_data_from_numpy(np.array([value], np.float32))
    return lambda: client.infer("add", inputs, headers={"X-Api-Key": key}).as_numpy("sum").item() == 5


def openai(address, ca, key):
    from openai import OpenAI

    os.environ["SSL_CERT_FILE"] = ca
    client = OpenAI(base_url=f"https://{address}/v1", api_key=key, timeout=TIMEOUT_S)
    return lambda: len(client.embeddings.create(model="embed", input="bearing hot").data[0].embedding) == 16


def main(kind, address, ca, key_file):
    is_right = {"curl": curl, "triton": triton, "openai": openai}[kind](address, ca, Path(key_file).read_text())
    end = time.monotonic() + RUNS_AT_MOST_S
    while time.monotonic() < end:
        try:
            print("ok" if is_right() else "wrong", flush=True)
        except Exception as error:
            print("failed", repr(error), flush=True)
        time.sleep(PAUSE_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
