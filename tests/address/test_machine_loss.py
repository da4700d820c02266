"""Each machine in turn is lost with its disk while it has the address, and is replaced from its backup."""

import json
import ssl
from urllib.parse import quote

from harness import ROOT, TIMEOUT_S, fetch
from harness.lan import VIRTUAL_IP
from harness.virtual_ip import CLIENT, NAMES
from load import Load

CA_HOSTS = ["press", "weld"]
IMAGES = sorted((ROOT / "models/samples/surface-defects").glob("*.png"))[::10]


def test_any_machine_is_replaced_by_restore_and_up(site):
    site.members["press"].command("certs", "add-host", "weld")
    (passphrase := site.home / "passphrase").touch(0o600)
    passphrase.write_text("correct horse battery")
    (site.home / "nas").mkdir()
    load = Load(site)
    for turn, name in enumerate(NAMES):
        lost, admin = site.members[name], site.members[next(host for host in CA_HOSTS if host != name)]
        backup = [site.home / "nas" / name, "--passphrase-file", passphrase]
        site.move_address(name)
        load.goes_on()
        before = record_samples(site, lost)
        lost.command("backup", *backup, timeout=3 * TIMEOUT_S)
        after = records(lost)

        site.destroy(name)
        load.goes_on()
        wait_for_state(site, admin, name, "down")
        key = admin.command("keys", "create", "--name", f"without-{name}")["key"]
        wait_for_key(site, key)
        burst = 700 + turn
        site.push(admin.name, f"gateway.burst = {burst}")
        load.goes_on()

        site.lan.plug(name, True)
        replacement = site.add_member(name, [])
        token = [] if name in CA_HOSTS else ["--join", admin.command("token", "create")["token"]]
        replacement.command("restore", *backup, *token, timeout=3 * TIMEOUT_S)
        replacement.api_key = lost.api_key
        replacement.start()
        assert replacement.address["node"] != lost.address["node"]
        wait_for_state(site, admin, name, "alive")
        wait_until_caught_up(site, replacement, burst)

        # The load went on during the backup, which is therefore somewhere between these two.
        restored = records(replacement)
        assert get(replacement, "/v1/records").json()["unreachable"] == []
        assert before.keys() <= restored.keys() <= after.keys()
        assert [id for id, record in restored.items() if record != after[id]] == []

        site.start_keepalived(name)
        site.move_address(name)
        load.goes_on()
        wait_for_key(site, key)


def records(member):
    """The member's own records with their images, by request. A record's id changes with its member's identity."""
    found, cursor = {}, ""
    while True:
        page = get(member, f"/v1/records?limit=1000{cursor}").json()
        for record in (one for one in page["records"] if one["member"] == member.name):
            id = record.pop("id")
            image = get(member, f"/v1/records/{id}/image").body if record["image"] else None
            found[record["time_ms"], record["request_id"]] = record, image
        if not page["next"]:
            return found
        cursor = f"&cursor={quote(page['next'])}"


def get(member, path):
    return member.wait_until(lambda: member.fetch(path))


def record_samples(site, member):
    """Adds records with different images and a correction to those of the load. Returns all of the member's."""
    for image in IMAGES:
        path = f"/v2/models/surface-defects/predict?part={member.name}-{image.stem}"
        assert member.post(path, image.read_bytes(), {"Content-Type": "image/png"}).status == 200
    # Records are written in order.
    last = site.wait_until(lambda: get(member, f"/v1/records?part={member.name}-{IMAGES[-1].stem}").json()["records"])
    member.command("records", "correct", last[0]["id"], "nok", "--label", "dent")
    found = records(member)
    assert {image.read_bytes() for image in IMAGES} <= {image for _, image in found.values()}
    assert any(record["correction"] for record, _ in found.values())
    return found


def wait_for_state(site, observer, name, state):
    rows = lambda: observer.rpc("cluster.members").get("members", [])
    site.wait_until(lambda: [row["state"] for row in rows() if row["name"] == name and row["state"] != "revoked"] == [state])


def wait_for_key(site, key):
    """Until the address takes it, with a certificate that names the address."""
    tls = ssl.create_default_context(cafile=site.home / "ca.pem")
    with site.lan.inside(CLIENT):
        site.wait_until(lambda: fetch(f"{VIRTUAL_IP}:8080", "/v2/models", headers={"X-Api-Key": key}, tls=tls))


def wait_until_caught_up(site, member, burst):
    """It has the settings that were pushed without it, and the cluster misses nothing."""
    shown = lambda: json.loads(member.run("config", "show", "--json").stdout)["gateway"]["burst"]["value"]
    site.wait_until(lambda: shown() == burst and member.run("status").returncode == 0, 3 * TIMEOUT_S)
