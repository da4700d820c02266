"""A record has its part number however the request came, and a NOK warning survives a restart."""

import base64
import itertools

from harness import Member, copy_models
from line import PROGRAM, SURFACES

CRACK, GOOD = ((SURFACES / f"{name}-00.png").read_bytes() for name in ("crack", "ok"))


def member(home, settings=""):
    (home / "press.toml").write_text(settings)
    models = copy_models(home / "models", ["surface-defects"])
    return Member(home, models=models, binary=PROGRAM, settings={"LINESIDE_CONFIG": str(home / "press.toml")})


def test_jobs_and_files_have_their_part(tmp_path):
    (folder := tmp_path / "camera").mkdir()
    broker = f"name = 'camera'\nkind = 'folder'\nurl = '{folder}'\nmodel = 'surface-defects'\nsettle = '1s'"
    with member(tmp_path, f"records.models = ['*']\n[[brokers]]\n{broker}") as press:
        press.wait_for_models(["surface-defects"])
        (folder / "Gehäuse 7.png").write_bytes(CRACK)
        image = {"image": "data:image/png;base64," + base64.b64encode(CRACK).decode()}
        job = {"model": "surface-defects", "input": image}
        for body, headers in [
            (job | {"input": image | {"part": "Tür-1"}}, None),
            (job | {"part": 2}, None),
            (job, {"X-Lineside-Part": "Größe-3".encode()}),
        ]:
            assert press.post("/v1/predictions", body, headers).status == 201
        parts = lambda: {record["part"] for record in press.command("records")["records"]}
        press.wait_until(lambda: parts() == {"Gehäuse 7.png", "Tür-1", "2", "Größe-3"})


def test_a_nok_warning_survives_a_kill(tmp_path):
    with member(tmp_path) as press:
        press.wait_for_models(["surface-defects"])
        for image in itertools.chain([GOOD] * 200, [GOOD, CRACK] * 50):
            press.call("/v2/models/surface-defects/predict", image)
        press.wait_until(lambda: "NOK" in press.run("status").stdout and (press.data_dir / "state/quality.json").exists())
        press.kill()
        press.start().wait_until(lambda: "NOK" in press.run("status").stdout)
