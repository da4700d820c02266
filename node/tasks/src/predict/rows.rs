//! The keys of `[predict]` with their defaults and meanings, for the sample file and `lineside models check`.

use lineside_node_repository::settings::effective::{Row, Section, float, floats, open, row, written};

use crate::predict::settings::{Predict, Verdict};

pub(super) fn sections(predict: Option<&Predict>) -> Vec<Section> {
    let verdict = predict.and_then(|predict| predict.verdict.as_ref());
    vec![
        Section {
            name: "predict",
            is_there: predict.is_some(),
            about: "An image in, labels or boxes out.",
            rows: self::predict(predict.unwrap_or(&Predict::default())),
        },
        Section {
            name: "predict.verdict",
            is_there: verdict.is_some(),
            about: "The verdict. The top label decides it, or with boxes, any box.",
            rows: self::verdict(verdict.unwrap_or(&Verdict::default())),
        },
    ]
}

/// Its rows in the order of the work: image, elements, scores, boxes.
fn predict(predict: &Predict) -> Vec<Row> {
    let Predict {
        input,
        size,
        resize,
        resize_short,
        pad,
        filter,
        layout,
        channels,
        scale,
        mean,
        std,
        output: _,
        labels: _,
        labels_file: _,
        softmax: _,
        top_k: _,
        threshold: _,
        boxes: _,
        further: _,
        boxes_output: _,
        scores_output: _,
        classes_output: _,
        coordinates: _,
        nms: _,
        max_boxes: _,
        verdict: _,
    } = predict;
    let mut rows = vec![
        open(
            "input",
            written(input),
            "the only one",
            "\"image\"",
            "The image input. The model must have no other.",
        ),
        open(
            "size",
            written(size),
            "from the model, where fixed",
            "[224, 224]",
            "Input `[width, height]`, 1 to 4096 each.",
        ),
        open(
            "resize",
            written(resize),
            "\"stretch\", or as the export of a YOLO says",
            "\"fit\"",
            "`\"stretch\"`, `\"fit\"` (letterbox) or `\"crop\"` (centre crop).",
        ),
        open(
            "resize_short",
            written(resize_short),
            "the shortest that fills size",
            "256",
            "With `crop`, the short side before cropping, such as 256 for 224.",
        ),
        open("pad", written(pad), "[114, 114, 114]", "[0, 0, 0]", "With `fit`, the RGB padding colour."),
        open(
            "filter",
            written(filter),
            "\"bilinear\"; \"linear\" for boxes",
            "\"bicubic\"",
            "`\"bilinear\"` or `\"bicubic\"` (Pillow, torchvision), `\"linear\"` (OpenCV), or `\"nearest\"`.",
        ),
        open(
            "layout",
            written(layout),
            "from the model's shape, else \"nchw\"",
            "\"nhwc\"",
            "`\"nchw\"` or `\"nhwc\"`. The batch dimension must be 1, dynamic or absent.",
        ),
        open(
            "channels",
            written(channels),
            "\"gray\" for one channel, else \"rgb\"",
            "\"bgr\"",
            "`\"rgb\"`, `\"bgr\"` or `\"gray\"` (ITU-R BT.601).",
        ),
        open(
            "scale",
            scale.and_then(float),
            "1/255",
            "1.0",
            "Each element is (pixel x `scale` - `mean`) / `std`, for pixels from 0 to 255.",
        ),
        open(
            "mean",
            mean.as_deref().and_then(floats),
            "[0]",
            "[0.485, 0.456, 0.406]",
            "One value, or one per channel in the order of `channels`.",
        ),
        open(
            "std",
            std.as_deref().and_then(floats),
            "[1]",
            "[0.229, 0.224, 0.225]",
            "Like `mean`, but not 0.",
        ),
    ];
    rows.extend(answers(predict));
    rows
}

/// The rows of what a model's outputs are.
fn answers(predict: &Predict) -> Vec<Row> {
    vec![
        open(
            "output",
            written(&predict.output),
            "the only one",
            "\"scores\"",
            "The output with scores or boxes.",
        ),
        row(
            "labels",
            &predict.labels,
            "Up to 100,000 names of 100 characters, in score order. Also used for `classification`.",
        ),
        open(
            "labels_file",
            written(&predict.labels_file),
            "none",
            "\"labels.txt\"",
            "The same as a file of up to 1 MiB, one name per line.",
        ),
        row("softmax", predict.softmax, "Apply softmax, for outputs that are logits."),
        row("top_k", predict.top_k, "Maximum labels in a response, 1 to 1000."),
        open(
            "threshold",
            predict.threshold.and_then(float),
            "none; 0.25 for boxes",
            "0.5",
            "Omit lower scores.",
        ),
        open(
            "boxes",
            written(predict.boxes),
            "none: the model classifies",
            "\"yolo\"",
            "`\"yolo\"` (inferred), `\"yolov8\"`, `\"yolov5\"`, `\"end2end\"`, or `\"xyxy\"` for separate \
             outputs. See docs/guides/images.md#yolo-detectors.",
        ),
        open(
            "boxes_output",
            written(&predict.boxes_output),
            "none (required for xyxy)",
            "\"boxes\"",
            "Corners `[n, 4]`: left, top, right, bottom.",
        ),
        open(
            "scores_output",
            written(&predict.scores_output),
            "none (required for xyxy)",
            "\"scores\"",
            "Scores `[n]` or `[n, labels]`.",
        ),
        open(
            "classes_output",
            written(&predict.classes_output),
            "the best of the scores",
            "\"labels\"",
            "Label indices `[n]`.",
        ),
        row(
            "coordinates",
            predict.coordinates,
            "`\"pixels\"` of the model's input, or `\"relative\"` to its size.",
        ),
        open(
            "nms",
            predict.nms.and_then(float),
            "0.45 for yolov8 and yolov5, else none",
            "0.5",
            "IoU threshold for non-maximum suppression, per label.",
        ),
        row("max_boxes", predict.max_boxes, "Maximum boxes in a response, 1 to 1000."),
    ]
}

fn verdict(Verdict { ok, min_score, pass, fail }: &Verdict) -> Vec<Row> {
    vec![
        open(
            "ok",
            Some(ok).filter(|ok| !ok.is_empty()).and_then(written),
            "none (required, except for boxes)",
            "[\"good\"]",
            "Labels that pass.",
        ),
        open(
            "min_score",
            min_score.and_then(float),
            "none; threshold for boxes",
            "0.8",
            "Score that the top label needs to pass, or that a box needs to count.",
        ),
        row("pass", pass, "Verdict for a good part: 1 to 32 ASCII characters, without spaces."),
        row("fail", fail, "Verdict for all other parts."),
    ]
}
