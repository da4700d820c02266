"""What a taught model finds and costs, beside an earlier release: `just bench teach [FOLDER...]`.

Each of ten random draws teaches from half of the good images, at most 30, with the default settings. It tests on up to 100 other
images of each kind. `--peer wide_resnet50_2` adds the AUROC of anomalib's PatchCore, and installs PyTorch.

The drawn assemblies are a circuit board, a flange and a fuse box. Each draw teaches from 20 good images without a disturbance.
The constants were chosen on other draws, and not on the fuse box.
"""

import argparse
import ctypes
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import assemblies
import numpy as np
import onnx.utils
import onnxruntime
from harness import ROOT, Member
from PIL import Image
from recipes import parts

CORES = len(os.sched_getaffinity(0))
CELLS = ROOT / "target/elpv/elpv_dataset/data"
DRAWS, ROUNDS = 10, 3
TAUGHT_GOOD, TAUGHT_BAD, TESTED = 30, 10, 100
# Drawn assemblies: the good images of a draw, and its test images of each kind.
ASSEMBLY_GOOD, ASSEMBLY_TESTED = 20, 4
# The constants of the method were chosen on seeds below this one, and not on the fuse box.
ASSEMBLY_SEED = 10_000
RELEASE = "2bf49e9"
# Half of a folder's good images teach, and teaching needs ten.
FOLDER_GOOD_MIN = 20
IMAGE_SUFFIXES = {".jpg", ".jpeg", ".png", ".bmp", ".tif", ".tiff"}
CAMERA = (2448, 2048)
M_MMAP_THRESHOLD = -3


@dataclass(frozen=True)
class Draw:
    good: list[Path]
    bad: list[Path]
    test_good: list[Path]
    test_bad: list[Path]


@dataclass(frozen=True)
class Taught:
    report: dict[str, Any]
    model: Path
    seconds: float
    peak_mb: float


def cells() -> tuple[list[Path], list[Path]]:
    """Monocrystalline cells that their authors label as certainly good, and as certainly defective.

    Without each third one: those chose the constants of the method.
    """
    rows = [line.split() for line in (CELLS / "labels.csv").read_text().splitlines()]
    good, bad = ([CELLS / file for file, share, kind in rows if kind == "mono" and float(share) == wanted] for wanted in (0, 1))
    del good[::3], bad[::3]
    return good, bad


def sample_parts(home: Path) -> tuple[list[Path], list[Path]]:
    random, found = np.random.default_rng(1), list[list[Path]]([[], []])
    for at in range(160):
        label = at % 2 * (1 + at // 2 % 4)
        found[at % 2].append(home / f"part-{at}.png")
        Image.fromarray(parts.render(label, random)).save(found[at % 2][-1])
    return found[0], found[1]


def labelled(folder: Path) -> tuple[list[Path], list[Path]]:
    """The images below `folder/good` and `folder/bad`."""
    files = [sorted(file for file in (folder.resolve() / label).rglob("*") if file.is_file()) for label in ("good", "bad")]
    good, bad = ([file for file in some if file.suffix.lower() in IMAGE_SUFFIXES] for some in files)
    for file in sorted({*files[0], *files[1]} - {*good, *bad}):
        print(f"skipped {file}: it is no JPEG, PNG, BMP or TIFF file")
    if len(good) < FOLDER_GOOD_MIN or not bad:
        raise SystemExit(f"{folder} has {len(good)} images in good/ and {len(bad)} in bad/; it needs {FOLDER_GOOD_MIN} and 1")
    return good, bad


def draws(good: list[Path], bad: list[Path], taught_bad: int) -> list[Draw]:
    """Random splits into images that teach, and others that test."""
    found, taught_good = [], min(TAUGHT_GOOD, len(good) // 2)
    for seed in range(DRAWS):
        random = np.random.default_rng(seed)
        goods, bads = ([files[at] for at in random.permutation(len(files))] for files in (good, bad))
        found.append(Draw(goods[:taught_good], bads[:taught_bad], goods[taught_good:][-TESTED:], bads[taught_bad:][-TESTED:]))
    return found


def teach(binary: Path, home: Path, good: Sequence[Path], bad: Sequence[Path] = (), flags: Sequence[str] = ()) -> Taught:
    """Writes the model `taught` into `home/models`, from an empty data directory."""
    shutil.rmtree(home, ignore_errors=True)
    command: list[str | Path] = [binary, "models", "teach", "taught", "--to", home / "models", "--data-dir", home / "data"]
    for name, files in [("good", good), ("bad", bad)]:
        if files:
            (home / name).mkdir(parents=True)
            command += [f"--{name}", home / name]
        # Files of different subfolders can share a name.
        for at, file in enumerate(files):
            (home / name / f"{at}-{file.name}").symlink_to(file)
    begun = time.perf_counter()
    # Not getrusage: a child of this process would start with its peak.
    done = subprocess.run(["/usr/bin/time", "--format=%M", *command, *flags, "--json"], capture_output=True, text=True)
    if done.returncode != 0:
        raise SystemExit(f"teaching failed: {done.stdout}{done.stderr}")
    seconds, peak_kb = time.perf_counter() - begun, int(done.stderr.split()[-1])
    return Taught(json.loads(done.stdout)["report"], home / "models/taught/1/model.onnx", seconds, peak_kb / 1000)


def serving(binary: Path, home: Path) -> Member:
    return Member(home, models=home / "models", binary=binary, settings={"LINESIDE__GATEWAY__DEADLINE": "60s"})


def scores(member: Member, files: Sequence[Path]) -> list[float]:
    """With a request for each core at a time. An image that fails the image check is not OK, and so counts as 1."""

    def score(file: Path) -> float:
        response = member.post("/v2/models/taught/predict", file.read_bytes())
        assert response.status == 200 or b"IMAGE_CHECK_FAILED" in response.body, (file, response)
        return float(response.json()["anomaly"]["score"]) if response.status == 200 else 1.0

    with ThreadPoolExecutor(CORES) as pool:
        return list(pool.map(score, files))


def auroc(good: Sequence[float], bad: Sequence[float]) -> float:
    return float(50 + 50 * np.sign(np.subtract.outer(bad, good)).mean())


def patchcore(images: Draw, backbone: str) -> float:
    """anomalib's defaults: layers 2 and 3 at 256 pixels, a coreset of a tenth, 9 neighbours."""
    import torch
    from anomalib.models import Patchcore
    from torchvision.transforms.functional import to_tensor

    # Otherwise the temporary arrays of the coreset's loop fragment the heap, which grows past 24 GB.
    ctypes.CDLL(None).mallopt(M_MMAP_THRESHOLD, 8 << 20)
    torch.manual_seed(1)
    model = Patchcore(backbone=backbone, visualizer=False, evaluator=False)

    def run(file: Path) -> Any:
        with torch.no_grad():
            return model.model(model.pre_processor.transform(to_tensor(Image.open(file).convert("RGB")))[None])

    model.model.train()
    for file in images.good:
        run(file)
    model.fit()
    model.eval()
    return auroc(*([run(file).pred_score.item() for file in files] for files in (images.test_good, images.test_bad)))


def error_rates(binary: Path, home: Path, images: Draw, report: dict[str, Any]) -> dict[str, float]:
    """Tests the model that was taught into `home`. All figures are per cent."""
    with serving(binary, home) as member:
        member.wait_for_models(["taught"])
        good, bad = (np.array(scores(member, files)) for files in (images.test_good, images.test_bad))
    [forecast] = [row["good_rejected"] for row in report["thresholds"] if row["chosen"]]
    rejected = np.mean(good > 0.5)
    shares = {
        "missed at 5 % false rejects": np.mean(bad <= np.quantile(good, 0.95)),
        "missed": np.mean(bad <= 0.5),
        "good rejected": rejected,
        "forecast's upper end": forecast["high"],
        "draws inside the forecast": forecast["low"] <= rejected <= forecast["high"],
    }
    return {"AUROC": auroc(list(good), list(bad))} | {name: 100 * float(share) for name, share in shares.items()}


def quality(binary: Path, released: Path, home: Path, name: str, splits: list[Draw], peer: str | None) -> None:
    """Both programs teach from the same images. Where this one proposes a region, both teach again with it."""
    results, run = dict[str, list[dict[str, float]]](), home / "run"
    for images in splits:
        region = None
        for label, program in [("this build", binary), (RELEASE, released)]:
            report = teach(program, run, images.good, images.bad).report
            results.setdefault(label, []).append(error_rates(binary, run, images, report))
            if region := report.get("proposed_region", region):
                report = teach(program, run, images.good, images.bad, ["--region", ",".join(map(str, region))]).report
                results.setdefault(f"{label}, proposed region", []).append(error_rates(binary, run, images, report))
        if peer:
            results.setdefault("PatchCore", []).append({"AUROC": patchcore(images, peer)})
    for label, rows in results.items():
        print(f"\n{name}, {label}: per cent, mean (range) of {len(rows)} draws")
        for figure in rows[0]:
            values = [row[figure] for row in rows]
            print(f"  {figure:28} {np.mean(values):5.1f} ({min(values):.0f} to {max(values):.0f})", flush=True)


def drawn(home: Path, name: str, kind: str, seeds: range) -> list[Path]:
    files = [home / f"{name}-{seed}.bmp" for seed in seeds]
    for file, seed in zip(files, seeds, strict=True):
        assemblies.render(name, seed, kind).save(file)
    return files


def components(binary: Path, home: Path) -> None:
    """From good images alone, none of which has a disturbance."""
    kinds = [*assemblies.FAULTS, "none", *assemblies.DISTURBANCES]
    print(f"\ndrawn assemblies with {binary.name}, not OK of {DRAWS * ASSEMBLY_TESTED} each: {', '.join(kinds)}")
    totals = np.zeros(len(kinds))
    for name in assemblies.ASSEMBLIES:
        counts = np.zeros(len(kinds), int)
        for first in range(ASSEMBLY_SEED, ASSEMBLY_SEED + 1000 * DRAWS, 1000):
            teach(binary, home / "run", drawn(home, name, "", range(first, first + ASSEMBLY_GOOD)))
            with serving(binary, home / "run") as member:
                member.wait_for_models(["taught"])
                for at, kind in enumerate(kinds):
                    start = first + 100 * (at + 1)
                    files = drawn(home / "run", name, kind, range(start, start + ASSEMBLY_TESTED))
                    counts[at] += np.greater(scores(member, files), 0.5).sum()
        print(name, *counts, sep="  ", flush=True)
        totals += counts
    shares, faults = totals / (len(assemblies.ASSEMBLIES) * DRAWS * ASSEMBLY_TESTED), len(assemblies.FAULTS)
    print(f"caught: wrong colour {shares[0]:.1%}; missing, moved or swapped {shares[1:faults].mean():.1%}")
    print(f"good ones rejected: as taught {shares[faults]:.1%}, disturbed {shares[faults + 1 :].mean():.1%}")


def seconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


def cost(binary: Path, home: Path) -> None:
    photographs = []
    good = cells()[0]
    # There are fewer cells than that, so some come again, upside down.
    for at, file in enumerate((good * 2)[:500]):
        photographs.append(home / f"{at}.jpg")
        Image.open(file).convert("RGB").rotate(180 * (at // len(good))).resize(CAMERA).save(photographs[-1], quality=90)
    print("\n50 images of 5 MP: teaching, serving them, ratio, peak memory")
    fifty = []
    for _ in range(ROUNDS):
        fifty.append(teach(binary, home / "run", photographs[:50]))
        with serving(binary, home / "run") as member:
            member.wait_for_models(["taught"])
            scores(member, photographs[:CORES])
            served = seconds(lambda: scores(member, photographs[:50]))
        last = fifty[-1]
        print(f"{last.seconds:.1f} s  {served:.1f} s  {last.seconds / served:.2f}  {last.peak_mb:.0f} MB", flush=True)
    small, usual = fifty[-1].model.stat().st_size, statistics.median(one.seconds for one in fifty)
    many = teach(binary, home / "run", photographs)
    sizes = f"{many.model.stat().st_size / 1e6:.1f} MB against {small / 1e6:.1f}"
    print(f"500 images: {many.seconds / usual:.1f} times as long, peak {many.peak_mb:.0f} MB, file {sizes}")


def one_part(binary: Path, home: Path) -> None:
    """On one thread: the node's run of a cell's file, against Python's ONNX Runtime with the graph up to the vectors."""
    files = cells()[0][:50]
    model = teach(binary, home / "run", files).model
    onnx.utils.extract_model(model, home / "backbone.onnx", ["image"], ["hidden_state"])
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    backbone = onnxruntime.InferenceSession(home / "backbone.onnx", options)
    pixels = {"image": np.asarray(Image.open(files[0]).convert("RGB").resize((224, 224))).transpose(2, 0, 1)[None].copy()}
    settings = model.with_name("model.toml")
    settings.write_text(settings.read_text() + "\n[instances]\nthreads = 1\n")
    with serving(binary, home / "run") as member:
        member.wait_for_models(["taught"])
        request = partial(member.call, "/v2/models/taught/predict", files[0].read_bytes())
        pairs = [(seconds(request), seconds(lambda: backbone.run(None, pixels))) for _ in range(40)]
    whole, alone = np.median(pairs, axis=0) * 1000
    print(f"\none part over HTTP {whole:.0f} ms, the backbone alone {alone:.0f} ms: {whole / alone:.2f}")


def against_release(binary: Path, released: Path, home: Path) -> None:
    """Teaching's peak memory, and the time of one part with all three checks on one thread."""
    *good, part = drawn(home, "board", "", range(ASSEMBLY_SEED, ASSEMBLY_SEED + 51))
    for _ in range(ROUNDS):
        now, before = teach(binary, home / "new", good), teach(released, home / "old", good)
        print(f"teaching's peak {now.peak_mb:.0f} MB, with {RELEASE} {before.peak_mb:.0f} MB: {now.peak_mb / before.peak_mb:.2f}")
    for taught in (now, before):
        settings = taught.model.with_name("model.toml")
        settings.write_text(settings.read_text() + "\n[instances]\nthreads = 1\n")
    with serving(released, home / "old") as member:
        member.wait_for_models(["taught"])
        [expected] = scores(member, [part])
    (home / "old/models/taught").rename(home / "new/models/released")
    with serving(binary, home / "new") as member:
        member.wait_for_models(["taught", "released"])
        new, old = (partial(member.call, f"/v2/models/{name}/predict", part.read_bytes()) for name in ["taught", "released"])
        assert old()["anomaly"]["score"] == expected, f"a model of {RELEASE} has another score"
        ours, theirs = np.median([(seconds(new), seconds(old)) for _ in range(60)], axis=0) * 1000
    print(f"\none part {ours:.0f} ms, with {RELEASE}'s model {theirs:.0f} ms: {ours / theirs:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folders", nargs="*", type=Path, help="measure only these, each with images in good/ and bad/")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/lineside")
    parser.add_argument("--peer", help="also run PatchCore with this backbone, such as wide_resnet50_2; installs PyTorch")
    parser.add_argument("--only", choices=["cells", "parts", "assemblies", "assemblies-released", "cost", "one-part", "release"])
    arguments = parser.parse_args()
    if arguments.folders and arguments.only:
        parser.error("--only chooses among the built-in measurements; give it or folders")
    binary, folders = arguments.binary.resolve(), {str(folder): labelled(folder) for folder in arguments.folders}
    released = Path(subprocess.run([ROOT / "tests/released/binary", RELEASE], stdout=subprocess.PIPE, text=True).stdout.strip())
    if not released.is_file():
        raise SystemExit("nothing is measured without that binary")
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        compare = partial(quality, binary, released, home)
        for name, files in folders.items():
            compare(name, draws(*files, taught_bad=0), arguments.peer)
        if folders:
            return
        steps: dict[str, Callable[[], None]] = {
            "cells": lambda: compare("solar cells", draws(*cells(), TAUGHT_BAD), arguments.peer),
            "parts": lambda: compare("sample parts", draws(*sample_parts(home), TAUGHT_BAD), None),
            "assemblies": lambda: components(binary, home),
            "assemblies-released": lambda: components(released, home),
            "cost": lambda: cost(binary, home),
            "one-part": lambda: one_part(binary, home),
            "release": lambda: against_release(binary, released, home),
        }
        for name, step in steps.items():
            if arguments.only in (None, name):
                step()


if __name__ == "__main__":
    main()
