"""`lineside records`: lists, corrections and exports."""

import json

import pytest
import yaml
from line import SURFACES, TRAYS, Line, read_csv, surfaces
from PIL import Image, ImageOps

EXIF_ORIENTATION = 0x0112


def test_records_are_filtered_shown_and_corrected(line, tmp_path):
    ids = line.inspect("listed", surfaces("ok-00", "dent-00", "crack-00"))

    def parts(*filters):
        return {record["part"] for record in line.records("--model", "listed", *filters)}

    assert parts("--since", "8h", "--verdict", "nok,unsure") == {"dent-00", "crack-00"}
    assert parts("--label", "dent") == parts("--part", "dent-00") == {"dent-00"}
    assert parts("--until", "1h") == parts("--station", "belt") == parts("--corrected") == set()
    assert line.command("records", "--model", "listed", "--limit", "2")["more"]

    line.command("records", "correct", ids["dent-00"], "ok")
    assert parts("--corrected") == {"dent-00"}
    image = tmp_path / "dent.png"
    assert "corrected  ok by " in line.run("records", "show", ids["dent-00"], "--image", image).stdout
    assert line.run("records", "show", ids["ok-00"], "--image", image).returncode == 1
    assert image.read_bytes() == (SURFACES / "dent-00.png").read_bytes()
    assert line.command("records", "correct", ids["dent-00"], "--undo")["correction"] is None


def test_csv_cells_stay_text(line, tmp_path):
    changed = ["=1+1", "007", "12345678901234567890", '@a,"b"']
    ids = line.inspect("sheet", dict.fromkeys([*changed, "4711"], SURFACES / "dent-00.png"))
    line.command("records", "correct", ids["4711"], "nok", "--label", "Riß")
    file = tmp_path / "shift.csv"
    export = ["records", "export", "csv", "--model", "sheet"]
    assert line.command(*export, "--to", file)["records"] == 5
    rows = {row["part"]: (row["verdict"], row["label"], row["recorded_label"]) for row in read_csv(file)}
    assert rows == {"4711": ("nok", "Riß", "dent"), **{f"'{part}": ("nok", "dent", "dent") for part in changed}}
    assert line.run(*export).stdout == file.read_text()

    file.write_text("mine")
    assert (line.run(*export, "--to", file).returncode, file.read_text()) == (1, "mine")


def test_folders_follow_corrections(line, tmp_path):
    images = surfaces("ok-00", "ok-01", "dent-00", "dent-01", "crack-00")
    ids = line.inspect("sorted", images)
    line.command("records", "correct", ids["dent-01"], "ok")
    line.command("records", "correct", ids["ok-01"], "nok")
    line.command("records", "correct", ids["crack-00"], "nok", "--label", "../../up")
    export = ["records", "export", "folders", "--model", "sorted", "--to", tmp_path / "set"]
    assert line.command(*export)["complete"]
    rows = read_csv(tmp_path / "set/records.csv")
    assert {row["part"]: (row["file"].rpartition("/")[0], row["labelled_by"]) for row in rows} == {
        "ok-00": ("classes/ok", "model"),
        "ok-01": ("unlabelled", ""),
        "dent-00": ("classes/dent", "model"),
        "dent-01": ("classes/ok", "person"),
        "crack-00": ("classes/%2E%2E%2F%2E%2E%2Fup", "person"),
    }
    written = {path: path.read_bytes() for path in tmp_path.rglob("*.png")}
    assert written == {tmp_path / "set" / row["file"]: images[row["part"]].read_bytes() for row in rows}
    assert "not empty" in line.run(*export).stderr


def test_yolo_labels_are_the_drawn_boxes(line, tmp_path):
    # Stored on its side, as a camera that is mounted so writes it.
    exif = Image.Exif()
    exif[EXIF_ORIENTATION] = 6
    Image.open(TRAYS / "good.png").rotate(90, expand=True).save(tmp_path / "turned.jpg", exif=exif, quality=95)
    trays = {"spotted": "good", "clean": "empty", "missed": "empty", "false": "mixed"}
    images = {part: TRAYS / f"{name}.png" for part, name in trays.items()}
    ids = line.inspect("spots", {**images, "turned": tmp_path / "turned.jpg"})
    line.command("records", "correct", ids["missed"], "nok")
    line.command("records", "correct", ids["false"], "ok")
    folder = tmp_path / "set"
    summary = line.command("records", "export", "yolo", "--model", "spots", "--to", folder)
    assert (summary["model_labelled"], summary["person_labelled"]) == (3, 1)

    data = yaml.safe_load((folder / "data.yaml").read_text())
    assert data["names"] == {0: "no"}
    parts = {id_: part for part, id_ in ids.items()}
    found = {}
    for image in [*(folder / data["train"]).iterdir(), *(folder / data["val"]).iterdir()]:
        # Ultralytics' rule: the same path below `labels`, and the size of the upright image.
        lines = (folder / "labels" / image.parent.name / f"{image.stem}.txt").read_text().splitlines()
        width, height = ImageOps.exif_transpose(Image.open(image)).size
        rows = [[float(number) for number in text.removeprefix("0 ").split()] for text in lines]
        boxes = [[(x - w / 2) * width, (y - h / 2) * height, (x + w / 2) * width, (y + h / 2) * height] for x, y, w, h in rows]
        found[parts[image.stem]] = sorted(boxes, key=lambda box: (box[1] // 40, box[0]))
    drawn = [pytest.approx(part["box"], abs=2) for part in json.loads((TRAYS / "labels.json").read_text())["images"][0]["parts"]]
    assert found == {"spotted": drawn, "turned": drawn, "clean": [], "false": []}
    assert [parts[path.stem] for path in (folder / "unlabelled").iterdir()] == ["missed"]
    assert line.run("records", "export", "yolo", "--model", "sorted", "--to", tmp_path / "no").returncode == 1


def test_an_incomplete_export_says_so(tmp_path):
    weld = Line(tmp_path, "weld")
    with Line(tmp_path, ok_image_share=0.0) as press:
        weld.join_token = press.command("token", "create")["token"]
        with weld:
            for member, images in [(press, surfaces("ok-00", "dent-00")), (weld, surfaces("crack-00"))]:
                member.wait_for_models(["sorted"])
                member.inspect("sorted", images)
            press.wait_until(lambda: len(press.records()) == 3)

            def export(name):
                done = press.run("records", "export", "folders", "--model", "sorted", "--to", tmp_path / name, "--json")
                rows = {row["part"]: row["reason"] for row in read_csv(tmp_path / name / "records.csv")}
                return done.returncode, json.loads(done.stdout)["unreachable"], rows

            code, _, rows = export("whole")
            assert (code, rows["crack-00"], rows["ok-00"].startswith("not kept")) == (0, "", True)
            for image in (weld.data_dir / "records/images").rglob("*"):
                if image.is_file():
                    image.unlink()
            code, _, rows = export("lost")
            assert (code, rows["dent-00"], bool(rows["crack-00"])) == (3, "", True)
            weld.kill()
            code, unreachable, rows = export("part")
            assert (code, unreachable, set(rows)) == (3, ["weld"], {"ok-00", "dent-00"})
