"""A GigE Vision camera with each kind of trigger, its formats and features, and its faults."""

import io
import itertools
import json
import os
import random
import signal
import threading
from functools import partial

import pytest
from fake_camera import (
    ADDED,
    CONTROL,
    EXPOSURE_US,
    GAIN,
    OFFSET_X,
    PIXEL_FORMAT,
    RATE_ENABLE,
    REVERSE_X,
    TEST,
    TINT,
    TRIGGER_MODE,
    TRIGGER_SOFTWARE,
    TRIGGER_SOURCE,
    URL,
    USER_NAME,
    FakeCamera,
)
from harness import free_port, random_seed, run, wait_until
from harness.engineer import Engineer
from line import (
    HEARTBEAT,
    PROGRAM,
    RESULT,
    RESULT_PART,
    RESULTS,
    SCORE,
    TRIGGERS,
    Line,
    Plc,
    children,
    has_ended,
    modbus_server,
    station,
    verdict,
)
from parts import RECIPES, Part
from PIL import Image
from records import Records, bits_shown
from relay import ACCESS_DENIED, SUCCESS, Relay

PARTS = int(os.environ.get("LINESIDE_STATION_PARTS", 20))
# A name would cost each start a discovery of one second.
SMALL = {"url": "genicam://127.0.0.1", "region": [0, 0, 256, 256], "timeout": "20s"}
MISSED, DAMAGED_IMAGE = 21, 15


@pytest.fixture
def camera():
    with FakeCamera() as camera:
        yield camera


@pytest.fixture(scope="module")
def member(tmp_path_factory, models):
    with Line(tmp_path_factory.mktemp("line"), [], models=models) as line:
        line.wait_for_models(RECIPES.values())
        yield line


@pytest.fixture
def line(member, camera):
    yield member
    push(member, "stations = []")
    member.wait_until(lambda: not member.station("gige"))


def push(line, text):
    file = line.data_dir.parent / "pushed.toml"
    file.write_text(text)
    line.command("config", "push", file)


def use(line, keys, *others, **more):
    """Returns once the station has started with these keys."""
    starts = lambda: line.log_file.read_text().count("a station started")
    before = starts()
    push(line, station("gige", keys, *others, **more))
    line.wait_until(lambda: starts() > before)


def inspect_parts(line, camera, loss=0.0):
    """Returns the names of the errors. Every verdict must be that of its own part."""
    defects, errors = random.Random(random_seed()), []
    for number in range(1, PARTS + 1):
        camera.show(part := Part(number, defects.random() < 0.4), loss)
        if (result := line.trigger("gige", number))["error"]:
            errors.append(result["error"]["name"])
        else:
            assert verdict(result) == part.verdict, (part, result)
    print(PARTS - len(errors), "verdicts for", PARTS, "parts; errors:", set(errors))
    return errors


def test_every_verdict_belongs_to_its_large_frame(line, camera):
    use(line, {**SMALL, "region": [0, 0, 1280, 1024]})
    line.wait_for_camera("gige")
    assert len(inspect_parts(line, camera)) <= PARTS * 2 // 100


def test_every_verdict_belongs_to_its_frame_while_packets_are_lost_and_the_camera_dies(line, camera):
    use(line, SMALL)
    line.wait_for_camera("gige")
    errors = inspect_parts(line, camera, loss=0.01)
    assert set(errors) <= {"damaged_image"} and len(errors) < PARTS
    camera.show(Part(1), loss=0.3)
    assert "incomplete" in line.trigger("gige")["error"]["message"]
    line.wait_until(lambda: "MTU" in " ".join(line.run("status").stdout.split()))
    assert line.station("gige")["camera"]["dropped"] == len(errors) + 1

    camera.kill()
    line.wait_until(lambda: "cable" in str(line.station("gige")["problems"]))
    assert line.trigger("gige")["error"]["name"] == "camera_down"
    camera.start()
    line.wait_for_camera("gige")
    assert inspect_parts(line, camera) == []


def test_each_format_gives_its_image_at_its_depth(line, camera):
    records = Records.with_new_key(line)
    whites = {"Mono8": 255, "Mono10": 65535, "Mono12": 65535, "Mono16": 65535, "RGB8": TINT, "BayerGR8": TINT, "BayerBG8": TINT}
    camera.show(part := Part(5, is_bad=True))
    for form, white in whites.items():
        use(line, {**SMALL, "format": form}, record=True)
        line.wait_for_camera("gige")
        assert verdict(line.trigger("gige", form)) == part.verdict, form
        image = Image.open(io.BytesIO(records.image(*records.wait_for(1, part=form))))
        assert (image.size, image.getpixel((32, 32)), image.getpixel((33, 33))) == ((256, 256), white, white), form


def test_settings_reach_the_camera_or_are_rejected_by_name(line, camera):
    use(line, {**SMALL, "region": [16, 0, 272, 256], "exposure": "750us", "gain": 3, "features": ["TestRegister=0x20"]})
    line.wait_for_camera("gige")
    assert [camera.ask("read", at) for at in [OFFSET_X, EXPOSURE_US, GAIN, TEST]] == [16, 750, 3, 32]
    camera.ask("write", PIXEL_FORMAT, ADDED["Mono12Packed"])
    mistakes: list[tuple[dict, str]] = [
        ({}, "Mono12Packed is not supported"),
        ({"format": "BGR8"}, "rejects camera_format"),
        ({"features": ["Sharpness=2"]}, "Sharpness=2 of camera_features (the camera has no such feature)"),
        ({"features": ["TestRegister=0x100000001"]}, "it changes 0x100000001 to 1"),
        ({"features": ["ReverseX"]}, "it needs a value"),
        ({"features": ["AcquisitionStop"]}, "must not run at each connection"),
        ({"features": ["TriggerClear"]}, "TriggerMode is Off instead of On"),
        ({"trigger": "Line7", "mode": "trigger"}, "rejects camera_trigger"),
    ]
    for keys, words in mistakes:
        use(line, SMALL | keys)
        line.wait_until(lambda words=words: words in str(line.station("gige")["problems"]))


def test_a_user_set_is_loaded_before_the_trigger_is_set(line, camera):
    use(line, {**SMALL, "features": ["UserSetLoad", "ReverseX=1", "TestRegister='0X21'"]})
    line.wait_for_camera("gige")
    assert [camera.ask("read", at) for at in [TRIGGER_MODE, REVERSE_X, TEST]] == [1, 1, 33]


def test_a_camera_with_the_habits_of_real_ones_gives_each_part_its_verdict(line, camera):
    triggers = itertools.count()

    def habit(relay, address, _value):
        if address == RATE_ENABLE and relay.read(TRIGGER_MODE):
            return ACCESS_DENIED
        if address == TRIGGER_SOURCE:
            relay.write(TRIGGER_MODE, 0)
        is_arming = address == TRIGGER_SOFTWARE and next(triggers) < 2
        return SUCCESS if is_arming else None

    camera.ask("write", TRIGGER_MODE, 1)
    with Relay(habit) as relay:
        use(line, {**SMALL, "url": relay.url})
        line.wait_for_camera("gige")
        for part in [Part(1), Part(2, is_bad=True)]:
            camera.show(part)
            assert line.inspect("gige") == part.verdict
        push(line, "stations = []")
        line.wait_until(lambda: not camera.ask("read", CONTROL))


def test_a_camera_that_begins_to_run_free_is_a_fault_and_is_set_up_again(line, camera):
    use(line, SMALL)
    line.wait_for_camera("gige")
    camera.ask("write", TRIGGER_MODE, 0)
    line.wait_until(lambda: "no trigger asked for" in line.log_file.read_text())
    camera.show(part := Part(3, is_bad=True))
    assert line.inspect("gige") == part.verdict


def test_a_frame_is_no_parts_image_if_the_camera_has_left_its_trigger_mode(line, camera):
    """It sends one frame after the trigger and no other, as a camera can that runs free more slowly than parts come."""
    has_left = threading.Event()

    def habit(relay, address, _value):
        if address == TRIGGER_SOFTWARE and has_left.is_set():
            relay.shown[TRIGGER_MODE] = 0

    with Relay(habit) as relay:
        use(line, {**SMALL, "url": relay.url})
        assert line.inspect("gige")
        has_left.set()
        assert line.trigger("gige")["error"]["name"] == "camera_down"
        line.wait_until(lambda: "TriggerMode" in str(line.station("gige")["problems"]))
        push(line, "stations = []")
        line.wait_until(lambda: not camera.ask("read", CONTROL))


def test_a_region_outside_the_frame_is_a_problem_before_the_first_part(line, camera):
    use(line, SMALL, region=[0, 0, 257, 256])
    line.wait_for_problem("is not inside the camera's image of 256 x 256")


def test_a_camera_is_not_healthy_while_its_frames_are_incomplete(line, camera):
    camera.show(Part(1), loss=0.3)
    use(line, SMALL)
    line.wait_for_problem("packets were lost: ")
    assert not line.station("gige")["camera"]["up"]
    camera.show(Part(1))
    line.wait_for_camera("gige")


def test_a_discovered_name_never_reaches_the_resolver(line, camera):
    """The resolver would turn this name into 127.0.0.9, where there is no camera."""
    for offset, word in [(0, b"127."), (4, b"9\0\0\0")]:
        camera.ask("write", USER_NAME + offset, int.from_bytes(word, "big"))
    use(line, {**SMALL, "url": "genicam://127.9"})
    line.wait_for_camera("gige")


def test_free_run_gives_a_frame_from_after_the_trigger(line, camera):
    use(line, {**SMALL, "url": "genicam://GV01", "trigger": "free-run", "rate": 20}, camera_delay="500ms")
    for part in [Part(1), Part(2, is_bad=True)]:
        camera.show(part)
        assert line.inspect("gige") == part.verdict
    assert camera.ask("read", TRIGGER_MODE) == 0


def test_the_camera_triggers_and_the_plc_accepts_a_result_only_for_its_own_edge(line, camera):
    port = free_port()
    use(line, {**SMALL, "region": [0, 0, 64, 64], "trigger": "Line0", "mode": "trigger"}, modbus_server(port), RECIPES)
    line.wait_for_camera("gige")
    assert [camera.ask("read", at) for at in [TRIGGER_MODE, TRIGGER_SOURCE]] == [1, 0]
    with Plc(port) as plc:

        def inspect(part, recipe=1, loss=0.0):
            """The manual's rule: a result counts if exactly one image has come since the edge."""
            plc.write(0, 0, 0, recipe)
            before = plc.read()[TRIGGERS]
            frame = camera.fire(part, loss)
            words = plc.wait_for(lambda words: words[TRIGGERS] != before and words[RESULT])
            assert words[TRIGGERS] == before + 1
            return frame, words

        number = frame = 0
        while frame != 1:
            number, before, recipe = number + 1, frame, 1 + number % 2
            frame, words = inspect(part := Part(number, is_bad=number % 3 == 1), recipe)
            assert (words[RESULT_PART], (RESULTS[words[RESULT]], words[SCORE])) == (number, part.verdict_by(recipe))
        assert (before, words[MISSED], line.station("gige")["problems"]) == (65535, 0, [])

        # The camera ignores a bad part's trigger. Nothing but the unchanged counter tells the PLC that the OK is an old one.
        _, good = inspect(Part(1))
        camera.show(Part(2, is_bad=True))
        words = plc.wait_for(lambda words: words[HEARTBEAT] > good[HEARTBEAT] + 3)
        assert (RESULTS[words[RESULT]], words[TRIGGERS], words[MISSED]) == ("OK", good[TRIGGERS], 0)
        _, words = inspect(Part(3))
        assert [words[at] for at in [RESULT_PART, SCORE]] == [number + 2, 504]

        camera.fire(Part(4), loss=1.0)
        _, words = inspect(Part(5))
        assert [words[at] for at in [RESULT_PART, SCORE, MISSED]] == [number + 4, 506, 1]
        line.wait_for_problem("a part was missed")


def test_a_wired_cameras_incomplete_frame_is_its_parts_error(line, camera):
    port = free_port()
    use(line, {**SMALL, "trigger": "Line0", "mode": "per-part"}, modbus_server(port))
    line.wait_for_camera("gige")
    with Plc(port) as plc:
        for part, loss, expected in [(Part(1), 0.5, (("error", 0), DAMAGED_IMAGE)), (Part(2, True), 0, (("NOK", 503), 0))]:
            plc.trigger(part.number)
            camera.fire(part, loss)
            result = plc.take_result()
            assert (result.verdict, result.error) == expected


def test_a_second_program_is_told_and_every_exit_releases_the_camera(line, camera, models, tmp_path):
    def is_released():
        """The fake frees itself after three silent seconds, so this is asked once, when the process has ended."""
        return camera.ask("read", CONTROL) == 0

    with Line(tmp_path, [station("first", SMALL)], models=models) as first:
        first.wait_for_camera("first")
        use(line, SMALL | {"url": URL})
        line.wait_for_problem("another program controls it")
        push(line, "stations = []")
        line.wait_until(lambda: not line.station("gige"))

        [process] = [process for process, command in children(first).items() if "run-camera" in command]
        os.kill(int(process.name), signal.SIGKILL)
        first.wait_until(lambda: first.station("first")["camera"]["restarts"])
        for end in [first.kill, first.stop]:
            first.start().wait_for_camera("first")
            running = children(first)
            assert not is_released()
            end()
            for process in running:
                wait_until(partial(has_ended, process))
            assert is_released()


def test_cameras_lists_the_line_to_paste(camera):
    [found] = json.loads(run("cameras", "--json", binary=PROGRAM).stdout)["cameras"]
    assert (found["camera"], found["address"], found["protocol"]) == (URL, "127.0.0.1", "GigEVision")
    assert f'camera = "{URL}"' in run("cameras", binary=PROGRAM).stdout


def test_an_engineer_picks_a_camera_aims_it_and_hands_it_to_a_station(camera, models, tmp_path):
    with Line(tmp_path, [], models=models) as line:
        engineer = Engineer(line)
        [found] = engineer.call("cameras.list", member="line")["cameras"]
        settings = {"name": "gige", "member": "line", "deadline": "10s", "camera_region": SMALL["region"]}
        settings["camera"] = found["camera"]
        for part in [Part(1), Part(2)]:
            camera.show(part)
            assert bits_shown(line.wait_until(lambda: (got := engineer.test(settings)).status == 200 and got.body)) == part.bits
        engineer.apply(settings | {"model": "reader"})
        assert line.inspect("gige") == part.verdict
        assert b"camera_in_use" in engineer.test(settings | {"camera_gain": 2}).body


def test_a_missing_library_is_named(models, tmp_path):
    (tmp_path / "libaravis-0.8.so.0").touch()
    line = Line(tmp_path, [station("gige", SMALL)], models=models)
    line.settings["LD_LIBRARY_PATH"] = str(tmp_path)
    with line:
        line.wait_for_problem("libaravis-0.8-0")
