"""Makes detectors with random weights fit for comparing: a few boxes an image, none of them decided by rounding."""

import itertools

import numpy
import torch
from PIL import Image
from references import Comparison

from .common import photo

BOXES_MIN = 2
BOXES_MAX = 40
CANDIDATES_MAX = 400
# Twice the tolerance of a score.
THRESHOLD_MARGIN = 0.01


def candidates(scale=1.0):
    """Photographs of odd sizes."""
    random = numpy.random.default_rng(1)
    for name in itertools.islice(itertools.cycle(["astronaut", "coffee", "chelsea", "rocket"]), CANDIDATES_MAX):
        yield photo(name, *(int(side * scale) | 1 for side in random.integers(170, 480, 2)))


def calibration_batch(side):
    images = [photo(name, side, side) for name in ["astronaut", "coffee", "chelsea", "rocket"]]
    return torch.tensor(numpy.stack(images)).permute(0, 3, 1, 2) / 255


@torch.no_grad()
def calibrate_batch_norm(network, run):
    """Without statistics the signal dies out. With a small gain the activations are almost linear, and do not amplify noise."""
    for layer in network.modules():
        if isinstance(layer, torch.nn.Conv2d) and layer.stride != (1, 1):
            # Averaging while downsampling makes features of shapes, and not of single pixels.
            layer.weight.copy_(layer.weight.mean((2, 3), keepdim=True) * layer.kernel_size[0])
    layers = [layer for layer in network.eval().modules() if isinstance(layer, torch.nn.BatchNorm2d)]
    for layer in layers:
        layer.weight.fill_(0.2)
        layer.momentum = 1.0
        layer.train()
    run()
    network.eval()


@torch.no_grad()
def calibrate_scores(layers, run, threshold, share):
    """Rescales the layers that give class logits, so that about `share` of the scores pass the threshold."""
    outputs = {}
    hooks = [layer.register_forward_hook(lambda layer, _, output: outputs.update({layer: output.clone()})) for layer in layers]
    run()
    for hook in hooks:
        hook.remove()
    standardized = []
    for layer, output in outputs.items():
        logits = (output.movedim(1, -1) if isinstance(layer, torch.nn.Conv2d) else output).flatten(0, -2)
        mean, deviation = logits.mean(0), logits.std(0)
        layer.weight.movedim(0, -1).div_(deviation)
        layer.bias.sub_(mean).div_(deviation)
        standardized.append((logits - mean) / deviation)
    shift = torch.logit(torch.tensor(threshold)) - torch.cat(standardized).quantile(1 - share)
    for layer in outputs:
        layer.bias.add_(shift)


@torch.no_grad()
def randomize_zero_weights(network, deviation=0.02):
    """Box heads begin at zero, which would give every query its anchor."""
    for layer in network.modules():
        if isinstance(layer, torch.nn.Linear) and not layer.weight.any():
            layer.weight.normal_(std=deviation)


def with_noise(image):
    """Differs as two implementations of one resize filter do: OpenCV's fixed point is lower in about one pixel of eight."""
    pixels = numpy.array(image)
    noise = numpy.random.default_rng(2).choice([-1, 0, 1], pixels.shape, p=[0.17, 0.79, 0.04])
    return Image.fromarray((pixels + noise).clip(0, 255).astype(numpy.uint8))


def is_stable(detect, image, threshold):
    boxes = detect(image, threshold - THRESHOLD_MARGIN)
    if not BOXES_MIN <= len(boxes) <= BOXES_MAX or min(box["score"] for box in boxes) < threshold + THRESHOLD_MARGIN:
        return False
    if any(right - left < 1 or bottom - top < 1 for left, top, right, bottom in (box["box"] for box in boxes)):
        return False
    try:
        Comparison("noise", share=0.6).boxes(detect(with_noise(image), threshold), boxes)
    except AssertionError:
        return False
    return True


def stable_cases(detect, threshold, images, count=3):
    """`detect(image, threshold)` gives the library's boxes, and `threshold` is its default."""
    chosen = list(itertools.islice((image for image in images if is_stable(detect, image, threshold)), count))
    assert len(chosen) == count, f"only {len(chosen)} images have stable boxes: try another seed or share"
    return [{"image": image, "expected": {"boxes": detect(image, threshold)}} for image in chosen]


def as_boxes(corners, scores, indexes, names=None):
    corners = numpy.asarray(corners)
    return [
        ({"label": names[int(index)]} if names else {}) | {"index": int(index), "score": float(score), "box": box.tolist()}
        for box, score, index in zip(corners, scores, indexes, strict=True)
    ]
