//! The keys of `[predict]` with their defaults and meanings, for the sample file and `lineside models check`.

use lineside_node_repository::settings::effective::{Row, Section, float, floats, open, row, written};

use crate::{
    predict::{image_check::ImageCheckSettings, settings::Predict},
    verdict::VerdictSettings,
};

pub(super) fn sections(predict: Option<&Predict>) -> Vec<Section> {
    let verdict = predict.and_then(|predict| predict.verdict.as_ref());
    let image_check = predict.and_then(|predict| predict.image_check);
    vec![
        Section {
            name: "predict",
            is_there: predict.is_some(),
            about: "An image in; labels, boxes, an anomaly score or a vector out. \
                    The model's own files supply keys that are not set.",
            rows: self::predict(predict.unwrap_or(&Predict::default())),
        },
        Section {
            name: "predict.verdict",
            is_there: verdict.is_some(),
            about: "The verdict. The top label decides it; with a sigmoid or boxes, any label outside `ok`.",
            rows: self::verdict(verdict.unwrap_or(&VerdictSettings::default())),
        },
        Section {
            name: "predict.image_check",
            is_there: image_check.is_some(),
            about: "Limits for the image, in gray levels. Outside them, a pass becomes an error. \
                    `lineside models limits` finds them.",
            rows: self::image_check(image_check.unwrap_or_default()),
        },
    ]
}

fn predict(predict: &Predict) -> Vec<Row> {
    // A new key does not compile until it is named here, beside its row.
    let Predict {
        use_config: _,
        input: _,
        size: _,
        resize: _,
        resize_short: _,
        resize_long: _,
        resize_to: _,
        crop_rounding: _,
        stride: _,
        pad: _,
        filter: _,
        layout: _,
        channels: _,
        bit_depth: _,
        scale: _,
        mean: _,
        std: _,
        output: _,
        labels: _,
        labels_file: _,
        activation: _,
        softmax: _,
        top_k: _,
        threshold: _,
        boxes: _,
        boxes_output: _,
        scores_output: _,
        classes_output: _,
        background: _,
        coordinates: _,
        clip: _,
        nms: _,
        max_boxes: _,
        masks_output: _,
        polygons: _,
        keypoints: _,
        rotated: _,
        anomaly: _,
        heatmap_output: _,
        embedding: _,
        verdict: _,
        image_check: _,
        warnings: _,
    } = predict;
    [geometry, pixels, scores, boxes, shapes].into_iter().flat_map(|rows| rows(predict)).collect()
}

fn geometry(predict: &Predict) -> Vec<Row> {
    vec![
        row(
            "use_config",
            predict.use_config,
            "Read `config.json` and `preprocessor_config.json`. `false` also confirms a gamma that the metadata states.",
        ),
        open("input", written(&predict.input), "the only one", "\"image\"", "The image input."),
        open(
            "size",
            written(predict.size),
            "from the model, where fixed",
            "[224, 224]",
            "Input `[width, height]`, 1 to 4096 each.",
        ),
        open(
            "resize",
            written(predict.resize),
            "\"stretch\"",
            "\"fit\"",
            "`\"stretch\"`, `\"fit\"` (letterbox), `\"crop\"` (centre crop) or `\"shortest\"` (size varies).",
        ),
        open(
            "resize_short",
            written(predict.resize_short),
            "the shortest that fills size",
            "256",
            "With `crop` or `shortest`, the short side after resizing.",
        ),
        open(
            "resize_long",
            written(predict.resize_long),
            "4096",
            "1333",
            "With `shortest`, the limit of the long side.",
        ),
        open(
            "resize_to",
            written(predict.resize_to),
            "size",
            "[256, 256]",
            "Resize to this size, then crop the centre to `size`.",
        ),
        open(
            "crop_rounding",
            written(predict.crop_rounding),
            "\"even\"",
            "\"down\"",
            "Crop offset: `\"even\"` (torchvision), `\"down\"` (transformers) or `\"none\"`.",
        ),
        open(
            "stride",
            written(predict.stride),
            "0: none",
            "32",
            "`fit` pads only up to a multiple of this; `shortest` rounds down to one.",
        ),
        open(
            "pad",
            written(predict.pad),
            "[114, 114, 114]",
            "[0, 0, 0]",
            "With `fit`, the RGB padding colour.",
        ),
    ]
}

fn pixels(predict: &Predict) -> Vec<Row> {
    vec![
        open(
            "filter",
            written(predict.filter),
            "\"bilinear\"; \"linear\" for boxes",
            "\"bicubic\"",
            "Pillow's `\"nearest\"`, `\"bilinear\"`, `\"bicubic\"`, `\"lanczos\"`, OpenCV's `\"linear\"`, or that without rounding: `\"float\"`.",
        ),
        open(
            "layout",
            written(predict.layout),
            "from the model's shape, else \"nchw\"",
            "\"nhwc\"",
            "`\"nchw\"` or `\"nhwc\"`. The batch dimension must be 1, dynamic or absent.",
        ),
        open(
            "channels",
            written(predict.channels),
            "\"gray\" for one channel, else \"rgb\"",
            "\"bgr\"",
            "`\"rgb\"`, `\"bgr\"` or `\"gray\"` (ITU-R BT.601).",
        ),
        open(
            "bit_depth",
            written(predict.bit_depth),
            "16, and no OK if a file seems to hold fewer",
            "12",
            "The camera's bits in a 16-bit file, 8 to 16. A file with larger values is rejected.",
        ),
        open(
            "scale",
            predict.scale.and_then(float),
            "1/255",
            "1.0",
            "Each element is (pixel x `scale` - `mean`) / `std`, for pixels from 0 to 255. A verdict needs this key \
             or `mean`, unless the exporter's files or the graph tell.",
        ),
        open(
            "mean",
            predict.mean.as_deref().and_then(floats),
            "[0]",
            "[0.485, 0.456, 0.406]",
            "One value, or one per channel in the order of `channels`.",
        ),
        open(
            "std",
            predict.std.as_deref().and_then(floats),
            "[1]",
            "[0.229, 0.224, 0.225]",
            "Like `mean`, but not 0.",
        ),
    ]
}

fn scores(predict: &Predict) -> Vec<Row> {
    vec![
        open(
            "output",
            written(&predict.output),
            "the only one",
            "\"scores\"",
            "The output with the scores, boxes or vector.",
        ),
        row(
            "labels",
            &predict.labels,
            "Up to 100,000 names of 1000 characters, in score order. Also used for `classification`.",
        ),
        open(
            "labels_file",
            written(&predict.labels_file),
            "none",
            "\"labels.txt\"",
            "The same as a file of up to 1 MiB, one name per line.",
        ),
        open(
            "activation",
            written(predict.activation),
            "\"none\"",
            "\"softmax\"",
            "`\"softmax\"`, `\"sigmoid\"` or `\"none\"`. One that the graph ends with is not applied again. Set `\"none\"` to allow box scores outside 0 to 1.",
        ),
        open("softmax", written(predict.softmax), "false", "true", "`true` is `activation = \"softmax\"`."),
        row("top_k", predict.top_k, "Maximum labels in a response, 1 to 1000."),
        open(
            "threshold",
            predict.threshold.and_then(float),
            "none; 0.25 for boxes; 0.5 for anomalies",
            "0.5",
            "Omit lower scores. With `anomaly`, a higher score fails.",
        ),
        open("anomaly", written(predict.anomaly), "false", "true", "`output` is an anomaly score."),
        open(
            "heatmap_output",
            written(&predict.heatmap_output),
            "none",
            "\"anomaly_map\"",
            "With `anomaly`, the score of each pixel.",
        ),
        open(
            "embedding",
            written(predict.embedding),
            "none",
            "\"cls\"",
            "Return a vector: `\"pooled\"` (the output as it is), `\"cls\"` (row 0) or `\"mean\"`.",
        ),
    ]
}

fn boxes(predict: &Predict) -> Vec<Row> {
    vec![
        open(
            "boxes",
            written(predict.boxes),
            "none: the model classifies",
            "\"yolo\"",
            "`\"yolo\"` (inferred), `\"yolov8\"`, `\"yolov5\"`, `\"yolov7\"`, `\"end2end\"`, `\"rtdetr\"`, `\"detr\"`, `\"xyxy\"` or `\"yxyx\"`.",
        ),
        open(
            "boxes_output",
            written(&predict.boxes_output),
            "none (required for xyxy, yxyx and detr)",
            "\"boxes\"",
            "Boxes `[n, 4]`.",
        ),
        open(
            "scores_output",
            written(&predict.scores_output),
            "none (required for xyxy, yxyx and detr)",
            "\"scores\"",
            "Scores `[n]` or `[n, labels]`.",
        ),
        open(
            "classes_output",
            written(&predict.classes_output),
            "the best of the scores",
            "\"labels\"",
            "Label indices `[n]`. With `anomaly`, the model's own decision.",
        ),
        open(
            "background",
            written(predict.background),
            "\"last\" with softmax, else unknown",
            "\"first\"",
            "The score of a box that belongs to no label: `\"first\"` or `\"last\"`. Set it for an RF-DETR.",
        ),
        open(
            "coordinates",
            written(predict.coordinates),
            "\"pixels\"; \"relative\" for detr and rtdetr",
            "\"relative\"",
            "`\"pixels\"` of the model's input, or `\"relative\"` to its size.",
        ),
        open("clip", written(predict.clip), "true", "false", "Clip boxes to the image."),
        open(
            "nms",
            predict.nms.and_then(float),
            "0.45 for yolov8, yolov5 and yolov7, else none",
            "0.5",
            "IoU threshold for non-maximum suppression, per label.",
        ),
        open(
            "max_boxes",
            written(predict.max_boxes),
            "100",
            "300",
            "Maximum boxes in a response, 1 to 1000.",
        ),
    ]
}

fn shapes(predict: &Predict) -> Vec<Row> {
    vec![
        open(
            "masks_output",
            written(&predict.masks_output),
            "a second output of four dimensions",
            "\"output1\"",
            "The mask prototypes of a YOLO segmentation model.",
        ),
        open(
            "polygons",
            written(predict.polygons),
            "true",
            "false",
            "With `masks_output`, return the outlines of each mask.",
        ),
        open(
            "keypoints",
            written(predict.keypoints),
            "none",
            "[17, 3]",
            "Keypoints per box, and values per keypoint: 2, or 3 with a score.",
        ),
        open(
            "rotated",
            written(predict.rotated),
            "false",
            "true",
            "The last value of a box is its angle in radians.",
        ),
    ]
}

fn verdict(VerdictSettings { ok, min_score, pass, fail }: &VerdictSettings) -> Vec<Row> {
    vec![
        open(
            "ok",
            Some(ok).filter(|ok| !ok.is_empty()).and_then(written),
            "none (required, except for boxes and sigmoid)",
            "[\"good\"]",
            "Labels that pass.",
        ),
        open(
            "min_score",
            min_score.and_then(float),
            "none; threshold for boxes; 0.5 for sigmoid",
            "0.8",
            "Score that the top label needs to pass, or that a box or sigmoid label needs to count.",
        ),
        row("pass", pass, "Verdict for a good part: 1 to 32 ASCII characters, without spaces."),
        row("fail", fail, "Verdict for all other parts."),
    ]
}

fn image_check(settings: ImageCheckSettings) -> Vec<Row> {
    let ImageCheckSettings { min_brightness, max_brightness, min_contrast, min_sharpness } = settings;
    let limit =
        |key, value: Option<f32>, example, about| open(key, value.and_then(float), "none", example, about);
    vec![
        limit("min_brightness", min_brightness, "90.0", "Below this mean, the image is too dark."),
        limit("max_brightness", max_brightness, "200.0", "Above this mean, it is too bright."),
        limit("min_contrast", min_contrast, "12.0", "Below this standard deviation, it has no contrast."),
        limit("min_sharpness", min_sharpness, "4.0", "Below this strength of edges, it is out of focus."),
    ]
}
