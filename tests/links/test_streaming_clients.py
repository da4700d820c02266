"""curl gets the same from a streamed request as from a buffered one, with HTTPS, keys and rate limits."""

import json
import subprocess
from dataclasses import replace

import pytest
from cables import Request, photograph, upload
from harness.plant import client_key

pytestmark = pytest.mark.full

SETTINGS = """
    upstreams = [{ name = "hq", protocol = "oip", urls = "http://10.0.0.1:9" }]
    routes = [{ model = "same", targets = [{ upstream = "hq", when = ["full"] }] }]
    gateway = { tls = "cluster", rate_per_second = 1000, bytes_per_second = "4MiB" }
"""
ECHO, IMAGE = upload(600_000, "same"), photograph(800)
RAW = Request(ECHO.path, ECHO.body, {"Inference-Header-Content-Length": "0"})
WHOLE, FILE = ["--data-binary", "@body"], ["-F", "image=@body"]
# A request, how curl sends it, its status, and whether that is the response to a streamed call.
CASES = [
    (ECHO, WHOLE, 200, True),
    (RAW, WHOLE, 200, True),
    (replace(IMAGE, path=IMAGE.path + "&part=A1&top_k=1"), WHOLE, 200, True),
    (IMAGE, ["-F", "top_k=1", *FILE], 200, True),
    (IMAGE, [*FILE, "-F", "top_k=1"], 200, False),
    (IMAGE, [*FILE, "-F", "colour=red"], 400, False),
    (replace(IMAGE, body=IMAGE.body[:400_000]), WHOLE, 400, False),
    (replace(IMAGE, body=ECHO.body), WHOLE, 415, False),
    (replace(ECHO, body=ECHO.body + b"!"), WHOLE, 400, False),
    (replace(ECHO, body=ECHO.body.replace(b'"x"', b'"z"', 1)), WHOLE, 400, False),
    (upload(600_000, "missing"), WHOLE, 404, False),
]


@pytest.fixture
def curl(site):
    press = site.add("press", "gateway", 25, SETTINGS)
    site.add("weld", "node", 100)
    (site.home / "ca.pem").write_text(press.run("certs", "ca").stdout)

    def curl(what, key, *flags):
        (site.home / "body").write_bytes(what.body)
        headers = [f"-H{name}: {value}" for name, value in {**what.headers, "X-Api-Key": key, "X-Request-Id": "a"}.items()]
        command = ["curl", "-sS", "--noproxy", "*", "--cacert", "ca.pem", "-o", "response", *headers, *flags]
        command += ["-w", "%{http_code} %header{x-lineside-flight}", f"https://{press.http}{what.path}"]
        status, _, record = subprocess.check_output(command, cwd=site.home, text=True, timeout=60).partition(" ")
        streamed = json.loads(record).get("flight", {}).get("streamed_bytes", 0)
        return int(status), (site.home / "response").read_bytes(), streamed > 0

    return curl


def test_responses_and_errors_are_equal(site, curl):
    key = client_key(site["press"])
    for what, flags, status, is_streamed in CASES:
        buffered = curl(what, key, *flags, "--http1.1", "-HTransfer-Encoding: chunked")
        assert (buffered[0], buffered[2]) == (status, False), buffered
        for version in "--http1.1", "--http2":
            assert curl(what, key, *flags, version) == (status, buffered[1], is_streamed), (what, flags, version)


def test_nothing_is_forwarded_for_a_caller_who_is_rejected(site, curl):
    press = site["press"]
    in_debt, limited, scoped = client_key(press), client_key(press, "--rate", "1"), client_key(press, "--model", "zeros")
    site.lan.limit("press", 1000)
    assert curl(upload(40_000_000), in_debt, *WHOLE)[0] == 200
    before = site.lan.received("weld")
    assert [curl(ECHO, key, *WHOLE, "--http1.1")[0] for key in (in_debt, scoped, "lsk_wrong")] == [429, 403, 401]
    site.wait_until(lambda: curl(upload(8), limited, *WHOLE)[0] == 200)
    assert curl(ECHO, limited, *WHOLE, "--http1.1")[0] == 429
    assert site.lan.received("weld") - before < 100_000
