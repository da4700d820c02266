"""Networks that are unusual, or that come and go."""

import json
import subprocess
import time

import pytest
from cells import nft
from harness import BINARY, copy_models, run

pytestmark = pytest.mark.full


@pytest.fixture
def models(tmp_path):
    return copy_models(tmp_path / "models", ["add"])


@pytest.mark.parametrize("network", ["ipv6", "br-lan", "firewall"])
def test_an_unusual_network_needs_no_setting(plant, models, network):
    machines = [plant.machine(f"fd00::{host}/64 nodad" if network == "ipv6" else "") for host in (1, 2)]
    for host, machine in enumerate(machines, 1):
        if network == "br-lan":
            machine.ip("address flush eth0", "link add br-lan up type bridge", "link set eth0 master br-lan")
            machine.ip(f"address add 10.0.0.{host}/24 dev br-lan")
    if network == "firewall":
        rules = "type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept;"
        nft(machines[1], f"table inet ufw {{ chain input {{ {rules} }}; }}")
    gate = plant.add("gate", "gateway", machines[0])
    plant.add("weld", "node", machines[1], "--models", models)
    plant.wait_until(lambda: gate.infer().status == 200)
    plant.wait_until(lambda: gate.paths() == {"weld": "inbound" if network == "firewall" else "direct"})


def test_a_machine_that_only_joined_dials_its_token_at_its_first_start(plant, models):
    hub = plant.add("hub", "gateway", plant.machine())
    weld = plant.member("weld", "node", plant.cell(), "--models", models)
    with weld.machine.network():
        assert run("join", weld.join_token, "--name", "weld", "--data-dir", weld.data_dir).returncode == 0
    weld.join_token = None
    weld.start()
    plant.wait_until(lambda: hub.infer().status == 200)
    plant.wait_until(lambda: weld.run("status").returncode == hub.run("status").returncode == 0)


def test_members_of_one_machine_keep_serving_without_a_network(plant, models):
    machine = plant.machine()
    gate = plant.add("gate", "gateway", machine)
    weld = plant.add("weld", "node", machine, "--models", models)
    plant.wait_until(lambda: gate.infer().status == 200)
    machine.ip("address flush eth0")
    plant.wait_until(lambda: gate.infer().status == 200)
    # Long enough for gossip to declare a member down.
    time.sleep(15)
    assert gate.infer().status == 200 and gate.run("status").returncode == 0, gate.run("status")
    for member in gate, weld:
        member.stop()
    for member in gate, weld:
        member.start()
    plant.wait_until(lambda: gate.infer().status == 200)


def with_wifi(plant):
    """Returns two machines that also have a second network."""
    machines = [plant.machine(), plant.machine()]
    machines[0].ip(f"link add wlan0 type veth peer name wlan0 netns {machines[1].pid}")
    for host, machine in enumerate(machines, 1):
        machine.ip(f"address add 10.9.0.{host}/24 dev wlan0", "link set wlan0 up", "route add default via 10.0.0.254")
    return machines


def received(machine, card):
    with machine.network():
        [link] = json.loads(subprocess.check_output(["ip", "-statistics", "-json", "link", "show", card]))
    return link["stats64"]["rx"]["bytes"]


def pull_and_repair_the_cable(plant, is_served_over):
    plant.wait_until(lambda: is_served_over("eth0"))
    plant.switch.ip("link set port2 down")
    plant.wait_until(lambda: is_served_over("wlan0"))
    plant.switch.ip("link set port2 up")
    plant.wait_until(lambda: is_served_over("eth0"))


def test_requests_return_to_the_cable_after_its_repair(plant, models):
    near, far = with_wifi(plant)
    gate = plant.add("gate", "gateway", near)
    plant.add("weld", "node", far, "--models", models)

    def is_served_over(card):
        before = received(far, card)
        statuses = {gate.infer(length=20_000).status for _ in range(4)}
        return statuses == {200} and received(far, card) - before > 4 * 160_000

    pull_and_repair_the_cable(plant, is_served_over)


def test_a_quic_client_returns_to_the_cable_too(plant, tmp_path):
    office, far = with_wifi(plant)
    plant.add("gate", "gateway", far).command("certs", "issue", "--role", "client", "--name", "mes", "--out", tmp_path / "mes")
    flags = ["--identity", tmp_path / "mes", "--connect", "10.0.0.2", "--data-dir", tmp_path / "none"]
    with office.network():
        client = subprocess.Popen([BINARY, "members", "--watch", *flags], stdout=subprocess.DEVNULL)
    plant.cleanup.callback(client.wait)
    plant.cleanup.callback(client.kill)

    def is_served_over(card):
        before = {one: received(office, one) for one in ("eth0", "wlan0")}
        # One refresh of the member list.
        time.sleep(3.5)
        counts = {one: received(office, one) - count for one, count in before.items()}
        return counts[card] > max(500, 0.8 * sum(counts.values()))

    pull_and_repair_the_cable(plant, is_served_over)
