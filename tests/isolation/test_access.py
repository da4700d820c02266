"""How another machine gets in, with default settings."""

import base64
import json
import ssl
import subprocess

import pytest
from harness.lan import ADDRESSES
from machines import IMAGE, PORT, running_site

URL = f"https://{ADDRESSES['press']}:{PORT}"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("access")) as site:
        yield site


@pytest.fixture(scope="module")
def tls(site):
    tls = ssl.create_default_context(cadata=site.press.run("certs", "ca").stdout)
    site.press.wait_until(lambda: site.press.fetch("/livez", tls=tls))
    return tls


@pytest.mark.usefixtures("tls")
def test_a_first_call_works_by_pasting_what_keys_create_prints(site, tmp_path):
    created = site.press.run("keys", "create", "--name", "laptop")
    key = created.stdout.strip()
    assert key not in created.stderr
    _, pasted = created.stderr.split("with the key in the variable KEY:\n")
    assert URL in pasted
    with site.lan.inside("laptop"):
        variables = {"KEY": key, "PATH": "/usr/bin:/bin"}
        done = subprocess.run(["sh", "-e"], input=pasted, env=variables, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert "add" in [model["id"] for model in json.loads(done.stdout)["data"]]


def test_the_login_link_works_on_another_machine(site, tls):
    url, code = site.press.command("login")["url"].split("/#code=")
    assert url == URL
    laptop = site.client("laptop")
    assert laptop.send("GET", "/", tls=tls).status == 200
    key = laptop.send("POST", "/v1/login", {"code": code}, {"Origin": url, "Content-Type": "application/json"}, tls).json()["key"]
    assert laptop.send("GET", "/v1/records", headers={"X-Api-Key": key}, tls=tls).status == 200


def test_keyless_networks_admit_one_machine_without_a_restart(site):
    def statuses():
        return [site.client(machine).send("GET", "/v1/models").status for machine in ["weld", "laptop"]]

    assert statuses() == [401, 401]
    site.press.command("config", "set", f'gateway.keyless_networks=["{ADDRESSES["weld"]}"]')
    site.press.wait_until(lambda: statuses() == [200, 401])
    assert site.client("laptop", {"X-Forwarded-For": ADDRESSES["weld"]}).send("GET", "/v1/models").status == 401
    site.press.command("config", "unset", "gateway.keyless_networks")
    site.press.wait_until(lambda: statuses() == [401, 401])


def test_a_malformed_key_is_rejected_even_on_loopback(site):
    key, other = (site.key(name)["X-Api-Key"] for name in ["one", "other"])
    for headers in [
        {"X-Api-Key": key[:-1]},
        {"X-Api-Key": f'"{key}"'},
        {"X-Api-Key": f"Bearer {key}"},
        {"Authorization": key},
        {"Authorization": f"Token {key}"},
        {"Authorization": f"Basic {base64.b64encode(f'user:{key}'.encode()).decode()}"},
        {"Api-Key": key},
        {"X-Api-Key": key, "Authorization": f"Bearer {other}"},
    ]:
        assert site.client("press", headers).send("GET", "/v1/models").status == 401, headers
    assert site.client("press").send("GET", f"/v1/models?key={key}").status == 401


def test_a_record_names_its_client(site):
    key, auditor = site.key("camera"), site.client("laptop", site.key("auditor", "--role", "viewer"))
    named = {"name": "camera", "id": key["X-Api-Key"].split("_")[1], "address": ADDRESSES["weld"]}
    for client, expected in [(site.client("weld", key), named), (site.client("press"), {"address": "127.0.0.1"})]:
        predict = f"/v2/models/surface-defects/predict?part={client.machine}"
        client.call(f"{predict}-direct", IMAGE)
        client.call(f"{predict}-job", IMAGE, {"Prefer": "respond-async"})
        client.call("/v1/stations/belt/trigger", {"part": f"{client.machine}-station"})
        for way in ["direct", "job", "station"]:
            path = f"/v1/records?part={client.machine}-{way}"
            (record,) = site.press.wait_until(lambda path=path: auditor.call(path)["records"])
            assert record["client"] == expected, way


def test_up_prints_no_secret_without_a_terminal(site):
    output = site.press.log_file.read_text()
    assert not [mark for mark in ["--join", "lsk_", "lsc_", "#login=", "#code="] if mark in output]
    assert site.press.command("token", "list") == []
