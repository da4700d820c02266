"""Files that are dropped into a folder have their results beside them, however they come there and whatever they are."""

import itertools
import json
import os
import time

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

        def both_have_some():
            drop(10)
            return press.stored() > 20 < weld.stored()

        press.wait_until(both_have_some)
        last = drop(1)
        press.wait_until(lambda: len(results()) == last + 1)
        assert press.stored() + weld.stored() == last + 1, "one of them does a file"

        # One is killed with files that it has, and never comes back.
        had = weld.stored()
        press.wait_until(lambda: drop(50) and weld.stored() > had + 20)
        weld.kill()
        last = drop(1)
        press.wait_until(lambda: len(results()) == last + 1, timeout=120)
        assert list((sums / ".processing").glob("*.1")), "the claims of who took over"
        for number in results():
            assert sum_of((sums / f"{number}.json{RESULT}").read_text()) == number + 1
