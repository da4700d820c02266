"""The rows of ordinary networks and estimators are proven to be independent, as their exporters write them."""

from functools import partial

import numpy
import pytest
from harness import Member


def assert_proven(home):
    names = [file.stem for file in home.glob("models/*.onnx")]
    with Member(home, models=home / "models") as member:
        member.wait_for_models(names)
        configs = {name: member.wait_until(partial(member.fetch, f"/v2/models/{name}/config")) for name in names}
    findings = {name: config.json()["parameters"]["batching"]["string_value"] for name, config in configs.items()}
    assert {name: finding for name, finding in findings.items() if "the graph proves" not in finding} == {}


@pytest.mark.parametrize("dynamo", [False, True], ids=["torchscript", "dynamo"])
def test_pytorch(tmp_path, dynamo):
    # Slow to load, so other tests do not wait for it.
    import torch
    from torch import nn
    from torchvision import models

    class Then(nn.Module):
        def __init__(self, layer, function):
            super().__init__()
            self.layer, self.function = layer, function

        def forward(self, x):
            return self.function(self.layer(x))

    image = [3, 64, 64]
    networks = {
        "dense": ([nn.Linear(8, 6), nn.BatchNorm1d(6), nn.GELU(), nn.Dropout(), nn.LayerNorm(6), nn.Softmax(1)], [8]),
        "lenet": ([nn.Conv2d(3, 2, 5), Then(nn.MaxPool2d(2), lambda x: x.view(-1, 1800)), nn.Linear(1800, 2)], image),
        "signal": ([Then(nn.Conv1d(3, 4, 3), lambda x: nn.functional.normalize(x.view(x.size(0), -1)))], [3, 20]),
        "decoder": ([nn.ReflectionPad2d(1), nn.ConvTranspose2d(3, 4, 2), nn.GroupNorm(2, 4), nn.Upsample(scale_factor=2)], image),
        "lstm": ([Then(nn.LSTM(3, 4, 2, batch_first=True, bidirectional=True), lambda y: y[0][:, -1])], [5, 3]),
        "resnet": ([models.resnet18()], image),
        "mobilenet": ([models.mobilenet_v3_small()], image),
        "shufflenet": ([models.shufflenet_v2_x0_5()], image),
    }
    (tmp_path / "models").mkdir()
    for name, (layers, shape) in networks.items():
        dynamic = {"dynamic_shapes": [{0: "batch"}]} if dynamo else {"input_names": ["x"], "dynamic_axes": {"x": {0: "batch"}}}
        file = tmp_path / f"models/{name}.onnx"
        torch.onnx.export(nn.Sequential(*layers).eval(), (torch.rand(2, *shape),), file, dynamo=dynamo, **dynamic)
    assert_proven(tmp_path)


def test_scikit_learn(tmp_path):
    from skl2onnx import to_onnx
    from sklearn import cluster, decomposition, ensemble, impute, linear_model, naive_bayes, neural_network, preprocessing, svm
    from sklearn.pipeline import make_pipeline

    x = numpy.random.default_rng(1).random((90, 4), "f4")
    estimators = [
        make_pipeline(impute.SimpleImputer(), preprocessing.PolynomialFeatures(), decomposition.PCA(3), linear_model.Ridge()),
        cluster.KMeans(2),
        ensemble.AdaBoostClassifier(n_estimators=3),
        ensemble.BaggingClassifier(n_estimators=3),
        ensemble.GradientBoostingClassifier(n_estimators=3),
        ensemble.RandomForestClassifier(3),
        linear_model.LogisticRegression(),
        linear_model.SGDClassifier("log_loss"),
        naive_bayes.GaussianNB(),
        neural_network.MLPClassifier(4),
        neural_network.MLPRegressor(hidden_layer_sizes=4),
        svm.LinearSVC(),
        svm.OneClassSVM(),
        svm.SVC(),
        svm.SVR(),
    ]
    (tmp_path / "models").mkdir()
    for estimator in estimators:
        for classes in (2, 3):
            graph = to_onnx(estimator.fit(x, (x[:, 0] * classes).astype(int)), x[:1])
            (tmp_path / f"models/{type(estimator).__name__}-{classes}.onnx").write_bytes(graph.SerializeToString())
    assert_proven(tmp_path)
