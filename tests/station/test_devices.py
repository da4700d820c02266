"""Web cameras and PLCs as they come: their logins, certificates, registers and failures."""

import contextlib
import ctypes
import re
import socket
import ssl
import struct
import subprocess

import pytest
from cameras import PASSWORD, USER, WebCamera
from harness import free_port
from line import PART, Line, Plc, PlcServer, modbus_client, modbus_server, station
from parts import SIZE, Part, Scene

LOGIN = {"user": USER, "password_file": "camera.key"}
SO_ATTACH_FILTER = 26


def start(stack, home, stations, models):
    line = stack.enter_context(Line(home, stations, models=models).secret("camera.key", PASSWORD))
    line.wait_for_models(["reader"])
    return line


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def test_digest_works_with_auth_int_on_offer_or_alone(stack, models, tmp_path):
    offers = {"both": ("auth,auth-int", "MD5"), "alone": ("auth-int", "MD5"), "sha": ("auth-int", "SHA-256")}
    cameras = {name: stack.enter_context(WebCamera(qop=qop, algorithm=algorithm)) for name, (qop, algorithm) in offers.items()}
    stations = [station(name, {"url": camera.url("snapshot", name), **LOGIN}) for name, camera in cameras.items()]
    line = start(stack, tmp_path, stations, models)
    assert [line.inspect(name) for name in offers] == [Part(0).verdict] * 3


def test_images_that_cannot_be_used_are_a_problem_before_the_first_part(stack, models, tmp_path):
    camera = stack.enter_context(WebCamera())
    stations = [
        station("garbled", {"url": camera.url("snapshot", "garbled"), **LOGIN}),
        station("small", {"url": camera.url("snapshot", "small"), **LOGIN}, region=[0, 0, SIZE + 1, SIZE]),
    ]
    scene = camera.scenes["garbled"]
    # A whole file in which no row of pixels has a width.
    scene.file = lambda: re.sub(rb"(?s)(\xff\xc0.{5})..", rb"\1\0\0", Scene.file(scene), count=1)
    line = start(stack, tmp_path, stations, models)
    line.wait_for_problem(f"is not inside the camera's image of {SIZE} x {SIZE}")
    line.wait_for_problem("cannot be decoded")
    del scene.file
    line.wait_until(lambda: not line.station("garbled")["problems"])


def test_a_rejected_login_is_not_repeated_until_the_password_changes(stack, models, tmp_path):
    camera = stack.enter_context(WebCamera())
    stations = [
        station("locked", {"url": camera.url("snapshot", "locked"), "user": USER, "password_file": "old.key"}),
        station("absent", f"http://127.0.0.1:{free_port()}/"),
    ]
    line = stack.enter_context(Line(tmp_path, stations, models=models).secret("old.key", "old"))
    line.wait_for_problem("rejects the login")
    line.wait_until(lambda: line.station("absent")["camera"]["restarts"] >= 4)
    assert camera.rejected == 1
    line.secret("old.key", PASSWORD)
    assert line.inspect("locked") == Part(0).verdict


def test_a_cameras_own_certificate_is_trusted_and_no_other(stack, models, tmp_path):
    def openssl(command):
        subprocess.run(["openssl", *command.split()], cwd=tmp_path, check=True, capture_output=True)

    new = "req -nodes -subj /CN=camera -newkey"
    openssl(f"{new} ec -pkeyopt ec_paramgen_curve:P-256 -x509 -keyout ca.key -out ca.pem")
    openssl(f"{new} rsa:2048 -keyout v1.key -out v1.csr")
    openssl("x509 -req -in v1.csr -signkey v1.key -out v1.pem")
    # By station: the camera's certificate, its newest TLS, and the certificate that was saved.
    cases = {"ca": ("ca", "TLSv1_3", "ca"), "v1": ("v1", "TLSv1_2", "v1"), "other": ("v1", "TLSv1_3", "ca")}
    stations = []
    for name, (own, version, saved) in cases.items():
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(tmp_path / f"{own}.pem", tmp_path / f"{own}.key")
        tls.maximum_version = ssl.TLSVersion[version]
        url = stack.enter_context(WebCamera(tls=tls)).url("snapshot", name)
        stations.append(station(name, {"url": url, "ca_file": str(tmp_path / f"{saved}.pem"), **LOGIN}))
    line = start(stack, tmp_path, stations, models)
    assert [line.inspect("ca"), line.inspect("v1")] == [Part(0).verdict] * 2
    line.wait_until(lambda: "as camera_ca_file" in str(line.station("other")["problems"]))


def test_a_client_reads_input_registers_and_explains_a_refused_connection(stack, web, models, tmp_path):
    server = stack.enter_context(PlcServer(has_inputs=True))
    camera = {"url": web.url("snapshot", "inputs"), **LOGIN}
    stations = [
        station("inputs", camera, {**modbus_client(server.port), "read_from": "input"}),
        station("second", camera, modbus_client(free_port())),
    ]
    line = start(stack, tmp_path, stations, models)
    line.wait_for_camera("inputs")
    plc = stack.enter_context(Plc(server.port))
    plc.write = server.set_inputs
    plc.trigger(7)
    assert plc.read()[PART] == 0
    result = plc.take_result()
    assert (result.part, result.verdict) == (7, Part(0).verdict)
    line.wait_for_problem("MB_SERVER")


def test_a_dead_plc_is_noticed_and_a_silent_one_stays_connected(stack, web, models, tmp_path):
    ports = {"dead": free_port(), "silent": free_port()}
    camera = {"url": web.url("snapshot", "dead"), **LOGIN}
    line = start(stack, tmp_path, [station(name, camera, modbus_server(port)) for name, port in ports.items()], models)
    plcs = {name: stack.enter_context(Plc(port)) for name, port in ports.items()}
    for name, plc in plcs.items():
        line.wait_for_camera(name)
        plc.read()
    # A filter that drops every packet, as a pulled cable does.
    program = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
    plcs["dead"].client.socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))
    line.wait_until(lambda: "no PLC is connected" in str(line.station("dead")["problems"]), 30)
    assert line.station("silent")["plc"]["connected"]
