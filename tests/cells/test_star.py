"""Cells that reach only a hub, each behind its own NAT, all with the same inner address."""

import collections
import contextlib
import select
import shutil
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cells import NAT_IDLE_S
from harness import ROOT, TIMEOUT_S, copy_models, run

ADD = ROOT / "models/repository/add"


def serving(member, model):
    models = {name: (row.get("member") or {}).get("models", []) for name, row in member.rows().items()}
    return {name for name, own in models.items() if any((one["name"], one["state"]) == (model, "READY") for one in own)}


def star(plant, count, hubs=("hub",)):
    """Starts gateways as hubs, and nodes in cells. Returns the cells once every member has its path to every other."""
    for name in hubs:
        plant.add(name, "gateway", plant.machine())
    cells = [plant.add(f"cell{number}", "node", plant.cell()) for number in range(1, count + 1)]
    for member in plant.running():
        to_cell = "inbound" if member.name in hubs else "relayed"
        expected = {name: "direct" if name in hubs else to_cell for name in plant.processes if name != member.name}
        plant.wait_until(lambda: member.paths() == expected, 2 * TIMEOUT_S)  # noqa: B023
    return cells


def push_model(plant, pusher, cells):
    pusher.command("models", "push", ADD, timeout=2 * TIMEOUT_S)
    plant.wait_until(lambda: serving(pusher, "add") == {cell.name for cell in cells}, 2 * TIMEOUT_S)


@contextlib.contextmanager
def no_request_is_lost(gateway):
    statuses, stop = collections.Counter(), threading.Event()

    def load():
        while not stop.wait(0.02):
            response = gateway.infer()
            statuses[response.status if response.status == 200 else response.body] += 1

    with ThreadPoolExecutor(2) as threads:
        clients = [threads.submit(load) for _ in range(2)]
        try:
            yield
        finally:
            stop.set()
        for client in clients:
            client.result()
    assert list(statuses) == [200], statuses


def until_it_serves(plant, gateway, cell):
    calls = gateway.rows()[cell.name]

    def has_served():
        row = gateway.rows()[cell.name]
        return row["calls"] - row["failures"] > calls["calls"] - calls["failures"] + 5

    plant.wait_until(has_served)


def was_declared_down(plant, name):
    lines = [line for member in plant.processes.values() for line in member.log_file.read_text().splitlines()]
    return any("left or is down" in line and f'"name":"{name}"' in line for line in lines)


@pytest.mark.parametrize("count", [2, pytest.param(6, marks=pytest.mark.full)])
def test_a_star_serves_and_takes_a_model_a_setting_and_a_revocation(plant, tmp_path, count):
    cells, hub = star(plant, count), plant["hub"]
    push_model(plant, hub, cells)
    assert hub.infer().json()["outputs"][0]["data"] == [4]

    (tmp_path / "log.toml").write_text('log.level = "info,lineside_mesh=info"\n')
    pushed = hub.command("config", "push", tmp_path / "log.toml", timeout=2 * TIMEOUT_S)
    assert {row["name"] for row in pushed if row["live"] == ["log.level"]} == set(plant.processes)
    assert "via hub" in cells[0].run("members").stdout and "relayed by hub" in hub.run("ping").stdout
    plant.wait_until(lambda: hub.run("status").returncode == 0)
    assert not any(was_declared_down(plant, name) for name in plant.processes)

    hub.command("certs", "revoke", cells[-1].name)
    for member in [hub, *cells[:-1]]:
        plant.wait_until(lambda: member.rows()[cells[-1].name]["state"] == "revoked")  # noqa: B023
    assert hub.infer().status == 200


@pytest.mark.full
def test_no_request_is_lost_when_a_router_restarts_or_a_node_is_killed(plant):
    cells, hub = star(plant, 6), plant["hub"]
    push_model(plant, hub, cells)
    (plant.home / "turns.toml").write_text('gateway.balancing = "round_robin"\n')
    hub.command("config", "push", plant.home / "turns.toml")
    with no_request_is_lost(hub):
        for cell, ports in (cells[0], ""), (cells[1], "2000-2999"):
            plant.restart_router(cell.machine, ports)
            until_it_serves(plant, hub, cell)
        cells[2].kill()
        plant.wait_until(lambda: all(member.rows()["cell3"]["state"] == "down" for member in plant.running()))
        cells[2].start()
        plant.wait_until(lambda: hub.rows()["cell3"]["state"] == "alive")
        until_it_serves(plant, hub, cells[2])
    assert [name for name in plant.processes if was_declared_down(plant, name)] == ["cell3"]


@pytest.mark.full
def test_the_only_node_outlasts_an_idle_nat_a_rebinding_and_restarts(plant):
    [cell], hub = star(plant, 1), plant["hub"]
    push_model(plant, hub, [cell])
    # The duration is what is tested.
    time.sleep(NAT_IDLE_S + 5)
    assert hub.infer().status == 200
    with no_request_is_lost(hub):
        for ports in "2000-2999", "3000-3999":
            plant.restart_router(cell.machine, ports)
            until_it_serves(plant, hub, cell)
    for member in hub, cell:
        member.kill()
        member.start()
        plant.wait_until(lambda: hub.infer().status == 200, 10)


@pytest.mark.full
@pytest.mark.parametrize("failing", ["hub", "spare"])
def test_either_of_two_hubs_may_fail(plant, failing):
    cells = star(plant, 6, hubs=("hub", "spare"))
    other = plant["spare" if failing == "hub" else "hub"]
    push_model(plant, other, cells)
    with no_request_is_lost(other):
        plant[failing].kill()
        plant.wait_until(lambda: all(member.rows()[failing]["state"] == "down" for member in plant.running()))
        cells[0].command("models", "push", ADD, "--name", "second")
        plant.wait_until(lambda: serving(cells[-1], "second") == {cell.name for cell in cells})
    assert [name for name in plant.processes if was_declared_down(plant, name)] == [failing]


@pytest.mark.full
def test_an_office_pc_that_sees_only_the_hub_commands_every_cell(plant, tmp_path):
    cells, hub, office = star(plant, 2), plant["hub"], plant.cell()
    hub.command("certs", "admin", "--out", tmp_path / "admin")

    def command(*arguments):
        with office.network():
            done = run(*arguments, "--identity", tmp_path / "admin", "--connect", "10.0.0.1", "--data-dir", tmp_path / "none")
        assert done.returncode == 0, (arguments, done.stderr)

    for version in "1", "2":
        command("models", "push", ADD, "--version", version)
    command("models", "rollback", "add")
    (tmp_path / "log.toml").write_text('log.level = "info,lineside_mesh=info"\n')
    command("config", "push", tmp_path / "log.toml")
    command("cordon", "cell1", "--force")
    command("uncordon", "cell1")
    command("models", "rm", "add")
    plant.wait_until(lambda: not serving(hub, "add"))
    command("drain", "cell2", "--force")
    assert cells[1].popen.wait(TIMEOUT_S) == 0
    cells[1].kill()

    hub.stop()
    hub.start()
    assert hub.run("members", "rm", "cell2").returncode == 0


@contextlib.contextmanager
def udp_forwarder(machine, target):
    """Yields the address of a port whose packets reach `target` from the machine's own address, as a container's do."""

    def forward():
        inner, clients = {}, {}
        with machine.network(), contextlib.ExitStack() as sockets:
            while not stop.is_set():
                for ready in select.select([outer, *clients], [], [], 0.1)[0]:
                    packet, source = ready.recvfrom(65_536)
                    if ready is not outer:
                        outer.sendto(packet, clients[ready])
                        continue
                    if source not in inner:
                        inner[source] = sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                        clients[inner[source]] = source
                    inner[source].sendto(packet, target)

    with machine.network():
        outer, stop = socket.socket(type=socket.SOCK_DGRAM), threading.Event()
    with outer, ThreadPoolExecutor(1) as threads:
        outer.bind((target[0], 0))
        forwarding = threads.submit(forward)
        try:
            yield f"{target[0]}:{outer.getsockname()[1]}"
        finally:
            stop.set()
        forwarding.result()


def test_a_hub_that_does_not_relay_does_so_only_for_its_own_commands_even_behind_a_forwarder(plant, tmp_path):
    [cell], hub, office = star(plant, 1), plant["hub"], plant.machine()
    hub.command("certs", "admin", "--out", tmp_path / "admin")

    def from_office(verb, address):
        flags = ["--identity", tmp_path / "admin", "--connect", address, "--data-dir", tmp_path / "none"]
        with office.network():
            return run(verb, cell.name, "--force", *flags)

    with udp_forwarder(hub.machine, ("10.0.0.1", 7443)) as forwarded:
        assert (done := from_office("cordon", forwarded)).returncode == 0, done
        hub.command("uncordon", cell.name)
        hub.command("config", "set", "member.relay=false")
        for address in "10.0.0.1:7443", forwarded:
            assert "cell1 did not respond" in (done := from_office("cordon", address)).stderr, done

    hub.command("cordon", cell.name, "--force")
    pushed = hub.command("config", "set", "gateway.burst=7")
    assert {row["name"] for row in pushed} == {"hub", "cell1"}
    assert cell.command("config", "show")["gateway"]["burst"]["value"] == 7


@pytest.mark.full
def test_a_cell_renews_its_certificate_at_a_ca_host_in_another_cell(plant):
    press = plant.member("press", "node", plant.cell(), "--advertise", "10.0.0.1:7443")
    press.settings["LINESIDE__CERTS__MEMBER_LIFETIME"] = "30s"
    forward = "iifname eth0 udp dport 7443 dnat to 192.168.0.10"
    plant.routers[press.machine].run(f"nft add chain ip nat pre {{ type nat hook prerouting priority -100 ; {forward} ; }}")
    press.start()
    hub = plant.add("hub", "gateway", plant.machine())
    weld = plant.add("weld", "node", plant.cell(), "--seed", "10.0.0.2")
    # Only the join needs a direct path.
    plant.routers[press.machine].run("nft add chain ip nat apart { type filter hook forward priority 0 ; }")
    plant.routers[press.machine].run("nft add rule ip nat apart ip saddr 10.0.0.3 drop")
    plant.wait_until(lambda: weld.paths() == {"hub": "direct", "press": "relayed"})
    expires = hub.rows()["weld"]["member"]["certificate_expires"]
    plant.wait_until(lambda: hub.rows()["weld"]["member"]["certificate_expires"] > expires + 30, 2 * TIMEOUT_S)


@pytest.mark.full
def test_status_names_the_node_that_a_gateway_cannot_use_and_commands_name_one_without_a_path(plant, tmp_path):
    hub = plant.add("hub", "node", plant.machine(), "--models", copy_models(tmp_path / "hub-models", ["add"]))
    gate = plant.add("gate", "gateway", plant.cell())
    weld = plant.member("weld", "node", plant.cell(), "--models", copy_models(tmp_path / "weld-models", ["add"]))
    weld.settings["LINESIDE__NODE__SHARE"] = "false"
    weld.start()
    plant.wait_until(lambda: "its gateway cannot use every node: weld" in gate.run("status").stdout)
    assert gate.run("status").returncode == 0 and gate.infer().status == 200

    shutil.copytree(ADD, tmp_path / "weld-models/seam")
    plant.wait_until(lambda: "its gateway cannot serve seam: weld" in hub.run("status").stdout)
    response = gate.infer("seam")
    assert hub.run("status").returncode == 3
    assert response.status == 503 and b"no direct path to weld" in response.body, response

    gate.stop()
    hub.command("certs", "issue", "--role", "client", "--name", "program", "--out", tmp_path / "program")
    failed = hub.run("infer", "seam", "-i", "a=[1]", "-i", "b=[2]", "--identity", tmp_path / "program")
    assert "weld is alive, but" in failed.stderr and "lineside gateway" in failed.stderr, failed

    gate.start()
    (tmp_path / "apart.toml").write_text("member.relay = false\n")
    hub.command("config", "push", tmp_path / "apart.toml")
    plant.wait_until(lambda: gate.paths().get("weld") == "none")
    hub.command("certs", "admin", "--out", tmp_path / "admin")
    failed = gate.run("cordon", "weld", "--force", "--identity", tmp_path / "admin", timeout=10)
    assert "weld did not respond" in failed.stderr, failed
    hub.command("config", "undo")
    plant.wait_until(lambda: gate.paths().get("weld") == "relayed")


@pytest.mark.full
def test_a_pair_that_only_a_hub_joins_is_a_problem(plant, tmp_path):
    plant.add("hub", "gateway", plant.machine())
    station = 'name = "belt"\nmember = "press"\nstandby = "weld"\nmodel = "surface-defects"\ncamera = "http://127.0.0.1:9/"\n'
    (tmp_path / "pair.toml").write_text(f'[[stations]]\n{station}camera_delay = "0s"\n')
    for name in "press", "weld":
        plant.add(name, "up", plant.cell(), "--config", tmp_path / "pair.toml")
    plant.wait_until(lambda: "the pair of belt has no heartbeats: weld" in plant["hub"].run("status").stdout)


@pytest.mark.full
def test_a_cloned_cell_is_reported(plant):
    [cell], hub = star(plant, 1), plant["hub"]
    cell.stop()
    clone = plant.member("clone", "node", plant.cell())
    shutil.copytree(cell.data_dir, clone.data_dir)
    clone.join_token = None
    cell.start()
    clone.start()
    plant.wait_until(lambda: any(row.get("double") for row in hub.rows().values()))
    assert hub.run("status").returncode == 3
