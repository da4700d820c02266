"""One node that serves every real model, and Python's ONNX Runtime beside it."""

import numpy
import onnxruntime
import pytest
import references
from harness import ROOT
from wire import Node


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    models = ROOT / "models/real"
    with Node(tmp_path_factory.mktemp("node"), models=models) as node:
        node.wait_for_models(path.name for path in models.iterdir() if path.is_dir())
        yield node


@pytest.fixture(scope="session")
def judge():
    """Runs a model with Python's ONNX Runtime, as a node does by default: one thread, all optimisations."""
    sessions = {}

    def run(model, inputs):
        if model not in sessions:
            options = onnxruntime.SessionOptions()
            options.intra_op_num_threads = options.inter_op_num_threads = 1
            options.log_severity_level = 3
            path = ROOT / "models/real" / model / "1/model.onnx"
            sessions[model] = onnxruntime.InferenceSession(path, options, providers=["CPUExecutionProvider"])
        session = sessions[model]
        names = [output.name for output in session.get_outputs()]
        return dict(zip(names, session.run(names, inputs), strict=True))

    return run


@pytest.fixture
def random():
    return numpy.random.default_rng(20261101)


def pytest_terminal_summary(terminalreporter):
    references.report(terminalreporter.write_line)
