"""Small ONNX graphs in a few lines."""

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

ML = "ai.onnx.ml"


def tensor(*shape, kind=TensorProto.FLOAT):
    return helper.make_tensor_type_proto(kind, shape)


class Graph:
    """Calling it adds a node, and returns its first output. An input that is no name becomes a constant."""

    def __init__(self, **inputs):
        self.inputs, self.nodes, self.constants = inputs, [], []

    def __call__(self, operator, *inputs, outputs=None, **attributes):
        outputs = outputs or [f"value{len(self.nodes)}"]
        names = [given if isinstance(given, str) else self.constant(np.asarray(given)) for given in inputs]
        self.nodes.append(helper.make_node(operator, names, outputs, **attributes))
        return outputs[0]

    def constant(self, array):
        name = f"constant{len(self.constants)}"
        self.constants.append(numpy_helper.from_array(array.astype("f4") if array.dtype == float else array, name))
        return name

    def model(self, metadata=None, **outputs):
        ins, outs = ([helper.make_value_info(*pair) for pair in side.items()] for side in (self.inputs, outputs))
        opsets = [helper.make_opsetid("", 17), helper.make_opsetid(ML, 3)]
        model = helper.make_model(helper.make_graph(self.nodes, "test", ins, outs, self.constants), opset_imports=opsets)
        model.ir_version = 8
        helper.set_model_props(model, metadata or {})
        return model


def save(repository, models):
    """`models` gives each name a graph and its settings: the text of model.toml, or several files by name."""
    for name, (model, settings) in models.items():
        (repository / name / "1").mkdir(parents=True)
        onnx.save(model, repository / name / "1/model.onnx")
        for file, text in (settings if isinstance(settings, dict) else {"model.toml": settings}).items():
            (repository / name / file).write_text(text)
    return repository


def parameters(member, model):
    """Those of a model's /config."""
    return {key: it["string_value"] for key, it in member.fetch(f"/v2/models/{model}/config").json()["parameters"].items()}


def load_error(member, model):
    def reason():
        index = member.call("/v2/repository/index", {})
        return next((it["reason"] for it in index if (it["name"], it["state"]) == (model, "UNAVAILABLE")), None)

    return member.wait_until(reason)
