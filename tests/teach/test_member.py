"""A member teaches for an engineer, in a plant without internet."""

import os
from pathlib import Path

from harness import Member, free_port
from harness.engineer import Engineer
from plant import PROGRAM, SMALL, TIMEOUT_S, folder, part, png, teach

CACHE = Path(os.environ.get("LINESIDE_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "lineside"))


def backbone(home):
    if not (found := list(CACHE.glob("backbones/*/model.safetensors"))):
        teach(home, "first", "--good", folder(home / "good", range(10)), *SMALL, "--to", home / "models")
    return (found or list(CACHE.glob("backbones/*/model.safetensors")))[0].read_bytes()


def test_it_takes_the_backbone_as_a_file_and_teaches_one_model_at_a_time(tmp_path):
    weights = backbone(tmp_path)
    (cache := tmp_path / "cache").mkdir()
    for entry in CACHE.iterdir():
        if entry.name != "backbones":
            (cache / entry.name).symlink_to(entry)
    offline = {"LINESIDE_CACHE": str(cache), "HF_ENDPOINT": f"http://127.0.0.1:{free_port()}"}
    with Member(tmp_path, binary=PROGRAM, settings=offline) as member:
        engineer = Engineer(member)
        start = {"station": "press", "model": "plates", "size": 112}

        def ended():
            state = engineer.call("teaching.get", station="press")
            return {} if state["running"] else state

        assert "at least 10" in engineer.error("teaching.start", **start)
        for number in range(10):
            assert engineer.send("POST", "/v1/teaching/press/images?label=good", png(part(number))).status == 200
        engineer.call("teaching.start", **start)
        assert "the backbone cannot be downloaded" in member.wait_until(ended, TIMEOUT_S)["error"]

        assert engineer.send("PUT", "/v1/teaching/backbone", weights).status == 201
        engineer.call("teaching.start", **start)
        assert "is teaching for the station press" in engineer.error("teaching.start", **start)
        engineer.call("teaching.cancel", station="press")
        assert (ended()["taught"], ended()["error"]) == (None, None)

        engineer.call("teaching.start", **start, colour=False)
        taught = member.wait_until(ended, TIMEOUT_S)["taught"]
        assert (len(taught["good"]), taught["checks"], taught["odd"]) == (10, ["surface"], [])
        assert engineer.call("teaching.publish", station="press", threshold=0.55) == {"model": "plates", "version": "1"}
        member.wait_for_models(["plates"])
        assert "replace" in engineer.error("teaching.publish", station="press")
        verdict = member.call("/v2/models/plates/predict", png(part(20, "stain")))
        assert (verdict["verdict"], round(verdict["anomaly"]["threshold"], 3)) == ("NOK", 0.55)
