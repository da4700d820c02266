"""`lineside login`: who gets a link, and what its session can do, where, and until when."""

import json
import re
import ssl
import time

import pytest
from harness import Member, request, run
from users import User, binary, socket_call

HOUR = 3600
# 429 if other tests have shown many keys that were not valid yet.
REJECTED = (401, 429)


def code_of(member, *flags):
    return member.command("login", *flags)["url"].partition("#code=")[2]


def log_in(member, *flags):
    return User(member, member.call("/v1/login", {"code": code_of(member, *flags)})["key"])


def test_a_link_works_once_and_at_its_own_gateway_only(press, gate):
    done = gate.run("login", "--name", "Zoë")
    (code,) = re.findall(rf"\Ahttp://{gate.http}/#code=(lsc_[0-9a-f]{{32}})\n\Z", done.stdout)
    assert "warning" not in done.stderr and "ssh -L" in done.stderr and "--http 0.0.0.0:" in done.stderr
    assert press.post("/v1/login", {"code": code}).status in REJECTED
    assert not User(gate, code).is_known()
    session = gate.call("/v1/login", {"code": code})
    assert gate.post("/v1/login", {"code": code}).status in REJECTED
    assert session["expires"] == pytest.approx(time.time() + 12 * HOUR, abs=60)
    me = User(gate, session["key"]).call("auth.whoami")
    assert (me["kind"], me["name"], me["logged_in"], me["role"]) == ("login", "Zoë", True, "operator")
    assert me["keys"] == {"here": False, "hosts": [{"name": "press", "http": press.http}]}
    assert not User(press, session["key"]).is_known()
    log = (gate.data_dir.parent / "gate.log").read_text()
    assert "Zoë" in log and code not in log and session["key"][-43:] not in log


def test_a_session_has_the_rights_of_an_operator_s_key(press, operator):
    session = log_in(press)
    assert session.call("auth.whoami")["may"] == operator.call("auth.whoami")["may"]
    session.error("tokens.create")
    session.error("member.drain", node=press.rpc("cluster.members")["answered_by"])
    assert press.command("login")["expires"] == pytest.approx(time.time() + 300, abs=60)


def test_logging_out_ends_the_session_on_open_sockets_too_and_no_key(press, operator):
    session, other = log_in(press), log_in(press)
    with session.socket() as socket:
        assert "result" in socket_call(socket, "models.list")
        session.call("auth.logout")
        assert socket_call(socket, "models.list")["error"]["data"]["name"] == "PERMISSION_DENIED"
    operator.call("auth.logout")
    assert (session.is_known(), other.is_known(), operator.is_known()) == (False, True, True)


def test_only_a_client_s_key_outlives_the_session_that_creates_it(press):
    session = log_in(press)
    ends = session.call("auth.whoami")["expires"]
    assert session.call("keys.create", name="camera")["expires"] > ends + 300 * 24 * HOUR
    assert session.call("keys.create", name="second", role="operator")["expires"] == ends
    assert "must expire" in session.error("keys.create", name="deputy", methods=["records"], expires_in_s=13 * HOUR)
    offered = session.call("keys.list")["default_expires"]
    assert offered == {"client": pytest.approx(time.time() + 365 * 24 * HOUR, abs=60), "viewer": ends, "operator": ends}
    leaked = press.command("keys", "create", "--name", "leaked", "--role", "operator", "--expires", "never")
    session.call("keys.revoke", id=leaked["id"])


def test_a_page_of_another_host_cannot_log_in_and_does_not_use_the_code_up(press):
    body = {"code": code_of(press)}
    assert press.post("/v1/login", body, {"Origin": "http://other.example"}).status == 403
    assert press.post("/v1/login", body, {"Origin": "http://other.example", "Host": "other.example"}).status == 403
    assert press.post("/v1/login", json.dumps(body) + " " * 300).status == 400
    assert press.post("/v1/login", body, {"Origin": f"http://{press.http}"}).status == 200


def test_another_member_gets_no_link_for_the_ca_host_and_an_admin_does(press, gate, tmp_path):
    denied = gate.run("login", "--connect", press.address["members"])
    assert (denied.returncode, denied.stdout) == (1, "") and "on press itself" in denied.stderr
    assert press.run("certs", "admin", "--out", tmp_path / "admin").returncode == 0
    flags = ["--identity", tmp_path / "admin", "--connect", gate.address["members"], "--data-dir", tmp_path]
    assert gate.http in run("login", *flags, binary=binary()).stdout
    assert "1 to 64 bytes" in press.run("login", "--name", "a\nb").stderr


def test_guesses_are_throttled_and_with_https_the_link_uses_it(tmp_path):
    (tmp_path / "models").mkdir()
    with Member(tmp_path, models=tmp_path / "models", settings={"LINESIDE__GATEWAY__TLS": "cluster"}, binary=binary()) as alone:
        tls = ssl.create_default_context(cadata=alone.run("certs", "ca").stdout)
        alone.wait_until(lambda: alone.fetch("/livez", tls=tls))
        done = alone.run("login")
        assert done.stdout.startswith(f"https://{alone.http}/#code=") and "warning" not in done.stderr

        def exchange(code):
            return request(alone.http, "POST", "/v1/login", {"code": code}, tls=tls).status

        statuses = [exchange(f"lsc_{number:032x}") for number in range(20)]
        assert set(statuses[:10]) == {401} and 429 in statuses
        assert exchange(done.stdout.strip().partition("#code=")[2]) == 200


def test_a_login_needs_the_passphrase_for_a_key_that_outlasts_it(tmp_path):
    right, wrong = tmp_path / "right", tmp_path / "wrong"
    for file in (right, wrong):
        file.touch(mode=0o600)
        file.write_text(f"only a dummy that is {file.name}\n")
    with Member(tmp_path, binary=binary()) as member:
        # Any text opens a key without a passphrase.
        early = log_in(member, "--passphrase-file", wrong)
        assert member.run("certs", "passphrase", "--new-passphrase-file", right).returncode == 0
        assert "--ask-passphrase" in member.run("login").stderr
        assert "passphrase" in member.run("login", "--passphrase-file", wrong).stderr
        hours = lambda user, name: round((user.call("keys.create", name=name)["expires"] - time.time()) / HOUR)
        assert (hours(early, "early"), hours(log_in(member), "plain")) == (12, 12)
        assert "passphrase" in log_in(member).error("keys.create", name="long", expires_in_s=13 * HOUR)
        assert hours(log_in(member, "--passphrase-file", right), "trusted") == 365 * 24
