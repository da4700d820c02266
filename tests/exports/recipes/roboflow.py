"""RF-DETR. It runs in a process of its own, with transformers 5."""

import torch

from .common import recipe
from .detection import as_boxes, calibrate_scores, calibration_batch, candidates, randomize_zero_weights, stable_cases

# The default of `predict`.
THRESHOLD = 0.5
SIDE = 128


@recipe("detection")
def rf_detr(folder):
    # It compiles its loss functions on import, with a function that this PyTorch no longer has.
    torch.jit.script = lambda function: function
    import rfdetr

    torch.manual_seed(1)
    options = {"resolution": SIDE, "positional_encoding_size": SIDE // 16, "num_queries": 20, "num_select": 20, "group_detr": 1}
    model = rfdetr.RFDETRNano(pretrain_weights=None, num_classes=3, device="cpu", **options)
    network = model.model.model.eval()
    randomize_zero_weights(network)
    calibrate_scores([network.class_embed], lambda: network((calibration_batch(SIDE) - 0.45) / 0.225), THRESHOLD, 0.08)
    # Training pushes the last slot, the background, far down.
    network.class_embed.bias.data[-1] = -20

    def detect(image, threshold):
        found = model.predict(image, threshold=threshold)
        return as_boxes(found.xyxy, found.confidence, found.class_id)

    cases = stable_cases(detect, THRESHOLD, candidates())
    model.export(output_dir=str(folder), verbose=False)
    return cases
