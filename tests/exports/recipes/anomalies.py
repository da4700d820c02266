"""anomalib's PaDiM, fitted to pieces of a photograph of gravel."""

import shutil
from types import SimpleNamespace

import numpy
import torch
from anomalib.models import Padim
from PIL import ImageDraw
from references import block_means
from torchvision.transforms.functional import to_tensor

from .common import original, recipe

TRAINING_IMAGES = 40


def part(random, width, height, faulty):
    left, top = random.integers(0, 512 - max(width, height), 2).tolist()
    image = original("gravel").crop((left, top, left + width, top + height)).convert("RGB")
    if faulty:
        x, y = random.uniform(0.1, 0.6, 2) * image.size
        ImageDraw.Draw(image).ellipse((x, y, x + width / 4, y + height / 5), fill=(230, 60, 30))
    image.info["name"] = "gravel-stained" if faulty else "gravel"
    return image


@torch.no_grad()
def fitted(folder, side, input_size, **options):
    torch.manual_seed(1)
    random = numpy.random.default_rng(1)
    model = Padim(pre_processor=Padim.configure_pre_processor((side, side)), visualizer=False, evaluator=False, **options)
    # As the trainer prepares its batches: the graph's own resize has no antialiasing.
    batch = lambda images: torch.stack([model.pre_processor.transform(to_tensor(image)) for image in images])
    parts = lambda count, faulty: [part(random, 2 * side, 2 * side, faulty) for _ in range(count)]
    model.model.train()(batch(parts(TRAINING_IMAGES, False)))
    model.fit()
    model.eval()

    # Thresholds between good and faulty parts, and the ranges that normalise scores, as validation finds them.
    good, faulty = (model.model(batch(parts(8, faulty))) for faulty in (False, True))
    labels = torch.arange(16) >= 8
    maps = torch.cat([good.anomaly_map, faulty.anomaly_map])[:, 0]
    scores = torch.cat([good.pred_score, faulty.pred_score]).flatten()
    outputs = SimpleNamespace(pred_score=scores, gt_label=labels, anomaly_map=maps, gt_mask=maps > good.anomaly_map.max())
    model.post_processor.on_validation_batch_end(None, None, outputs)
    model.post_processor.on_validation_epoch_end(None, None)

    cases = []
    for width, height, is_faulty in [(2 * side + 7, 2 * side - 9, False), (2 * side - 11, 2 * side + 5, True)]:
        image = part(random, width, height, is_faulty)
        result = model.post_processor(model.model(batch([image])))
        anomaly = {"score": result.pred_score.item(), "threshold": 0.5, "anomalous": result.pred_label.item()}
        expected = {"anomaly": anomaly, "verdict": "NOK" if anomaly["anomalous"] else "OK"}
        cases.append({"image": image, "expected": expected})
        cases.append({"image": image, "expected": expected | {"heatmap": block_means(result.anomaly_map.squeeze().numpy())}})
    shutil.copytree(model.to_onnx("results", input_size=input_size).parent, folder, dirs_exist_ok=True)
    return cases


@recipe("anomalies")
def padim(folder):
    """With the default export, whose input has no fixed size."""
    return fitted(folder, 128, None, backbone="resnet18", n_features=30)


@recipe("anomalies", committed=True)
def anomaly(folder):
    return fitted(folder, 32, (32, 32), backbone="mobilenetv3_small_050", layers=["blocks.0"], pre_trained=False, n_features=8)
