"""A camera writes its images to one name, five a second. `just camera` runs 1,000 of them and checks the timing."""

import hashlib
import json
import os
import statistics
import time

from member import BrokerMember, picture

IS_FULL = "LINESIDE_CAMERA_IMAGES" in os.environ
IMAGES = int(os.environ.get("LINESIDE_CAMERA_IMAGES", "9"))
CYCLE_S = 0.2
STALE_MAX_S = 0.1


def image(number):
    """All have the same size, and each has another colour than the one before."""
    colour = [255, number % 100, number // 100 % 100]
    return picture(*colour[number % 3 :], *colour[: number % 3])


def shoot(file, number):
    """Overwrites the file, renames another over it, or deletes it and writes it again."""
    way = number // 3 % 3
    if way == 2:
        file.unlink()
    written = file.with_suffix(".tmp") if way == 1 else file
    written.write_bytes(image(number))
    if way == 1:
        written.rename(file)


def read(result):
    try:
        return json.loads(result.read_text())
    except FileNotFoundError:
        return None


def test_every_result_belongs_to_the_image_whose_hash_it_names(tmp_path):
    (tmp_path / "camera").mkdir()
    file, result = tmp_path / "camera/last.bmp", tmp_path / "camera/last.bmp.result.json"
    hashes = [hashlib.sha256(image(number)).hexdigest() for number in range(IMAGES)]
    seen, stale_s, result_s = {}, [], []
    with BrokerMember(tmp_path, [{"name": "camera", "kind": "folder", "url": str(file.parent), "model": "color"}]) as press:
        press.wait_for_brokers()
        for number, sha256 in enumerate(hashes):
            began = time.monotonic()
            shoot(file, number)
            written, stale, judged = time.monotonic(), 0.0, None
            while (now := time.monotonic()) < began + CYCLE_S:
                if document := read(result):
                    seen[json.dumps(document)] = document
                    if document["input_sha256"] != sha256:
                        stale = now - written
                    elif judged is None:
                        judged = now - written
                time.sleep(0.002)
            stale_s.append(stale)
            result_s += [] if judged is None else [judged]

        last = press.wait_until(lambda: (found := read(result)) and found["input_sha256"] == hashes[-1] and found)
        for document in [*seen.values(), last]:
            expected = press.call("/v2/models/color/predict", image(hashes.index(document["input_sha256"])))
            assert (document["labels"], document["model_version"]) == (expected["labels"], expected["model_version"])

    if IS_FULL:
        print(f"\n{IMAGES} images, {len(result_s)} with their result before the next image")
        for name, times in [("the previous result was seen for", stale_s), ("the result came after", result_s)]:
            print(f"{name} {statistics.median(times) * 1000:.1f} ms (median), {max(times) * 1000:.1f} ms (longest)")
        assert max(stale_s) < STALE_MAX_S
