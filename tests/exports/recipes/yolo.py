"""Ultralytics. Its exports are under the AGPL, so the committed models are graphs of our own that emit fixed tensors."""

import shutil

import cv2
import numpy
import onnx
import torch
import ultralytics
from onnx import helper, numpy_helper
from ultralytics.nn.tasks import yaml_model_load
from ultralytics.utils import YAML, ops

from .common import photos, ranked, recipe, small_photos
from .detection import (
    as_boxes,
    calibrate_batch_norm,
    calibrate_scores,
    calibration_batch,
    candidates,
    randomize_zero_weights,
    stable_cases,
)

NAMES = {0: "pore", 1: "crack", 2: "spatter"}
SIDE = 256
# The default of `predict`.
THRESHOLD = 0.25
FIXED_SIDE = 64
# The cells of strides 8, 16 and 32.
FIXED_ANCHORS = 84


def untrained(architecture, family=ultralytics.YOLO, head_arguments=()):
    torch.manual_seed(1)
    config = yaml_model_load(architecture) | {"nc": len(NAMES)}
    config["head"][-1][-1] += head_arguments
    YAML.save("untrained.yaml", config)
    model = family("untrained.yaml")
    model.model.names = NAMES
    calibrate_batch_norm(model.model, runner(model))
    return model


def runner(model):
    return lambda: model.model(calibration_batch(SIDE))


def export(model, folder, **options):
    """Returns the export, loaded by Ultralytics as its users run it."""
    file = shutil.move(model.export(format="onnx", imgsz=SIDE, **options), folder / "best.onnx")
    return type(model)(str(file))


def outlines(mask, image):
    """`Masks.xy` joins the parts of a mask with lines. These are the same outlines, apart."""
    contours = cv2.findContours(mask.byte().numpy(), cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_SIMPLE)[0]
    parts = [contour.reshape(-1, 2).astype("float32") for contour in sorted(contours, key=cv2.contourArea, reverse=True)]
    return [ops.scale_coords(mask.shape, part, image.size[::-1]).tolist() for part in parts]


def detector(model, model_side=SIDE):
    """Without `imgsz`, Ultralytics runs a dynamic export at 640 pixels, whatever it was trained and exported for."""

    def detect(image, threshold):
        [result] = model.predict(image, conf=threshold, imgsz=model_side)
        found = result.boxes if result.obb is None else result.obb
        boxes = as_boxes(found.xyxy, found.conf, found.cls, result.names)
        for index, box in enumerate(boxes):
            if result.masks is not None:
                box["polygons"] = outlines(result.masks.data[index], image)
            if result.keypoints is not None:
                box["keypoints"] = result.keypoints.data[index].tolist()
            if result.obb is not None:
                x, y, width, height, angle = found.xywhr[index].tolist()
                corners = found.xyxyxyxy[index].tolist()
                box["rotated"] = {"center": [x, y], "size": [width, height], "angle": angle, "corners": corners}
        return boxes

    return detect


@torch.no_grad()
def yolo(architecture, folder, **options):
    model = untrained(architecture)
    head = model.model.model[-1]
    for branch in [*head.cv2, *(getattr(head, "one2one_cv2", None) or [])]:
        branch[-1].weight.mul_(4)
        if head.reg_max > 1:
            # Boxes of a few cells, which overlap enough for NMS to matter.
            branch[-1].bias.copy_(-0.3 * torch.arange(head.reg_max).repeat(4))
        else:
            # These are the distances themselves. Training makes them positive, and inverted boxes are rejected.
            branch[-1].weight.mul_(0.002)
            branch[-1].bias.fill_(2)
    if hasattr(head, "cv4"):
        # Mask coefficients, keypoints or angles that vary.
        calibrate_scores([branch[-1] for branch in head.cv4], runner(model), 0.5, 0.5)
    for branches in filter(None, [head.cv3, getattr(head, "one2one_cv3", None)]):
        head.end2end = branches is not head.cv3
        calibrate_scores([branch[-1] for branch in branches], runner(model), THRESHOLD, 0.004)
    return stable_cases(detector(export(model, folder, **options)), THRESHOLD, candidates())


@recipe("detection")
def yolo11_detect(folder):
    return yolo("yolo11n.yaml", folder)


@recipe("detection")
def yolo11_dynamic(folder):
    return yolo("yolo11n.yaml", folder, dynamic=True)


@recipe("detection")
def yolo26_end2end(folder):
    return yolo("yolo26n.yaml", folder, nms=False)


@recipe("segmentation")
def yolo11_segment(folder):
    return yolo("yolo11n-seg.yaml", folder)


@recipe("pose")
def yolo11_pose(folder):
    return yolo("yolo11n-pose.yaml", folder)


@recipe("rotated boxes")
def yolo11_obb(folder):
    return yolo("yolo11n-obb.yaml", folder)


@recipe("image classes")
def yolo11_classify(folder):
    model = untrained("yolo11n-cls.yaml")
    calibrate_scores([model.model.model[-1].linear], runner(model), 0.5, 0.5)
    exported = export(model, folder)
    scores = lambda image: exported.predict(image)[0].probs.data.tolist()
    return [{"image": image, "expected": {"labels": ranked(scores(image), NAMES)}} for image in photos()]


@recipe("detection")
def ultralytics_rt_detr(folder):
    # Width, queries, points, heads, layers and feed-forward width of a small decoder.
    model = untrained("yolov8n-rtdetr.yaml", ultralytics.RTDETR, [64, 300, 4, 4, 2, 128])
    randomize_zero_weights(model.model, 0.1)
    calibrate_scores([model.model.model[-1].dec_score_head[-1]], runner(model), THRESHOLD, 0.006)
    return stable_cases(detector(export(model, folder)), THRESHOLD, candidates())


def fixed_rows(random):
    """Centre, size and class scores of each anchor. Pairs of boxes overlap by more or less than NMS allows."""
    rows = numpy.zeros((FIXED_ANCHORS, 4 + len(NAMES)))
    rows[:, :2], rows[:, 2:4] = random.uniform(22, 42, (FIXED_ANCHORS, 2)), random.uniform(10, 24, (FIXED_ANCHORS, 2))
    rows[:, 4:] = random.uniform(0, 0.1, (FIXED_ANCHORS, len(NAMES)))
    for pair, shift in enumerate([0.05, 0.28, 0.6]):
        first, second = rows[2 * pair], rows[2 * pair + 1]
        second[:4] = first[:4] + [shift * first[2], 0, 0, 0]
        first[4 + pair], second[4 + pair] = 0.9 - 0.1 * pair, 0.5 - 0.1 * pair
    return rows


def fixed(folder, task, columns, prototypes=None, **metadata):
    rows = numpy.hstack([fixed_rows(numpy.random.default_rng(1)), columns])
    outputs = {"output0": rows.T[None]} | ({} if prototypes is None else {"output1": prototypes[None]})
    describe = lambda name, shape: helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, shape)
    graph = helper.make_graph(
        [helper.make_node("Identity", [f"fixed_{name}"], [name]) for name in outputs],
        task,
        [describe("images", [1, 3, FIXED_SIDE, FIXED_SIDE])],
        [describe(name, array.shape) for name, array in outputs.items()],
        [numpy_helper.from_array(array.astype("float32"), f"fixed_{name}") for name, array in outputs.items()],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    metadata |= {"task": task, "stride": 32, "batch": 1, "channels": 3, "imgsz": [FIXED_SIDE] * 2, "names": NAMES}
    # A server recognises the format by the author.
    metadata |= {"author": "Ultralytics", "description": "Fixed tensors in the format of Ultralytics, which did not make it"}
    helper.set_model_props(model, {key: str(value) for key, value in metadata.items()})
    onnx.save(model, folder / "model.onnx")
    detect = detector(ultralytics.YOLO(str(folder / "model.onnx"), task=task), FIXED_SIDE)
    return [{"image": image, "expected": {"boxes": detect(image, THRESHOLD)}} for image in small_photos()]


@recipe("detection", committed=True)
def yolo_boxes(folder):
    return fixed(folder, "detect", numpy.zeros((FIXED_ANCHORS, 0)))


@recipe("segmentation", committed=True)
def yolo_polygons(folder):
    random = numpy.random.default_rng(2)
    y, x = numpy.mgrid[: FIXED_SIDE // 4, : FIXED_SIDE // 4]
    waves = numpy.array([numpy.sin(a * x + b * y + 9 * phase) for a, b, phase in random.uniform(-0.7, 0.7, (32, 3))])
    return fixed(folder, "segment", random.normal(size=(FIXED_ANCHORS, 32)), waves)


@recipe("pose", committed=True)
def yolo_keypoints(folder):
    points = numpy.random.default_rng(2).uniform([16, 16, 0], [48, 48, 1], (FIXED_ANCHORS, 4, 3))
    return fixed(folder, "pose", points.reshape(FIXED_ANCHORS, -1), kpt_shape=[4, 3])


@recipe("rotated boxes", committed=True)
def yolo_rotated(folder):
    return fixed(folder, "obb", numpy.random.default_rng(2).uniform(-0.7, 2.3, (FIXED_ANCHORS // 2, 1)).repeat(2, axis=0))
