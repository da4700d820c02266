"""Files that are dropped into a folder have their results beside them, however they come there and whatever they are."""

import contextlib
import hashlib
import itertools
import json
import os
import shutil
import time
from functools import partial

import pytest
from member import BrokerMember, add, picture, sum_of

RESULT = ".result.json"


@pytest.fixture
def folders(tmp_path):
    for name in ["sums", "pictures"]:
        (tmp_path / name).mkdir()
    return tmp_path


@pytest.fixture
def press(folders):
    kept = {"name": "sums", "kind": "folder", "url": f"{folders}/sums", "model": "add", "settle": "1s"}
    moved = {"name": "camera", "kind": "folder", "url": f"{folders}/pictures", "model": "color", "settle": "1s"}
    with BrokerMember(folders, [kept, moved | {"finished": "move"}]) as member:
        yield member


def test_each_file_has_its_result_beside_it_once(folders, press):
    sums = folders / "sums"
    numbers = {f"teil {n} ✓.json": n for n in range(1, 200)}
    for name, number in numbers.items():
        (sums / name).write_text(add(number, 1))
    (sums / "notepad.json").write_bytes(add(1, 1).encode("utf-16"))
    os.mkfifo(sums / "pipe.json")
    with open(os.fsencode(sums) + b"/\xff\n.json", "w") as odd:
        odd.write(add(40, 2))
    (sums / "report.pdf").write_bytes(b"%PDF-1.7\n\0")
    # One whose result can have no place holds up no other.
    (sums / f"stuck.json{RESULT}").mkdir()
    (sums / "stuck.json").write_text(add(3, 3))
    # One that comes slowly, and one that its writer has not renamed yet.
    whole = add(7, 7)
    with open(sums / "slow.json", "w") as slow:
        for at in range(0, len(whole), 40):
            slow.write(whole[at : at + 40])
            slow.flush()
            time.sleep(0.4)
        assert not (sums / f"slow.json{RESULT}").exists()
    (sums / "late.json.part").write_text(whole)

    # The folder is gone for a while, as a network drive is, and its member is killed.
    press.wait_until(lambda: len(list(sums.glob(f"*{RESULT}"))) > 50)
    sums.rename(folders / "elsewhere")
    press.wait_until(lambda: not press.broker("sums")["connected"])
    # The command fails while there are problems.
    problems = lambda: json.loads(press.run("status", "-o", "json").stdout)["problems"]
    press.wait_until(lambda: any("sums" in problem for problem in problems()))
    (folders / "elsewhere").rename(sums)
    press.kill()
    press.start()

    for name, number in numbers.items():
        result = sums / f"{name}{RESULT}"
        press.wait_until(result.exists)
        assert sum_of(result.read_text()) == number + 1
    for name in ["slow.json", "notepad.json", os.fsdecode(b"\xff\n.json"), "report.pdf"]:
        press.wait_until((sums / f"{name}{RESULT}").exists)
    assert sum_of((sums / f"slow.json{RESULT}").read_text()) == 14
    assert sum_of((sums / f"notepad.json{RESULT}").read_text()) == 2
    with open(os.fsencode(sums) + b"/\xff\n.json" + RESULT.encode()) as odd:
        assert sum_of(odd.read()) == 42
    refused = json.loads((sums / f"report.pdf{RESULT}").read_text())
    assert "neither an image" in refused["error"], refused
    assert not (sums / f"late.json.part{RESULT}").exists()
    # 199 numbered ones, notepad, the odd name, slow, stuck.
    press.wait_until(lambda: press.stored() >= 203)
    assert press.stored() == 203 and press.broker("sums")["connected"]
    assert not [name for name in os.listdir(sums) if name.endswith(".tmp")]


def test_files_that_are_done_move(folders, press):
    pictures = folders / "pictures"
    (pictures / "part.bmp").write_bytes(picture(255, 0, 0))
    (pictures / "cut.bmp").write_bytes(picture(255, 0, 0)[:100])
    done, failed = pictures / "done" / "part.bmp", pictures / "failed" / "cut.bmp"
    results = [pictures / "done" / f"part.bmp{RESULT}", pictures / "failed" / f"cut.bmp{RESULT}"]
    press.wait_until(lambda: all(path.exists() for path in [done, failed, *results]))
    assert done.read_bytes() == picture(255, 0, 0)
    assert not list(pictures.glob("*.bmp"))
    assert "red" in results[0].read_text(), results[0].read_text()
    assert "error" in json.loads(results[1].read_text())
    # The next one of that name takes nobody's place.
    (pictures / "part.bmp").write_bytes(picture(0, 0, 255))
    press.wait_until(lambda: len(list((pictures / "done").glob(f"part.*.bmp{RESULT}"))) == 1)
    assert done.read_bytes() == picture(255, 0, 0)


def test_texts_and_tables_go_to_the_task_of_their_model(tmp_path):
    ranking = json.dumps({"query": "heat", "documents": ["a scratch", "the bearing is hot"]})
    files = [
        ("table-classes", "shift.csv", "\ufefftemperature;pressure\r\n71,5;2,1\r\n20;1\r\n", "rows", 2),
        ("table-classes", "part.json", '{"temperature": 71.5, "pressure": 2.1}', "rows", 1),
        ("text-labels", "notes.json", '["the bearing is hot", "a scratch"]', "results", 2),
        ("reranker", "search.json", ranking, "results", 2),
        ("embed", "note.txt", "the bearing is hot\n", "data", 1),
        ("embed", "notes.json", '{"input": ["the bearing is hot", "a scratch"]}', "data", 2),
    ]
    # They are there before their models are loaded.
    for model, name, text, _, _ in files:
        (tmp_path / model).mkdir(exist_ok=True)
        (tmp_path / model / name).write_bytes(text.encode())
    models = sorted({model for model, *_ in files})
    brokers = [{"name": name, "kind": "folder", "url": str(tmp_path / name), "model": name} for name in models]
    with BrokerMember(tmp_path, brokers, models=models) as press:
        for model, name, _, field, count in files:
            result = tmp_path / model / f"{name}{RESULT}"
            press.wait_until(result.exists)
            assert len(json.loads(result.read_text()).get(field, [])) == count, result.read_text()


def test_several_members_divide_one_folder_and_take_over_from_a_dead_one(tmp_path):
    sums = tmp_path / "sums"
    sums.mkdir()
    broker = {"name": "sums", "kind": "folder", "url": str(sums), "model": "add", "settle": "1s"}
    with BrokerMember(tmp_path / "a", [broker]) as press, BrokerMember(tmp_path / "b", [broker], "weld") as weld:
        dropped = itertools.count()
        results = lambda: {int(path.name.split(".")[0]) for path in sums.glob(f"*{RESULT}")}

        def drop(count):
            for number in itertools.islice(dropped, count):
                (sums / f"{number}.json").write_text(add(number, 1))
            return number

        def top_up(count):
            # Unbounded, the backlog would outgrow every timeout on a slow machine.
            if sum(not path.name.endswith(RESULT) for path in sums.glob("*.json")) - len(results()) < 200:
                drop(count)
            return True

        def both_have_some():
            top_up(10)
            return press.stored() > 20 < weld.stored()

        press.wait_until(both_have_some)
        last = drop(1)
        press.wait_until(lambda: len(results()) == last + 1)
        assert press.stored() + weld.stored() == last + 1, "one of them does a file"

        # One is killed with files that it has, and never comes back.
        had = weld.stored()
        press.wait_until(lambda: top_up(50) and weld.stored() > had + 20)
        weld.kill()
        last = drop(1)
        press.wait_until(lambda: len(results()) == last + 1, timeout=120)
        for number in results():
            assert sum_of((sums / f"{number}.json{RESULT}").read_text()) == number + 1


def folder(place, model="add", **settings):
    place.mkdir(exist_ok=True)
    return {"name": place.name, "kind": "folder", "url": str(place), "model": model, **settings}


def result_of(file):
    """The result beside a file; empty if there is none."""
    try:
        return json.loads(file.with_name(file.name + RESULT).read_text())
    except FileNotFoundError:
        return {}


def judged(file):
    """The result beside a file, if it names the file's hash."""
    result = result_of(file)
    with contextlib.suppress(FileNotFoundError):
        if result.get("input_sha256") == hashlib.sha256(file.read_bytes()).hexdigest():
            return result
    return None


def claims(place):
    return [path for path in (place / ".processing").glob("*") if not path.name.startswith("member")]


def test_a_result_follows_the_bytes_of_its_file(tmp_path):
    sums, pictures = tmp_path / "sums", tmp_path / "pictures"
    # Only events can lead to a result.
    brokers = [folder(sums, settle="10m"), folder(pictures, "color", settle="10m", finished="move")]
    with BrokerMember(tmp_path, brokers) as press:
        press.wait_for_brokers()
        # The first scan, which starts the events, has reported these.
        for place in [sums, pictures]:
            (place / "subfolder").mkdir()
        press.wait_until(lambda: all(broker["warnings"] for broker in press.brokers()))
        file = sums / "part.json"
        for number in [1, 2]:
            file.write_text(add(number, 1))
            os.utime(file, (1000, 1000))
            assert press.wait_until(lambda: judged(file))["outputs"][0]["data"] == [number + 1]
        with open(file, "w") as writer:
            writer.write("[")
            writer.flush()
            press.wait_until(lambda: not result_of(file))
        error = press.wait_until(lambda: judged(file))
        assert "error" in error and error["model_version"] == "1"
        press.wait_until(lambda: not claims(sums))

        # A writer that closes its file and opens it again finds it where it was.
        whole = picture(255, 0, 0)
        (pictures / "paused.bmp").write_bytes(whole[:999])
        (pictures / "other.bmp").write_bytes(whole)
        press.wait_until(lambda: judged(pictures / "done/other.bmp"))
        with open(pictures / "paused.bmp", "ab") as writer:
            writer.write(whole[999:])
        press.wait_until(lambda: judged(pictures / "done/paused.bmp"))
        assert (pictures / "done/paused.bmp").read_bytes() == whole and not (pictures / "failed").exists()

        # A file that is moved back gets the result of the version that serves now.
        shutil.copytree(tmp_path / "models/color/1", tmp_path / "version")
        (tmp_path / "version").rename(tmp_path / "models/color/2")
        press.wait_until(lambda: press.post("/v2/models/color/predict", whole).json().get("model_version") == "2")
        (pictures / "done/other.bmp").rename(pictures / "other.bmp")
        press.wait_until(lambda: (judged(pictures / "done/other.bmp") or {}).get("model_version") == "2")


@pytest.mark.full
def test_what_gets_no_result_is_reported_and_subfolders_can_be_included(tmp_path):
    flat, deep, moved = tmp_path / "flat", tmp_path / "deep", tmp_path / "moved"
    brokers = [folder(flat), folder(deep, recursive=True), folder(moved, "color", finished="move")]
    for place, line in itertools.product([flat, deep], [1, 2]):
        (place / f"line-{line}").mkdir()
        (place / f"line-{line}/part.json").write_text(add(line, 1))
    (flat / "nothing.json").touch()
    (deep / "outside").symlink_to(flat)
    whole = picture(0, 0, 255)
    with (
        BrokerMember(tmp_path, [broker | {"settle": "1s"} for broker in brokers]) as press,
        open(flat / "restless.json", "wb", buffering=0) as restless,
        open(moved / "held.bmp", "wb", buffering=0) as held,
    ):
        held.truncate(len(whole))
        held.write(whole[:999])
        for line in [1, 2]:
            result = press.wait_until(partial(judged, deep / f"line-{line}/part.json"))
            assert result["outputs"][0]["data"] == [line + 1]
        assert "outside" in str(press.broker("deep")["warnings"]) and not list(flat.rglob(f"*{RESULT}"))
        parts = ["line-1, line-2. Set recursive", "empty files are skipped: nothing.json", "never settle: restless.json"]
        press.wait_until(lambda: restless.write(b" ") and all(part in press.run("jobs").stdout for part in parts))

        # A writer that pauses for so long that its file is moved goes on in `done`.
        press.wait_until((moved / "done/held.bmp").exists)
        held.write(whole[999:])
        held.close()
        assert press.wait_until(lambda: judged(moved / "done/held.bmp"))["labels"][0]["label"] == "blue"


@pytest.mark.full
def test_a_new_file_overtakes_a_backlog_and_a_full_member_leaves_it_to_another(tmp_path):
    sums = tmp_path / "sums"
    broker = folder(sums, settle="1s")
    backlog = [sums / f"{number}.json" for number in range(100)]
    for number, file in enumerate(backlog):
        file.write_text(add(number, 1))
    full = BrokerMember(tmp_path / "a", [broker])
    full.settings["LINESIDE__JOBS__COUNT_MAX"] = "3"
    with full:
        full.wait_until(lambda: "full" in (full.broker("sums")["error"] or "") and not claims(sums))
        # Without its model, this one stores jobs and runs none.
        with BrokerMember(tmp_path / "b", [broker], "weld", models=["color"]) as weld:
            weld.wait_until(lambda: weld.stored() >= 32)
            assert weld.stored() < 97, "the backlog stays in the folder"
            (sums / "new.json").write_text(add(1000, 1))
            shutil.copytree(tmp_path / "a/models/add", tmp_path / "add")
            (tmp_path / "add").rename(tmp_path / "b/models/add")
            weld.wait_until(lambda: all(map(judged, [*backlog, sums / "new.json"])) and not claims(sums))
            name = b"new.json".hex()
            later = f"SELECT count(*) FROM jobs WHERE seq > (SELECT seq FROM jobs WHERE webhook LIKE '% {name} %')"
            assert weld.query_jobs(later)[0][0] > 0, "it was not the last"
