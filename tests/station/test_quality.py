"""Warnings about bad parts and silent stations, and a rollback for the NOK share. No member keeps records."""

import json
import shutil

import pytest
from cameras import PASSWORD, USER
from harness import Member
from line import PROGRAM, Line, station
from parts import SETTINGS, Part, Scene, write_model

ROLLOUT = 'rollout = "50% 1ms"\nrollout_nok_difference = "5%"\n'


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    repository = write_model(tmp_path_factory.mktemp("models"))
    for name in ["retrained", "plain"]:
        shutil.copytree(repository / "reader", repository / name)
    return repository


@pytest.fixture(scope="module")
def line(tmp_path_factory, repository, web):
    home = tmp_path_factory.mktemp("line")
    camera = {"url": web.url("snapshot", "quality"), "user": USER, "password_file": "camera.key"}
    settings = ['[quality]\nsilent_after = "1s"\n', station("press", camera)]
    with Line(home, settings, models=repository).secret("camera.key", PASSWORD) as line:
        line.wait_for_models(["reader", "retrained"])
        yield line


@pytest.fixture(scope="module")
def office(tmp_path_factory, line):
    """A member that sees no part."""
    office = Member(tmp_path_factory.mktemp("office"), "office", role="gateway", binary=PROGRAM)
    office.join_token = line.command("token", "create", "--role", "gateway")["token"]
    with office:
        yield office


def send(line, model, count, *, is_bad):
    scene = Scene()
    scene.part = Part(1, is_bad)
    for _ in range(count):
        response = line.post(f"/v2/models/{model}/predict", scene.file(), {"Content-Type": "image/jpeg"})
        assert response.status == 200, response


def warning(member, subject):
    """A probe: the warning in `status` that begins with the subject."""
    diagnostics = json.loads(member.run("status", "-o", "json").stdout)["diagnostics"]
    found = [one for one in diagnostics if one["about"] == "quality" and one["message"].startswith(f"line: {subject} ")]
    return found and (found[0]["severity"], found[0]["message"])


def metrics(member):
    return member.fetch("/metrics").body.decode().splitlines()


def put_version(repository, model, version, settings):
    folder = repository / model / ".part"
    shutil.copytree(repository / model / "1", folder)
    (folder / "model.toml").write_text(settings)
    folder.rename(repository / model / str(version))


def test_bad_parts_from_the_start_warn_on_every_member_until_good_ones_return(line, office):
    send(line, "reader", 100, is_bad=True)
    severity, message = office.wait_until(lambda: warning(office, "model reader"))
    assert (severity, "finds 100 % of the parts NOK" in message) == ("warning", True), message
    labels = 'model="reader",version="1",station="",verdict="nok"'
    expected = {
        'lineside_quality_warning{model="reader",station="",kind="nok_rise"} 1',
        f"lineside_parts_total{{{labels}}} 100",
        f'lineside_part_score_bucket{{le="0.5",{labels}}} 0',
        f'lineside_part_score_bucket{{le="0.6",{labels}}} 100',
    }
    assert expected - set(metrics(line)) == set()
    [total] = [row for row in line.rpc("gateway.activity")["parts"] if row["model"] == "reader" and "station" not in row]
    assert (sum(total["nok"]), total["warning"]) == (100, "nok_rise")

    send(line, "reader", 20, is_bad=False)
    office.wait_until(lambda: not warning(office, "model reader"))


def test_a_busy_station_that_falls_silent_warns_until_its_next_part(line, office):
    line.wait_for_camera("press")
    for _ in range(25):
        line.trigger("press")
    _, message = office.wait_until(lambda: warning(office, "station press"))
    assert "has had no part for" in message
    assert 'lineside_quality_warning{model="reader",station="press",kind="silent"} 1' in metrics(line)
    assert 'lineside_parts_total{model="reader",version="1",station="press",verdict="ok"} 25' in metrics(line)
    office.wait_until(lambda: line.trigger("press") and not warning(office, "station press"))


def test_a_version_that_passes_bad_parts_is_rolled_back_and_an_equal_one_is_promoted(line, repository):
    def rollout(version):
        return next((row for row in line.command("rollout", "status", "retrained") if row["version"] == str(version)), {})

    put_version(repository, "retrained", 2, ROLLOUT + SETTINGS.replace('ok = ["good"]', 'ok = ["good", "bad"]'))
    line.wait_until(lambda: rollout(2).get("step") == "50%")
    send(line, "retrained", 20, is_bad=True)
    assert rollout(2)["reason"] == "each version needs 100 verdicts: it has 10, the previous one 10"
    send(line, "retrained", 30, is_bad=True)
    line.wait_until(lambda: rollout(2)["state"] == "back")
    assert "0.0 % of 20 parts are NOK, against 100.0 % of 2" in line.run("rollout", "status").stdout

    put_version(repository, "retrained", 3, ROLLOUT + SETTINGS)
    line.wait_until(lambda: rollout(3).get("step") == "50%")
    send(line, "retrained", 210, is_bad=False)
    line.wait_until(lambda: rollout(3)["state"] == "proved")


def test_a_model_without_a_verdict_rejects_the_limit(line, repository):
    put_version(repository, "plain", 2, ROLLOUT + SETTINGS.split("[predict.verdict]")[0])
    line.wait_until(lambda: "rollout_nok_difference: this model gives no verdict" in line.run("status").stdout)
