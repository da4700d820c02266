"""JPEG files in every layout that `cjpeg` writes, and the damage that cameras and cables do to them."""

import io
import re
import subprocess
import tempfile

END = b"\xff\xd9"
RESTART = re.compile(rb"\xff[\xd0-\xd7]")
# A scan's header, and its coded data.
SCAN = re.compile(rb"\xff\xda\0(?:\x08.{6}|\x0a.{8}|\x0c.{10}|\x0e.{12})((?:[^\xff]|\xff[\0\xd0-\xd7])*)", re.S)

# Scripts for `cjpeg -scans`, for three components.
SCRIPTS = {
    "interleaved": "0 1 2;",
    "separate": "0; 1; 2;",
    "reversed": "2; 1; 0;",
    "luma apart": "0; 1 2;",
    "red apart": "0 1; 2;",
    "spectral": "0: 0 0 0 0; 1: 0 0 0 0; 2: 0 0 0 0; 0: 1 9 0 0; 0: 10 63 0 0; 1: 1 63 0 0; 2: 1 63 0 0;",
}


def saved(image, kind="JPEG", **options):
    file = io.BytesIO()
    image.save(file, kind, **options)
    return file.getvalue()


def cjpeg(image, *options, script=None):
    """The file, or nothing if T.81 does not allow these options."""
    with tempfile.NamedTemporaryFile("w") as scans:
        print(script, file=scans, flush=True)
        command = ["cjpeg", "-quality", "95", *options, *(["-scans", scans.name] if script else [])]
        done = subprocess.run(command, input=saved(image, "PPM"), capture_output=True, check=False)
    return b"" if done.returncode else done.stdout


def padded(file, random):
    """With the harmless bytes that webcams put before markers and after the image."""
    padding = random.choice([b"\0" * 3, b"\0" * 500, b"\xff" * 5, b"\x12\x34\x56"])
    pad = lambda scan: RESTART.sub(lambda marker: padding + marker[0], scan[0]) + padding
    return SCAN.sub(pad, file) + padding


def damaged(file, random):
    """A copy for each kind of loss that the file's layout allows."""
    scans = list(SCAN.finditer(file))
    start, end = max(scans, key=lambda scan: len(scan[1])).span(1)
    length = random.randint((end - start) // 4, (end - start) * 3 // 4)
    at = random.randint(start, end - length)
    copies = {
        "truncated": file[:at],
        "truncated with end marker": file[:at] + END,
        "end of a scan lost": file[: end - length] + file[end:],
        "gap": file[:at] + file[at + length :],
        "scan lost": file[: (scan := random.choice(scans)).start()] + file[scan.end() :],
    }
    if b"\xff\xc2" not in file:
        copies["packet of zeros"] = file[:at] + bytes(length) + file[at + length :]
        copies["rest is zeros"] = file[:at] + bytes(len(file) - at) + END
    if restarts := [marker.start() for marker in RESTART.finditer(file, start, end)]:
        first, last = sorted(random.sample(restarts, 2))
        copies["intervals lost"] = file[:first] + file[last:]
        copies["last intervals lost"] = file[:first] + file[end:]
    return copies
