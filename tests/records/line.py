"""A member that records the sample models. Each test has a model of its own, and so its own records."""

import csv
import json
import os
import shutil

from harness import BINARY, ROOT, Member, copy_models

PROGRAM = os.environ.get("BINARY") or BINARY
SURFACES = ROOT / "models/samples/surface-defects"
TRAYS = ROOT / "models/samples/tray-inspection"
CLASSIFIER = ROOT / "models/repository/surface-defects/1/model.onnx"
CLASSES = ["ok", "scratch", "dent", "stain", "crack"]
COPIES = ["listed", "sheet", "sorted", "compared", "replaced", "guarded", "confirmed", "canary", "mute", "honest"]


class Line(Member):
    def __init__(self, home, name="press", ok_image_share=1.0):
        self.models = models = copy_models(home / f"{name}-models", ["surface-defects", "part-finder", "tray-inspection"])
        for copy in COPIES:
            shutil.copytree(models / "surface-defects", models / copy)
        # A detector for which every box is a defect, and whose classes YAML would read as a boolean.
        settings = shutil.copytree(models / "part-finder", models / "spots") / "model.toml"
        # An empty tray is a good part for it, which the sample's limits would reject. A frame that is black needs one.
        unchecked = settings.read_text().partition("[predict.image_check]")[0]
        settings.write_text(unchecked.replace('["part"]', '["no"]') + "verdict.ok = []\nimage_check.max_brightness = 200\n")
        self.recorded = [*COPIES, "spots", "tray-inspection"]
        config = home / f"{name}.toml"
        config.write_text(f"[records]\nmodels = {json.dumps(self.recorded)}\nok_image_share = {ok_image_share}\n")
        super().__init__(home, name, models=models, binary=PROGRAM, settings={"LINESIDE_CONFIG": str(config)})

    def inspect(self, model, images):
        """Sends images, given by part number. Returns the ids of the model's records by part number."""
        for part, image in images.items():
            response = self.post(f"/v2/models/{model}/predict", image.read_bytes(), {"X-Lineside-Part": part})
            assert response.status == 200, response

        def ids():
            # The command fails while the gateway starts, or a member is slow to respond.
            done = self.run("records", "--limit", "1000", "--model", model, "-o", "json")
            rows = json.loads(done.stdout)["records"] if done.returncode == 0 else []
            found = {record["part"]: record["id"] for record in rows}
            return found if found.keys() >= images.keys() else None

        return self.wait_until(ids)

    def records(self, *filters):
        return self.command("records", "--limit", "1000", *filters)["records"]


def surfaces(*names):
    return {name: SURFACES / f"{name}.png" for name in names}


def read_csv(path):
    with path.open(newline="", encoding="utf-8-sig") as file:
        return list(csv.DictReader(file, strict=True))
