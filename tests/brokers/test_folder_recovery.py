"""No file keeps a wrong result, or none, after a restart, a pause or a changed model; and no folder starves another."""

import os

import pytest
from member import BrokerMember, add, picture
from test_folder import RESULT, folder, judged, result_of

RED, GREEN = picture(255, 0, 0), picture(0, 255, 0)


def test_a_burst_of_files_has_no_priority(tmp_path):
    sums = tmp_path / "sums"
    # Without their model, the jobs stay queued.
    with BrokerMember(tmp_path, [folder(sums, settle="1s")], models=["color"]) as press:
        for number in range(40):
            (sums / f"{number}.json").write_text(add(number, 1))
        press.wait_until(lambda: press.stored() == 36)
        assert len(press.query_jobs("SELECT DISTINCT rank FROM jobs")) == 1


def test_a_file_that_is_moved_back_gets_the_verdict_of_the_changed_settings(tmp_path):
    camera = tmp_path / "camera"
    with BrokerMember(tmp_path, [folder(camera, "color", settle="1s", finished="move")]) as press:
        (camera / "part.bmp").write_bytes(RED)
        assert press.wait_until(lambda: judged(camera / "done/part.bmp"))["verdict"] == "NOK"
        settings = tmp_path / "models/color/model.toml"
        settings.write_text(settings.read_text().replace('ok = ["green"]', 'ok = ["red"]'))
        press.wait_until(lambda: press.post("/v2/models/color/predict", RED).json().get("verdict") == "OK")
        (camera / "done/part.bmp").rename(camera / "part.bmp")
        press.wait_until(lambda: (judged(camera / "done/part.bmp") or {}).get("verdict") == "OK")


@pytest.mark.full
def test_a_writer_may_pause_twice_and_across_a_restart(tmp_path):
    camera = tmp_path / "camera"
    with (
        BrokerMember(tmp_path, [folder(camera, "color", settle="1s", finished="move")]) as press,
        open(camera / "twice.bmp", "wb", buffering=0) as twice,
        open(camera / "down.bmp", "wb", buffering=0) as down,
        open(camera / "later.bmp", "wb", buffering=0) as later,
    ):
        for writer in [twice, down, later]:
            writer.write(RED[:1000])
        press.wait_until(lambda: all(judged(camera / f"failed/{name}.bmp") for name in ["twice", "down", "later"]))
        twice.write(RED[1000:2000])
        press.wait_until(lambda: judged(camera / "failed/twice.bmp"))
        twice.write(RED[2000:])
        twice.close()
        press.wait_until(lambda: judged(camera / "done/twice.bmp"))
        press.kill()
        down.write(RED[1000:])
        press.start()
        press.wait_until(lambda: judged(camera / "done/down.bmp"))
        later.write(RED[1000:])
        later.close()
        press.wait_until(lambda: judged(camera / "done/later.bmp"))
        assert not list((camera / "failed").iterdir())


@pytest.mark.full
def test_an_unwritable_result_is_reported_by_name_until_it_is_written(tmp_path):
    sums = tmp_path / "sums"
    with BrokerMember(tmp_path, [folder(sums, settle="1s")]) as press:
        (sums / f"stuck.json{RESULT}").mkdir()
        (sums / "stuck.json").write_text(add(1, 1))
        press.wait_for_report("sums", "stuck.json")
        (sums / "other.json").write_text(add(1, 2))
        press.wait_until(lambda: judged(sums / "other.json"))
        assert "stuck.json" in press.broker("sums")["error"]
        (sums / f"stuck.json{RESULT}").rmdir()
        press.wait_until(lambda: judged(sums / "stuck.json") and not press.broker("sums")["error"])


def test_results_of_files_that_were_replaced_during_a_stop_go_before_their_turn(tmp_path):
    camera = tmp_path / "camera"
    files = [camera / name for name in ["replaced.bmp", "chmod.bmp", "same.bmp"]]

    def write(file, image):
        file.write_bytes(image)
        os.utime(file, (1000, 1000))

    with BrokerMember(tmp_path, [folder(camera, "color", settle="1s")]) as press:
        for file in files:
            write(file, GREEN)
        press.wait_until(lambda: all(map(judged, files)))
        press.kill()
        for file in files[:2]:
            write(file, RED)
        # By its times, this result is current again.
        result = camera / f"chmod.bmp{RESULT}"
        press.wait_until(lambda: result.chmod(0o664) or result.stat().st_ctime_ns > files[1].stat().st_ctime_ns)
        # This file's turn never comes.
        config = tmp_path / "lineside.toml"
        config.write_text(config.read_text().replace('"1s"', '"10m"'))
        press.start()
        press.wait_until(lambda: judged(files[1]) and not result_of(files[0]))
        assert judged(files[2])
