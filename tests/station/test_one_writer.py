"""A client station writes only where it alone may: with each protocol, and with several members."""

import contextlib
import itertools
import shutil

import pytest
from cameras import LOGIN
from harness import Member
from line import HEARTBEAT, PART, PROGRAM, READY, REGISTERS, RESULT, TRIGGER, Line, Plc, PlcServer, modbus_client, station
from plcs import S7, Logix

SET_POINTS = [1200 + 37 * at for at in range(REGISTERS)]
# What a station left that was killed after a NOK.
LEFT = [0, 0, 2, 77, 0, 998, 40_000, 500, 490, 9, 1, 0]


class Modbus(Plc):
    """The program of a Modbus server, with the methods of the other PLCs."""

    def __init__(self, port):
        super().__init__(port)
        self.port = port

    def trigger(self, **keys):  # type: ignore[override]  # The table of settings, as in `plcs`.
        return modbus_client(self.port) | keys

    def write(self, at, *values):
        assert not self.client.write_registers(at, list(values)).isError()


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def modbus(stack):
    return stack.enter_context(Modbus(stack.enter_context(PlcServer()).port))


@pytest.fixture(scope="module")
def plant(tmp_path_factory, models, web):
    home = tmp_path_factory.mktemp("one-writer")
    with PlcServer() as server, Modbus(server.port) as modbus, Logix(home) as logix, S7(home) as s7:
        plcs = {"modbus": modbus, "logix": logix, "s7": s7}
        for plc in plcs.values():
            plc.write(0, *SET_POINTS)
        camera = lambda name: web.url("snapshot", f"one-{name}", LOGIN)
        tables = [station(name, camera(name), plc.trigger(poll="50ms")) for name, plc in plcs.items()]
        with Line(home, tables, models=models) as line:
            line.wait_for_models(["reader"])
            yield line, plcs


def check(member, name):
    return (Line.station(member, name).get("plc") or {}).get("check")


def has_problem(member, name, words):
    return any(words in problem for problem in member.station(name).get("problems", []))


def join(stack, line, models, own_file=""):
    file = line.data_dir.parent / "spare.toml"
    file.write_text(own_file)
    spare = Member(file.parent, "spare", models=models, binary=PROGRAM, settings={"LINESIDE_CONFIG": str(file)})
    spare.join_token = line.command("token", "create")["token"]
    stack.enter_context(spare)
    line.wait_until(lambda: line.rpc("cluster.status").get("alive") == 2)
    return spare


@pytest.mark.parametrize("name", ["modbus", "logix", "s7"])
def test_other_data_stays_and_another_heartbeat_is_a_problem_until_it_stops(plant, name):
    line, plcs = plant
    plc = plcs[name]
    line.wait_until(lambda: has_problem(line, name, "holds other data"))
    assert plc.read()[:REGISTERS] == SET_POINTS

    plc.write(0, *[0] * READY, *LEFT)
    plc.wait_for(lambda words: words[READY] == 1)
    assert line.station(name)["plc"]["connection"] == ("op" if name == "s7" else None)

    beats = itertools.count(20_000)
    # After a pause of its own, the station leaves the registers to the other one.
    line.wait_until(lambda: plc.write(HEARTBEAT, next(beats)) or check(line, name) in ["second_writer", "taken"])
    line.wait_until(lambda: check(line, name) == "ok" and not line.station(name)["problems"])

    plc.write(0, *[0] * REGISTERS)
    plc.wait_for(lambda words: words[READY] == 1)
    plc.write(PART, 7)
    plc.write(TRIGGER, 1)
    assert plc.wait_for(lambda words: words[RESULT])[RESULT] == 1


def test_status_and_a_push_compare_the_stations_in_the_members_own_files(stack, modbus, models, web, tmp_path):
    table = lambda name, member: station(name, web.url("snapshot", name, LOGIN), modbus.trigger(), member=member)
    line = stack.enter_context(Line(tmp_path, [table("first", "line")], models=models))
    line.wait_until(lambda: check(line, "first") == "ok")
    spare = join(stack, line, models, 'member.labels = ["spare=yes"]\n')
    file = tmp_path / "pushed.toml"
    file.write_text(table("second", "spare"))
    for flags in [[], ["--to", "spare"]]:
        done = line.run("config", "push", file, *flags)
        assert done.returncode != 0 and "overlaps" in done.stderr and "first" in done.stderr, done

    spare.stop()
    (tmp_path / "spare.toml").write_text(table("second", "spare"))
    spare.start()
    line.wait_until(lambda: has_problem(line, "first", "overlap those of station second on spare"))
    line.wait_until(lambda: "overlap those of station first on line" in " ".join(line.run("status").stdout.split()))


def test_a_station_that_was_moved_while_its_member_was_off_stays_where_it_is(stack, modbus, models, web, tmp_path):
    def push(*tables):
        file = tmp_path / "pushed.toml"
        file.write_text("\n".join(tables))
        done = line.run("config", "push", file)
        assert done.returncode in [0, 3], done

    table = lambda member: station("moved", web.url("snapshot", "moved", LOGIN), modbus.trigger(), member=member)
    line = stack.enter_context(Line(tmp_path, [], models=models))
    spare = join(stack, line, models)
    push(table("spare"))
    spare.wait_until(lambda: check(spare, "moved") == "ok")
    spare.stop()
    line.wait_until(lambda: line.rpc("cluster.status").get("alive") == 1)
    # The second station shows when the member that was off has the push.
    push(table("line"), station("marker", web.url("snapshot", "marker", LOGIN), member="spare"))
    line.wait_until(lambda: check(line, "moved") == "ok")

    spare.start()
    rows = lambda: line.rpc("stations.list").get("stations", [])
    running = lambda: sorted((row["name"], row["member"]) for row in rows() if row["running"])
    line.wait_until(lambda: running() == [("marker", "spare"), ("moved", "line")] and check(line, "moved") == "ok")


def test_a_ca_host_that_was_revoked_while_it_was_off_stops_its_station(stack, modbus, models, web, tmp_path):
    table = station("old", web.url("snapshot", "old", LOGIN), modbus.trigger())
    line = stack.enter_context(Line(tmp_path, [table], models=models))
    line.wait_until(lambda: check(line, "old") == "ok")
    spare = join(stack, line, models)
    spare.stop()
    shutil.copytree(line.data_dir / "ca", spare.data_dir / "ca")
    spare.start()
    spare.wait_until(lambda: spare.rpc("cluster.status").get("alive") == 2)
    line.stop()
    assert spare.run("certs", "revoke", "line").returncode in [0, 3]

    line.start()
    line.wait_until(lambda: "this member was revoked: the others reject it" in line.log_file.read_text())
    file = tmp_path / "pushed.toml"
    file.write_text(station("new", web.url("snapshot", "new", LOGIN), modbus.trigger(), member="spare"))
    spare.command("config", "push", file)
    # It gets the registers only if nobody else writes them.
    spare.wait_until(lambda: check(spare, "new") == "ok")
    log = line.log_file.read_text
    line.wait_until(lambda: log().count("a station started") == log().count("a station stopped"))
