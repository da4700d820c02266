"""A node as a process of its own, asked in the protocol's binary form: bytes in, bytes out."""

import json

import numpy
from harness import Member

TYPES = {"float32": "FP32", "int32": "INT32", "int64": "INT64", "bool": "BOOL", "float64": "FP64"}
BACK = {name: numpy.dtype(kind) for kind, name in TYPES.items()}


class Node(Member):
    def infer(self, model, inputs, parameters=None, outputs=None):
        """The outputs by name."""
        tensors, raw = [], b""
        for name, array in inputs.items():
            datatype = "BYTES" if isinstance(array, bytes) else TYPES[array.dtype.name]
            bytes_of = array if datatype == "BYTES" else numpy.ascontiguousarray(array).tobytes()
            tensor = {"name": name, "datatype": datatype, "shape": [1] if datatype == "BYTES" else list(array.shape)}
            tensors.append(tensor | {"parameters": {"binary_data_size": len(bytes_of)}})
            raw += bytes_of
        document = {"inputs": tensors, "parameters": {"binary_data_output": True} | (parameters or {})}
        if outputs:
            document["outputs"] = [{"name": name} for name in outputs]
        head = json.dumps(document).encode()
        headers = {"Inference-Header-Content-Length": str(len(head)), "Content-Type": "application/octet-stream"}
        response = self.post(f"/v2/models/{model}/infer", head + raw, headers)
        assert response.status == 200, response
        body, length = response.body, response.headers.get("inference-header-content-length")
        head = json.loads(body[: int(length)] if length else body)
        given, at = {}, int(length or 0)
        for output in head["outputs"]:
            size = output["parameters"]["binary_data_size"]
            given[output["name"]] = decoded(output, body[at : at + size])
            at += size
        return given


def decoded(output, raw):
    """A tensor; BYTES stay as they came."""
    if output["datatype"] == "BYTES":
        return raw
    return numpy.frombuffer(raw, BACK[output["datatype"]]).reshape(output["shape"])
