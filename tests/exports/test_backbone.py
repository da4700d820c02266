"""The backbone in a taught model gives the vectors of `transformers`."""

import numpy
import onnx
import onnxruntime
import pytest
import torch
from harness import run
from PIL import Image
from skimage import data
from transformers import AutoImageProcessor, AutoModel

BLOCKS = 9


@pytest.mark.parametrize("size", [(224, 224), (448, 112)], ids=["square", "wide"])
def test_vectors_equal_those_of_transformers(tmp_path, size):
    photograph = Image.fromarray(data.astronaut())
    images = [photograph.crop((6 * at, 20 * at, 6 * at + size[0], 20 * at + size[1])) for at in range(10)]
    (tmp_path / "good").mkdir()
    for at, image in enumerate(images):
        image.save(tmp_path / f"good/{at}.png")
    places = ["--good", tmp_path / "good", "--to", tmp_path, "--data-dir", tmp_path / "data"]
    done = run("models", "teach", "a", *places, timeout=300)
    assert done.returncode == 0, done.stderr

    graph = onnx.load(tmp_path / "a/1/model.onnx")
    onnx.checker.check_model(graph, full_check=True)
    graph.graph.output.append(onnx.helper.make_tensor_value_info("hidden_state", onnx.TensorProto.FLOAT, None))
    pixels = numpy.asarray(images[0]).transpose(2, 0, 1)[None]
    [ours] = onnxruntime.InferenceSession(graph.SerializeToString()).run(["hidden_state"], {"image": pixels})

    processor = AutoImageProcessor.from_pretrained("facebook/dinov2-small", do_resize=False, do_center_crop=False)
    model = AutoModel.from_pretrained("facebook/dinov2-small", num_hidden_layers=BLOCKS)
    with torch.no_grad():
        theirs = model(**processor(images[0], return_tensors="pt")).last_hidden_state[0].numpy()
    assert numpy.abs(ours - theirs).max() < 1e-3
