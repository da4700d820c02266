"""Clients on a slow cable, with a gateway's default timeout of 10 s."""

import gzip
import subprocess
from dataclasses import replace

import pytest
from cables import download, upload

pytestmark = pytest.mark.full


def test_slow_uploads_finish_unless_a_timeout_was_set(detecting_site):
    site, plain = detecting_site, upload(2_000_000)
    press = site.add("press", "up", 1000)
    strict = site.add("weld", "gateway", 1000, 'gateway.deadline = "10s"')
    packed = replace(plain, body=gzip.compress(plain.body)).with_header("Content-Encoding", "gzip")
    for name in "laptop", "hq", "paint":
        site.machine(name, 1)
    cases = [(press, plain, "laptop"), (press, packed, "hq"), (strict, upload(1_500_000), "paint")]
    results = list(site.threads.map(lambda case: site.send(case[0].http, *case[1:]), cases))
    assert [result.status for result in results] == [200, 200, 408]
    assert site.send(press.http, upload(400_000).with_header("X-Request-Timeout-Ms", "1000"), "laptop").status == 504


def test_a_download_outlasts_the_keep_alive_timeout(detecting_site):
    press = detecting_site.add("press", "up", 1000, 'gateway.keep_alive = "1s"')
    detecting_site.machine("laptop", 10)
    result = detecting_site.send(press.http, download(15_000_000), "laptop")
    assert result.status == 200 and len(result.response.body) > 15_000_000


def test_a_download_over_http2_outlasts_a_ping(detecting_site):
    press, request = detecting_site.add("press", "up", 1000), download(7_000_000)
    detecting_site.machine("laptop", 1)
    command = ["curl", "-fsS", "--noproxy", "*", "--http2-prior-knowledge", "-d", request.body.decode()]
    with detecting_site.lan.inside("laptop"):
        assert len(subprocess.check_output([*command, press.http + request.path], timeout=120)) > 7_000_000
