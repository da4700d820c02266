"""Each kind of camera and trigger, and what a station does when they fail."""

import json
from pathlib import Path

import pytest
from cameras import LOGIN, PASSWORD, SECRET, USER
from harness import free_port, wait_until
from line import (
    HEARTBEAT,
    READY,
    RESULT,
    TRIGGERS,
    Line,
    Plc,
    PlcServer,
    modbus_client,
    modbus_server,
    station,
    verdict,
)
from parts import Part, Scene
from pymodbus.exceptions import ConnectionException

PORT = free_port()

# Writes the images of a folder in turn. It hangs when it finds the file `hang` there, and adds its process id to that name.
SCRIPT = """
cd "$0"
while [ ! -e hang ]; do
    for image in part.*; do cat "$image" && sleep 0.05 || exit; done
done
mv hang hang.$$
sleep 600
"""


@pytest.fixture(scope="module")
def line(tmp_path_factory, models, web):
    home = tmp_path_factory.mktemp("line")
    scene = Scene()
    scene.part = Part(42)
    for form in ["JPEG", "PNG", "BMP"]:
        (home / f"part.{form}").write_bytes(scene.file(form))
    stations = [
        station("snapshot", {"url": web.url("snapshot", "snapshot"), "user": USER, "password_file": "camera.key"}),
        station("mjpeg", web.url("stream", "mjpeg", LOGIN)),
        station("freezing", web.url("snapshot", "freezing", LOGIN)),
        station("command", {"command": ["sh", "-c", SCRIPT, str(home)], "timeout": "1s", "delay": "0s"}),
        station("timer", web.url("snapshot", "timer", LOGIN), {"kind": "timer", "interval": "300ms"}),
        station("plc", web.url("snapshot", "plc", LOGIN), modbus_server(PORT)),
        station("locked", web.url("snapshot", "locked", f"{USER}:{SECRET}-old@")),
        station("no-model", web.url("snapshot", "no-model", LOGIN), model="absent", deadline="1s"),
    ]
    with Line(home, stations, models=models).secret("camera.key", PASSWORD) as line:
        line.wait_for_models(["reader"])
        yield line


def test_a_snapshot_with_digest_shows_the_part_at_the_trigger(line, web):
    line.wait_for_camera("snapshot")
    for part in [Part(1), Part(2, is_bad=True), Part(3)]:
        web.scenes["snapshot"].part = part
        web.nonce = f"nonce-{part.number}"
        result = line.trigger("snapshot", f"A-{part.number}")
        assert (result["part"], verdict(result)) == (f"A-{part.number}", part.verdict)


def test_json_rpc_and_the_command_trigger_too(line, web):
    line.wait_for_camera("snapshot")
    for part in [Part(4), Part(5, is_bad=True)]:
        web.scenes["snapshot"].part = part
        call = {"jsonrpc": "2.0", "id": 1, "method": "stations.trigger", "params": {"station": "snapshot", "part": 9}}
        assert verdict(line.call("/rpc", call)["result"]) == part.verdict
        done = line.run("stations", "trigger", "snapshot", "--json")
        assert (verdict(json.loads(done.stdout)), done.returncode != 0) == (part.verdict, part.is_bad), done


def test_a_call_is_rejected_where_there_is_no_station_or_a_plc_triggers(line):
    line.wait_for_camera("plc")
    assert [line.post(f"/v1/stations/{name}/trigger", {}).status for name in ["absent", "plc"]] == [404, 409]


def test_mjpeg_with_basic(line, web):
    for part in [Part(6), Part(7, is_bad=True)]:
        web.scenes["mjpeg"].part = part
        line.wait_until(lambda part=part: line.inspect("mjpeg") == part.verdict)


def test_a_timer_inspects_without_a_caller(line, web):
    web.scenes["timer"].part = Part(8, is_bad=True)
    last = line.wait_until(lambda: (last := line.station("timer").get("last")) and last["result"] == "NOK" and last)
    assert verdict(last) == ("NOK", 509)


def test_a_frozen_image_of_a_good_part_is_an_error_and_shows_in_status(line, web):
    assert line.inspect("freezing") == Part(0).verdict
    web.scenes["freezing"].is_frozen = True
    result = line.trigger("freezing")
    assert (result["result"], result["error"]["name"]) == ("error", "frozen_image")
    line.wait_until(lambda: any("freezing" in row and "frozen" in row for row in line.run("status").stdout.split("\n\n")))
    web.scenes["freezing"].is_frozen = False
    assert verdict(line.trigger("freezing")) == Part(0).verdict


def test_a_command_that_hangs_is_killed_and_started_again(line):
    assert {line.inspect("command") for _ in range(6)} == {Part(42).verdict}
    home = line.data_dir.parent
    (home / "hang").touch()
    process = Path("/proc", wait_until(lambda: next(home.glob("hang.*"), None)).suffix[1:])
    line.wait_until(lambda: not process.exists())
    assert line.inspect("command") == Part(42).verdict


def test_a_wrong_password_is_reported_and_not_shown(line):
    line.wait_for_problem("401")
    result = line.trigger("locked")
    assert (result["result"], result["error"]["name"]) == ("error", "camera_down")
    status = line.wait_until(lambda: "401" in (done := line.run("status")).stdout and done)
    shown = [result, status, line.run("stations"), line.run("config", "show"), line.rpc("stations.list")]
    assert SECRET not in str(shown) + line.log_file.read_text()


def test_a_missing_model_is_an_error(line):
    line.wait_for_camera("no-model")
    assert line.trigger("no-model")["result"] == "error"


def assert_high_trigger_is_no_edge(plc, scene):
    beat = plc.wait_for(lambda registers: registers[HEARTBEAT])[HEARTBEAT]
    registers = plc.wait_for(lambda registers: registers[HEARTBEAT] >= beat + 3)
    assert [registers[at] for at in [READY, RESULT, TRIGGERS]] == [0, 0, 0]
    scene.part = Part(11, is_bad=True)
    plc.trigger(11)
    result = plc.take_result()
    assert (result.part, result.verdict) == (11, scene.part.verdict)


def test_a_trigger_that_is_high_at_the_first_write_is_no_edge(line, web):
    line.wait_for_camera("plc")
    with Plc(PORT) as plc:
        plc.write(1, 0, 10)
        assert_high_trigger_is_no_edge(plc, web.scenes["plc"])


def test_a_trigger_that_is_high_at_the_start_is_no_edge(models, web, tmp_path):
    with PlcServer() as server, Plc(server.port) as plc:
        plc.write(1, 0, 10)
        stations = [station("polling", web.url("snapshot", "polling", LOGIN), modbus_client(server.port))]
        with Line(tmp_path, stations, models=models) as line:
            line.wait_for_models(["reader"])
            line.wait_for_camera("polling")
            assert_high_trigger_is_no_edge(plc, web.scenes["polling"])


def test_an_unlisted_address_is_rejected(line):
    line.wait_for_camera("plc")
    with Plc(PORT, source="127.0.0.2") as stranger, pytest.raises((ConnectionException, ConnectionError)):
        stranger.read()
    assert line.station("plc")["plc"]["rejected"] == 1


def test_pushed_settings_name_no_command_and_no_file_outside_secrets(models, web, tmp_path):
    file, marker = tmp_path / "pushed.toml", tmp_path / "ran"
    login = {"url": web.url("snapshot", "pushed"), "user": USER}
    with Line(tmp_path, [], models=models).secret("camera.key", PASSWORD) as line:
        (line.data_dir / "outside.key").write_text(PASSWORD)
        for camera, word in [
            ({"command": ["touch", str(marker)]}, "command"),
            ({**login, "password_file": "../outside.key"}, "secrets"),
            ({**login, "password_file": str(line.data_dir / "outside.key")}, "secrets"),
            ({"url": f"ftp://{LOGIN}127.0.0.1/part.jpg"}, "rtsp://"),
        ]:
            file.write_text(station("pushed", camera))
            done = line.run("config", "push", file)
            assert done.returncode != 0 and word in done.stdout + done.stderr and SECRET not in str(done), done
        assert not line.station("pushed") and not marker.exists()

        file.write_text(station("pushed", {**login, "password_file": "camera.key"}))
        line.command("config", "push", file)
        assert line.inspect("pushed") == Part(0).verdict
