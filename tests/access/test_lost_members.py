"""What a cluster says about a member that is gone, and the commands that it advises."""

import re

from harness import ROOT, Cluster, run

BODY = {"a": [1], "b": [2]}


def follow_advice(text, start):
    done = run(*re.findall(rf"`lineside ({start}.*?)`", text)[0].split())
    assert done.returncode == 0, done.stderr


def test_a_lost_node_is_unavailable_until_it_is_removed(tmp_path):
    with Cluster(tmp_path, [], detecting=True) as cluster:
        cluster.models.mkdir()
        gate, weld = cluster.add("gate", "gateway"), cluster.add("weld")
        cluster.wait_until(lambda: cluster.alive() == 2)
        assert "on one disk only" in weld.run("models", "push", ROOT / "models/repository/add").stderr
        gate.wait_for_models(["add"])
        job = weld.post("/v1/predictions", {"model": "add", "input": BODY}).json()["id"]
        assert "it is alive" in gate.run("members", "rm", "weld").stderr
        remembered = gate.data_dir / "state/member-models"
        cluster.wait_until(lambda: remembered.exists() and "add" in remembered.read_text())
        weld.kill()
        gate.stop()
        gate.start()

        def is_down():
            assert gate.post("/v2/models/add/generate", BODY).status == 503
            assert gate.post(f"/v1/predictions/{job}/cancel", {}).status == 503
            return any(row["state"] == "down" for row in cluster.members())

        cluster.wait_until(is_down)
        assert is_down() and gate.post("/v2/models/other/generate", BODY).status == 404
        follow_advice(gate.run("drain", "weld").stderr, "members rm")
        cluster.wait_until(lambda: gate.post("/v2/models/add/generate", BODY).status == 404)


def test_status_warns_of_a_model_without_a_replica_and_of_no_ca_host(tmp_path):
    with Cluster(tmp_path, []) as cluster:
        cluster.models.mkdir()
        press, weld = cluster.add("press", settings={"LINESIDE__MEMBER__LABELS": "line=4"}), cluster.add("weld")
        gauge = tmp_path / "gauge"
        gauge.mkdir()
        (gauge / "model.onnx").write_bytes(next((ROOT / "models/repository/add").rglob("*.onnx")).read_bytes())
        (gauge / "model.toml").write_text('place = "line=4"')
        cluster.wait_until(lambda: cluster.alive() == 2)
        assert "warning: gauge version 1 will be on one disk only" in press.run("models", "push", gauge).stderr
        desired = weld.data_dir / "copies/desired.json"
        cluster.wait_until(lambda: desired.exists() and "gauge" in desired.read_text())

        def warnings():
            return re.findall("no CA host is running|no running member has a replica", weld.run("status").stdout)

        assert not warnings()
        press.stop()
        cluster.wait_until(lambda: len(warnings()) == 2)
        follow_advice(weld.run("status").stdout, "models rm")
        cluster.wait_until(lambda: warnings() == ["no CA host is running"])
        press.start()
        cluster.wait_until(lambda: not warnings())
