"""One node that serves the real models, and Python's ONNX Runtime beside it."""

import numpy
import onnxruntime
import pytest
import references
from harness import ROOT, copy_models
from wire import Node


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    # Language models take long to load, and their tests start nodes of their own.
    names = [path.name for path in (ROOT / "models/real").iterdir() if path.is_dir() and not path.name.startswith("smollm2")]
    home = tmp_path_factory.mktemp("node")
    with Node(home, models=copy_models(home / "models", names)) as node:
        node.wait_for_models(names)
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
