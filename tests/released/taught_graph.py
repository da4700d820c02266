"""Shrinks a taught model, whose graph has 68 MB of weights, so that it fits into a fixture."""

import hashlib
from collections.abc import Iterator
from pathlib import Path

# Field numbers of onnx.proto.
MODEL_GRAPH, GRAPH_NODE, GRAPH_NAME, GRAPH_INITIALIZER, GRAPH_INPUT, GRAPH_OUTPUT = 7, 1, 2, 5, 11, 12
FLOAT, INT64, INT_ATTRIBUTE = 1, 7, 2

Value = int | bytes


def shrink(version: Path, teaching: Path) -> None:
    """Replaces the nodes of a version's graph, and the graph's hash in the reports and in the name of its image set.

    The graph's metadata, inputs and outputs, and all other files, stay as the release wrote them.
    """
    model = version / "model.onnx"
    large = model.read_bytes()
    small = b"".join(field(tag, small_graph(value) if tag == MODEL_GRAPH else value) for tag, value in fields(large))
    model.write_bytes(small)
    before, after = (hashlib.sha256(content).hexdigest() for content in (large, small))
    for report in version.glob("report.*"):
        report.write_text(report.read_text().replace(before, after))
    (teaching / f"{before}.json").rename(teaching / f"{after}.json")


def small_graph(graph: Value) -> bytes:
    """Every output is the sine of the image's mean."""
    (image,), outputs = find(graph, GRAPH_INPUT), find(graph, GRAPH_OUTPUT)
    to_float = field(5, field(1, b"to") + field(3, FLOAT) + field(20, INT_ATTRIBUTE))
    no_dimensions = field(5, field(1, b"keepdims") + field(3, 0) + field(20, INT_ATTRIBUTE))
    parts = [
        field(GRAPH_NAME, b"small"),
        field(GRAPH_INPUT, image),
        node(b"Cast", find(image, 1), b"pixels", to_float),
        node(b"ReduceMean", [b"pixels"], b"mean", no_dimensions),
        node(b"Sin", [b"mean"], b"sine"),
        node(b"Abs", [b"sine"], b"score"),
    ]
    for number, output in enumerate(outputs):
        # A dimension without a size gets 1.
        sizes = [next(iter(find(dimension, 1)), 1) for dimension in find(output, 2, 1, 2, 1)]
        name = b"shape%d" % number
        shape = field(1, len(sizes)) + field(2, INT64) + b"".join(field(7, size) for size in sizes) + field(8, name)
        parts += [field(GRAPH_INITIALIZER, shape), field(GRAPH_OUTPUT, output)]
        parts.append(node(b"Expand", [b"score", name], find(output, 1)[0]))
    return b"".join(parts)


def node(operator: bytes, inputs: list[Value], output: Value, attributes: bytes = b"") -> bytes:
    return field(GRAPH_NODE, b"".join(field(1, name) for name in inputs) + field(2, output) + field(4, operator) + attributes)


def find(message: Value, tag: int, *below: int) -> list[Value]:
    found = [value for number, value in fields(message) if number == tag]
    return [value for parent in found for value in find(parent, *below)] if below else found


def fields(message: Value) -> Iterator[tuple[int, Value]]:
    assert isinstance(message, bytes)
    position = 0

    def number() -> int:
        nonlocal position
        value = shift = 0
        while True:
            byte = message[position]
            value, shift, position = value | (byte & 127) << shift, shift + 7, position + 1
            if byte < 128:
                return value

    while position < len(message):
        (tag, kind), value = divmod(number(), 8), number()
        assert kind in (0, 2), "these messages have only integers and bytes"
        yield tag, message[position : position + value] if kind else value
        position += value if kind else 0


def field(tag: int, value: Value) -> bytes:
    return varint(tag << 3) + varint(value) if isinstance(value, int) else varint(tag << 3 | 2) + varint(len(value)) + value


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)
