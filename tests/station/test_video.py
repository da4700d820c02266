"""H.264 and H.265 through ffmpeg: frames that are damaged, late or of a new size pass no part."""

import contextlib
import io
from types import SimpleNamespace

import pytest
from cameras import USER
from line import Line, station
from parts import Part
from PIL import Image
from records import Records
from rtsp import ENCODERS, RATE, Lost, RtspCamera, clip

GOOD, BAD = Part(0), Part(0, is_bad=True)


@pytest.fixture(scope="module", params=ENCODERS)
def video(request, tmp_path_factory, models):
    codec = request.param
    good, bad = clip(codec, [GOOD] * 10), clip(codec, [BAD] * 10)
    # The bad part comes with frame 15, and the next key frame a minute later.
    change = clip(codec, [GOOD] * 15 + [BAD] * 60 * RATE)
    with RtspCamera(codec, good) as camera:
        stations = [station("video", camera.url, camera_delay="200ms", record=True)]
        with Line(tmp_path_factory.mktemp(codec), stations, models=models) as line:
            line.wait_for_models(["reader"])
            yield SimpleNamespace(codec=codec, camera=camera, line=line, good=good, bad=bad, change=change)


def wait_for_verdict(line, part):
    line.wait_until(lambda: line.inspect("video") == part.verdict)


def wait_for_error(line, name):
    """Triggers until this error comes. No part may pass meanwhile."""

    def probe():
        result = line.trigger("video")
        assert result["result"] == "error", result
        return result["error"]["name"] == name

    line.wait_until(probe)


@pytest.mark.parametrize("lost", [Lost(packets=1), Lost(packets=0)], ids=["network", "camera"])
def test_lost_frames_pass_no_part_until_the_next_key_frame(video, lost):
    camera, line, change = video.camera, video.line, video.change
    camera.play(loop=video.good)
    wait_for_verdict(line, GOOD)
    dropped = line.station("video")["camera"]["dropped"]

    camera.play([*change[:15], lost, lost, *change[17:]])
    line.wait_until(lambda: len(camera.script) < len(change) - 20)
    line.wait_until(lambda: line.station("video")["camera"]["state"] == "damaged")
    wait_for_error(line, "damaged_image")
    # Newer H.265 decoders drop these frames themselves.
    line.wait_until(lambda: video.codec == "h265" or line.station("video")["camera"]["dropped"] > dropped)
    line.wait_until(lambda: "shorten the camera's key frame interval" in " ".join(line.run("status").stdout.split()))

    camera.play(loop=video.bad)
    wait_for_verdict(line, BAD)


def test_a_start_between_key_frames_passes_no_part(video, models, tmp_path):
    with RtspCamera(video.codec, video.bad) as camera:
        camera.play(video.change[20:])
        with Line(tmp_path, [station("video", camera.url, camera_delay="1ms")], models=models) as line:
            line.wait_for_models(["reader"])
            line.wait_until(lambda: camera.viewers)
            left = len(camera.script)
            while len(camera.script) > left - 2 * RATE:
                assert line.trigger("video")["result"] == "error"
            assert line.station("video")["camera"]["frames"] == 0
            camera.play()
            assert line.inspect("video") == BAD.verdict


def test_frames_that_fall_behind_their_timestamps_pass_no_part(video):
    camera, line = video.camera, video.line
    camera.play(loop=video.good)
    wait_for_verdict(line, GOOD)
    camera.speed = 0.6
    try:
        line.wait_for_problem("lags behind")
        wait_for_error(line, "old_image")
    finally:
        camera.speed = 1
    wait_for_verdict(line, GOOD)


def test_a_new_size_is_passed_on(video):
    camera, line = video.camera, video.line
    camera.play(loop=video.good)
    wait_for_verdict(line, GOOD)
    camera.play(loop=clip(video.codec, [BAD] * 10, size=192))
    wait_for_verdict(line, BAD)
    part = line.wait_until(lambda: (result := line.trigger("video", "large"))["result"] == "NOK" and result["part"])
    records = Records.with_new_key(line)
    (record,) = records.wait_for(1, part=part, verdict="nok")
    assert Image.open(io.BytesIO(records.image(record))).size == (192, 192)


def test_a_rejected_login_names_its_cause_and_waits_for_another_password(models, tmp_path):
    frames = clip("h264", [GOOD])
    with contextlib.ExitStack() as stack:
        cameras = {digest: stack.enter_context(RtspCamera("h264", frames, digest)) for digest in ["MD5", "SHA-256"]}
        login = {"user": USER, "password_file": "camera.key", "delay": "100ms"}
        stations = [station(digest, {"url": camera.url, **login}) for digest, camera in cameras.items()]
        line = stack.enter_context(Line(tmp_path, stations, models=models).secret("camera.key", "old"))
        for digest, words in [("MD5", "check camera_user and the password"), ("SHA-256", "digest algorithm to MD5")]:
            line.wait_until(lambda digest=digest, words=words: words in str(line.station(digest).get("problems")))
        line.secret("camera.key", "new")
        line.wait_until(lambda: cameras["MD5"].logins == 2)
        assert line.station("MD5")["camera"]["restarts"] == 1
