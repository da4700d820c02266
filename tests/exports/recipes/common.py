"""What recipes of several kinds use."""

import functools

import huggingface_hub
import onnx
import skimage.data
from PIL import Image

# More than a response lists, since labels with almost equal scores may swap places.
LABELS_RECORDED = 12


def recipe(kind, *, committed=False):
    """Marks a recipe for catalog.py, which reads the arguments from the source. A committed one is small, and part of CI."""
    return lambda function: function


def published(name, *more_files):
    return huggingface_hub.snapshot_download(name, allow_patterns=["*.json", "*.txt", "model.safetensors", *more_files])


def optimum(source, folder, task, **options):
    """What `optimum-cli export onnx` runs."""
    from optimum.exporters.onnx import main_export

    main_export(str(source), folder, task=task, do_validation=False, **options)


def saved(*parts):
    """Saves a model with its processor or tokenizer, as after training."""
    for part in parts:
        part.save_pretrained("trained")
    return "trained"


@functools.cache
def original(name):
    return Image.fromarray(getattr(skimage.data, name)())


def photo(name, width, height):
    """A photograph of scikit-image. Those used here are in the public domain."""
    image = original(name).resize((width, height), Image.Resampling.LANCZOS)
    image.info["name"] = name
    return image


def photos():
    """Wide, tall, smaller than a model's input, and gray. Their crops begin between pixels, at both parities."""
    return [photo("chelsea", 451, 301), photo("astronaut", 333, 517), photo("coffee", 203, 131), photo("camera", 397, 389)]


def small_photos():
    return [photo("chelsea", 75, 49), photo("astronaut", 45, 71)]


def ranked(scores, names=None):
    """Scores by class, as the `labels` of a response."""
    order = sorted(range(len(scores)), key=lambda index: -scores[index])[:LABELS_RECORDED]
    return [({"label": names[index]} if names else {}) | {"index": index, "score": float(scores[index])} for index in order]


def labelled(names):
    return {"id2label": dict(enumerate(names)), "label2id": {name: index for index, name in enumerate(names)}}


def strip_debug_information(folder):
    """Node names and stack traces are most of a small graph, and name paths of the machine that exported it."""
    for file in folder.rglob("*.onnx"):
        model = onnx.load(file, load_external_data=False)
        graph = model.graph
        for part in [graph, *graph.node, *graph.input, *graph.output, *graph.initializer]:
            part.ClearField("doc_string")
            part.ClearField("metadata_props")
        graph.ClearField("value_info")
        has_subgraphs = any(attribute.HasField("g") for node in graph.node for attribute in node.attribute)
        kept = {"", *(value.name for value in [*graph.input, *graph.output, *graph.initializer])}
        short: dict[str, str] = {}
        for node in [] if has_subgraphs else graph.node:
            node.ClearField("name")
            for names in (node.input, node.output):
                names[:] = [name if name in kept else short.setdefault(name, f"t{len(short)}") for name in names]
        file.write_bytes(model.SerializeToString())
