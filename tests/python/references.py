"""Compares a member's responses with the reference values that a model's own library gave.

A reference is a JSON file `{"kind", "cases"}`, written by tests/exports/make.py. A case has the request (`image`, a file beside
the reference; `json`; or `body` with `content_type`) and `expected`, in the form of the response. Needs numpy.
"""

import base64
import json
import math
import struct
import zlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy
from harness import Member

Json = Any

TOLERANCES = {
    "probability": 0.005,
    "anomaly score": 0.01,
    # One step of its 8 bits more than a score.
    "heat map": 0.01 + 1 / 255,
    "1 - cosine": 0.0001,
    "relative length": 0.001,
    "box, px": 1.0,
    "keypoint, px": 1.0,
    "outline, px": 1.0,
    "logit": 0.005,
    "relative value": 0.0001,
}
# The default `top_k`.
LABELS_MIN = 5
# A heat map is compared by the means of this many blocks a side, whatever its size.
HEATMAP_BLOCKS = 8
# The largest difference so far, by kind of model and measure.
LARGEST: dict[tuple[str, str], float] = {}


class Comparison:
    """Asserts that responses are within `share` of the tolerances."""

    def __init__(self, kind: str, share: float = 1.0) -> None:
        self.kind, self.share = kind, share

    def within(self, measure: str, difference: float, got: Json, expected: Json) -> None:
        LARGEST[self.kind, measure] = max(LARGEST.get((self.kind, measure), 0.0), float(difference))
        tolerance = TOLERANCES[measure] * self.share
        assert difference <= tolerance, f"{measure} differs by {difference:.3g}, above {tolerance:.3g}\n{both(got, expected)}"

    def close(self, measure: str, got: Json, expected: Json) -> None:
        assert numpy.shape(got) == numpy.shape(expected), both(got, expected)
        self.within(measure, distance(got, expected), got, expected)

    def response(self, got: Json, expected: Json) -> None:
        compare: dict[str, Callable[[Json, Json], None]] = {
            "labels": self.labels,
            "boxes": self.boxes,
            "anomaly": self.anomaly,
            "heatmap": self.heatmap,
            "embedding": self.embedding,
            "entities": self.entities,
            "results": self.ranking if "tokens" in expected else self.each(self.response),
            "rows": self.each(self.row),
        }
        assert got.get("truncated", False) == expected.get("truncated", False), f"truncated\n{both(got, expected)}"
        for key in [key for key in expected if key not in ("truncated", "tokens")]:
            assert key in got, f"no {key}\n{both(got, expected)}"
            compare.get(key, same)(got[key], expected[key])

    def each(self, compare: Callable[[Json, Json], None]) -> Callable[[Json, Json], None]:
        def compare_all(got: Json, expected: Json) -> None:
            assert len(got) == len(expected), f"{len(got)} items, not {len(expected)}\n{both(got, expected)}"
            for pair in zip(got, expected, strict=True):
                compare(*pair)

        return compare_all

    def labels(self, got: Json, expected: Json) -> None:
        """Labels with almost equal scores may swap places, so the reference lists more than a response does."""
        by_index = {label["index"]: label for label in expected}
        assert len(got) >= min(LABELS_MIN, len(expected)), both(got, expected)
        for label, at_rank in zip(got, expected, strict=False):
            assert label["index"] in by_index, both(got, expected)
            reference = by_index[label["index"]]
            self.within("probability", distance(label["score"], [reference["score"], at_rank["score"]]), got, expected)
            if "label" in reference:
                same(label.get("label"), reference["label"])

    def boxes(self, got: Json, expected: Json) -> None:
        assert len(got) == len(expected), f"{len(got)} boxes, not {len(expected)}\n{both(got, expected)}"
        unmatched = list(got)
        for reference in expected:
            box = min(unmatched, key=lambda box: box_order(box, reference))
            unmatched.remove(box)
            self.box(box, reference)

    def box(self, got: Json, expected: Json) -> None:
        assert expected.keys() <= got.keys(), both(got, expected)
        assert all(got[key] == expected[key] for key in expected.keys() & {"label", "index"}), both(got, expected)
        self.close("probability", got["score"], expected["score"])
        if "rotated" in expected:
            self.rotated(got["rotated"], expected["rotated"])
        self.close("box, px", got["box"], expected["box"])
        if "keypoints" in expected:
            points, reference = numpy.array(got["keypoints"]), numpy.array(expected["keypoints"])
            self.close("keypoint, px", points[:, :2].tolist(), reference[:, :2].tolist())
            self.close("probability", points[:, 2:].tolist(), reference[:, 2:].tolist())
        if "polygons" in expected:
            difference = outline_distance(got["polygons"], expected["polygons"])
            self.within("outline, px", difference, got["polygons"], expected["polygons"])

    def rotated(self, got: Json, expected: Json) -> None:
        self.close("box, px", got["center"] + got["size"], expected["center"] + expected["size"])
        # How far the difference of the angles moves a corner.
        self.within("box, px", abs(got["angle"] - expected["angle"]) * math.hypot(*expected["size"]) / 2, got, expected)
        nearest = [min(distance(corner, reference) for corner in got["corners"]) for reference in expected["corners"]]
        self.within("box, px", max(nearest), got, expected)

    def anomaly(self, got: Json, expected: Json) -> None:
        self.close("anomaly score", [got["score"], got["threshold"]], [expected["score"], expected["threshold"]])
        same(got["anomalous"], expected["anomalous"])

    def heatmap(self, got: Json, expected: Json) -> None:
        pixels = gray_pixels(base64.b64decode(got["png"]))
        same(pixels.shape, (got["height"], got["width"]))
        self.close("heat map", block_means(pixels / 255), expected)

    def embedding(self, got: Json, expected: Json) -> None:
        same(len(got), len(expected))
        length, reference = math.hypot(*got), math.hypot(*expected)
        self.within("1 - cosine", 1 - numpy.dot(got, expected) / length / reference, got[:8], expected[:8])
        self.within("relative length", abs(length / reference - 1), length, reference)

    def entities(self, got: Json, expected: Json) -> None:
        same(*([[item[key] for key in ("label", "text", "start", "end")] for item in items] for items in (got, expected)))
        self.close("probability", *([item["score"] for item in items] for items in (got, expected)))

    def ranking(self, got: Json, expected: Json) -> None:
        same(*([item["index"] for item in items] for items in (got, expected)))
        scores, reference = ([item["score"] for item in items] for items in (got, expected))
        self.close("probability" if all(0 <= score <= 1 for score in reference) else "logit", scores, reference)

    def row(self, got: Json, expected: Json) -> None:
        assert expected.keys() <= got.keys(), both(got, expected)
        if "value" in expected:
            self.within("relative value", abs(got["value"] - expected["value"]) / max(abs(expected["value"]), 1), got, expected)
            return
        same(*((row["label"], row["index"], sorted(row["scores"])) for row in (got, expected)))
        scores = ([row["score"], *(row["scores"][name] for name in expected["scores"])] for row in (got, expected))
        self.close("probability", *scores)


def load(file: Path) -> tuple[Comparison, list[Json]]:
    """The cases of a reference, each with its request as `body` and `content_type`."""
    reference = json.loads(file.read_text())
    for case in reference["cases"]:
        if "image" in case:
            case |= {"body": (file.parent / case["image"]).read_bytes(), "content_type": "image/png"}
        elif "json" in case:
            case |= {"body": json.dumps(case["json"]).encode(), "content_type": "application/json"}
        elif "body" in case:
            case["body"] = case["body"].encode()
    return Comparison(reference["kind"]), list(reference["cases"])


def assert_equals_reference(member: Member, file: Path) -> None:
    """Sends every case of a reference to the model that has its name."""
    comparison, cases = load(file)
    assert cases, f"{file} has no cases"
    for number, case in enumerate(cases):
        try:
            if "embed" in case:
                # The libraries truncate a long text.
                data = member.call("/v1/embeddings", {"model": file.stem, "truncate": True} | case["embed"])["data"]
                comparison.each(comparison.embedding)([item["embedding"] for item in data], case["expected"])
            else:
                comparison.response(predict(member, file.stem, case), case["expected"])
        except AssertionError as error:
            raise AssertionError(f"case {number} of {file} ({case.get('image') or case.get('content_type')}): {error}") from None


def predict(member: Member, model: str, case: Json) -> Json:
    query = "?heatmap=true" if "heatmap" in case["expected"] else ""
    response = member.post(f"/v2/models/{model}/predict{query}", case["body"], {"Content-Type": case["content_type"]})
    assert response.status == 200, f"{response.status}: {response.body.decode()}"
    return response.json()


def report(write: Callable[[str], object]) -> None:
    for (kind, measure), difference in sorted(LARGEST.items()):
        write(f"{kind:22} {measure:16} largest difference {difference:<9.2g} tolerance {TOLERANCES[measure]:.2g}")


def both(got: Json, expected: Json) -> str:
    return f"     got: {str(got)[:1500]}\nexpected: {str(expected)[:1500]}"


def same(got: Json, expected: Json) -> None:
    assert got == expected, f"not equal\n{both(got, expected)}"


def distance(got: Json, expected: Json) -> float:
    return float(numpy.abs(numpy.subtract(got, expected)).max(initial=0))


def box_order(box: Mapping[str, Json], reference: Mapping[str, Json]) -> tuple[bool, float]:
    """Sorts the counterpart of `reference` first. Clipped boxes can coincide, and then the score tells them apart."""
    difference = distance(box["box"], reference["box"]) + 100 * abs(box["score"] - reference["score"])
    return box.get("index") != reference["index"], difference


def outline_distance(got: Json, expected: Json) -> float:
    """The mean distance between two sets of outlines: the area that only one covers, per length of the expected ones."""
    points = numpy.concatenate([numpy.array(polygon, float).reshape(-1, 2) for polygon in got + expected])
    # Off the whole and half pixels, on which vertices lie.
    axes = [numpy.arange(low - 0.737, high + 1) for low, high in zip(points.min(0), points.max(0), strict=True)]
    length = sum(math.dist(a, b) for polygon in expected for a, b in edges(polygon))
    return float((covered(got, axes[0], axes[1]) ^ covered(expected, axes[0], axes[1])).sum() / max(length, 4))


def edges(polygon: Json) -> list[Json]:
    return list(zip(polygon, polygon[1:] + polygon[:1], strict=True))


def covered(polygons: Json, xs: Any, ys: Any) -> Any:
    """Which points of a grid are inside, by the even-odd rule."""
    inside = numpy.zeros((len(ys), len(xs)), bool)
    for (x0, y0), (x1, y1) in (edge for polygon in polygons for edge in edges(polygon)):
        rows = (ys > y0) != (ys > y1)
        if rows.any():
            inside[rows] ^= xs < (x0 + (ys[rows] - y0) * (x1 - x0) / (y1 - y0))[:, None]
    return inside


def block_means(pixels: Any) -> list[list[float]]:
    rows = numpy.array_split(pixels, HEATMAP_BLOCKS)
    return [[float(block.mean()) for block in numpy.array_split(row, HEATMAP_BLOCKS, axis=1)] for row in rows]


def gray_pixels(png: bytes) -> Any:
    """Decodes an 8-bit gray PNG."""
    width, height, depth, color, _, _, interlace = struct.unpack(">IIBBBBB", png[16:29])
    same((png[:4], depth, color, interlace), (b"\x89PNG", 8, 0, 0))
    compressed, at = b"", 8
    while at < len(png):
        size, chunk = struct.unpack(">I4s", png[at : at + 8])
        compressed += png[at + 8 : at + 8 + size] if chunk == b"IDAT" else b""
        at += size + 12
    # With a row and a column of zeros, which the filters read at the edges.
    rows = [[0] * (width + 1)]
    for method, *filtered in numpy.frombuffer(zlib.decompress(compressed), numpy.uint8).reshape(height, -1).tolist():
        row = [0]
        for x, byte in enumerate(filtered):
            left, up, corner = row[x], rows[-1][x + 1], rows[-1][x]
            paeth = min((abs(left + up - corner - near), rank, near) for rank, near in enumerate((left, up, corner)))[2]
            row.append((byte + (0, left, up, (left + up) // 2, paeth)[method]) % 256)
        rows.append(row)
    return numpy.array(rows)[1:, 1:]
