"""SmolLM2-135M-Instruct as ONNX, in a folder as the model builder of ONNX Runtime GenAI writes it.

The builder needs gigabytes of PyTorch; this needs numpy. The published weights are quantised to 8 bits, which loses next to
nothing. `models/fetch.py` runs this.
"""

import json
import shutil
from pathlib import Path
from typing import Any

import ml_dtypes  # noqa: F401 - teaches numpy bfloat16, which the weights are in
import numpy
import onnx
import safetensors.numpy
from numpy.typing import NDArray
from onnx import TensorProto, helper, numpy_helper

LAYERS, WIDTH, HEADS, KV_HEADS, HEAD_SIZE, VOCABULARY = 30, 576, 9, 3, 64, 49152
CONTEXT = 2048
BLOCK = 32


def convert(published: dict[str, Path], folder: Path) -> None:
    """Writes the files of the folder, the model last."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in ("tokenizer.json", "tokenizer_config.json"):
        shutil.copyfile(published[name], folder / name)
    (folder / "genai_config.json").write_text(json.dumps(genai_config(), indent=2) + "\n")
    part = folder / ".model.onnx.part"
    onnx.save(Graph(read_weights(published["model.safetensors"])).model(), part)
    part.replace(folder / "model.onnx")


def read_weights(file: Path) -> dict[str, NDArray[numpy.float32]]:
    """By names such as `layers.0.mlp.up_proj`."""
    tensors = safetensors.numpy.load_file(file).items()
    return {name.removeprefix("model.").removesuffix(".weight"): array.astype(numpy.float32) for name, array in tensors}


class Graph:
    """A decoder with GroupQueryAttention and quantised products."""

    def __init__(self, weights: dict[str, NDArray[numpy.float32]]) -> None:
        self.weights = weights
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[TensorProto] = []

    def constant(self, name: str, array: NDArray[Any]) -> str:
        self.constants.append(numpy_helper.from_array(numpy.ascontiguousarray(array), name))
        return name

    def node(self, operator: str, inputs: list[str], outputs: str | list[str], domain: str = "", **attributes: Any) -> str:
        outputs = [outputs] if isinstance(outputs, str) else outputs
        self.nodes.append(helper.make_node(operator, inputs, outputs, domain=domain, **attributes))
        return outputs[0]

    def norm(self, x: str, name: str, output: str) -> str:
        scale = self.constant(name, self.weights[name])
        return self.node("SimplifiedLayerNormalization", [x, scale], output, axis=-1, epsilon=1e-5)

    def product(self, x: str, names: list[str], output: str) -> str:
        """`x` times the transposed weights, one below the other, in blocks of 8-bit numbers with a scale each."""
        weights = numpy.concatenate([self.weights[name] for name in names])
        rows, columns = weights.shape
        blocks = weights.reshape(rows, columns // BLOCK, BLOCK)
        scale = numpy.maximum(numpy.abs(blocks).max(-1), 1e-12) / 127
        quantised = numpy.clip(numpy.rint(blocks / scale[..., None]), -127, 127) + 128
        inputs = [
            x,
            self.constant(output + ".weights", quantised.astype(numpy.uint8)),
            self.constant(output + ".scales", scale.reshape(-1).astype(numpy.float32)),
        ]
        # Level 4 computes in 8-bit integers: without it a token takes 38 times as long.
        shape = {"K": columns, "N": rows, "bits": 8, "block_size": BLOCK, "accuracy_level": 4}
        return self.node("MatMulNBits", inputs, output, "com.microsoft", **shape)

    def lengths(self) -> list[str]:
        """How many tokens each row has, and the longest one, as the attention wants them."""
        axis, one, second = (
            self.constant("axis", numpy.array([1], numpy.int64)),
            self.constant("one", numpy.array(1, numpy.int32)),
            self.constant("second", numpy.array(1, numpy.int64)),
        )
        sums = self.node("ReduceSum", ["attention_mask", axis], "sums", keepdims=0)
        sums = self.node("Cast", [sums], "sums32", to=TensorProto.INT32)
        shape = self.node("Shape", ["attention_mask"], "mask_shape")
        total = self.node("Gather", [shape, second], "total", axis=0)
        return [self.node("Sub", [sums, one], "last"), self.node("Cast", [total], "total32", to=TensorProto.INT32)]

    def layer(self, number: int, x: str, shared: list[str]) -> str:
        name = f"layers.{number}."
        y = self.norm(x, name + "input_layernorm", name + "y")
        packed = self.product(y, [f"{name}self_attn.{part}_proj" for part in "qkv"], name + "qkv")
        past, present = ([f"{side}.{number}.{part}" for part in ("key", "value")] for side in ("past_key_values", "present"))
        attention = {"num_heads": HEADS, "kv_num_heads": KV_HEADS, "do_rotary": 1}
        inputs = [packed, "", "", *past, *shared]
        seen = self.node("GroupQueryAttention", inputs, [name + "seen", *present], "com.microsoft", **attention)
        x = self.node("Add", [x, self.product(seen, [name + "self_attn.o_proj"], name + "o")], name + "x1")
        y = self.norm(x, name + "post_attention_layernorm", name + "y1")
        gate = self.product(y, [name + "mlp.gate_proj"], name + "gate")
        gate = self.node("Mul", [gate, self.node("Sigmoid", [gate], name + "open")], name + "gated")
        up = self.node("Mul", [gate, self.product(y, [name + "mlp.up_proj"], name + "up")], name + "up_gated")
        return self.node("Add", [x, self.product(up, [name + "mlp.down_proj"], name + "down")], name + "x2")

    def model(self) -> onnx.ModelProto:
        embedding = self.constant("embedding", self.weights["embed_tokens"].astype(numpy.float16))
        x = self.node("Gather", [embedding, "input_ids"], "x16", axis=0)
        x = self.node("Cast", [x], "x", to=TensorProto.FLOAT)
        angles = numpy.arange(CONTEXT)[:, None] / (1e5 ** (numpy.arange(0, HEAD_SIZE, 2) / HEAD_SIZE))[None]
        cosines = self.constant("cosines", numpy.cos(angles).astype(numpy.float32))
        sines = self.constant("sines", numpy.sin(angles).astype(numpy.float32))
        shared = [*self.lengths(), cosines, sines]
        for number in range(LAYERS):
            x = self.layer(number, x, shared)
        # The head is the embedding.
        self.product(self.norm(x, "norm", "last_y"), ["embed_tokens"], "logits")

        def tensors(side: str, length: str) -> list[onnx.ValueInfoProto]:
            # As the builder has it: the size of a head is in genai_config.json alone.
            shape: list[str | int] = ["batch", KV_HEADS, length, "kv_cache_dim"]
            names = [f"{side}.{number}.{part}" for number in range(LAYERS) for part in ("key", "value")]
            return [helper.make_tensor_value_info(name, TensorProto.FLOAT, shape) for name in names]

        ids = helper.make_tensor_value_info("input_ids", TensorProto.INT64, ["batch", "sequence"])
        mask = helper.make_tensor_value_info("attention_mask", TensorProto.INT64, ["batch", "total"])
        logits = helper.make_tensor_value_info("logits", TensorProto.FLOAT, ["batch", "sequence", VOCABULARY])
        inputs, outputs = [ids, mask, *tensors("past_key_values", "past")], [logits, *tensors("present", "total")]
        graph = helper.make_graph(self.nodes, "smollm2", inputs, outputs, self.constants)
        opsets = [helper.make_opsetid("", 17), helper.make_opsetid("com.microsoft", 1)]
        return helper.make_model(graph, opset_imports=opsets, ir_version=8, producer_name="lineside")


def genai_config() -> dict[str, Any]:
    caches = {"past": ("past_key_values.%d.key", "past_key_values.%d.value"), "present": ("present.%d.key", "present.%d.value")}
    inputs = {"input_ids": "input_ids", "attention_mask": "attention_mask"}
    outputs = {"logits": "logits"}
    for names, side in ((inputs, "past"), (outputs, "present")):
        names[side + "_key_names"], names[side + "_value_names"] = caches[side]
    decoder = {
        "filename": "model.onnx",
        "head_size": HEAD_SIZE,
        "hidden_size": WIDTH,
        "num_attention_heads": HEADS,
        "num_hidden_layers": LAYERS,
        "num_key_value_heads": KV_HEADS,
        "inputs": inputs,
        "outputs": outputs,
    }
    model = {
        "type": "llama",
        "vocab_size": VOCABULARY,
        "context_length": CONTEXT,
        "bos_token_id": 1,
        "eos_token_id": [2],
        "pad_token_id": 2,
        "decoder": decoder,
    }
    return {"model": model, "search": {"do_sample": False, "max_length": CONTEXT}}
