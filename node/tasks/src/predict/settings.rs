//! The section `[predict]` of a settings file.

use serde::{Deserialize, Serialize};

use super::image_check::ImageCheckSettings;
use crate::scores::Activation;
use crate::verdict::VerdictSettings;

/// The section `[predict]`. `rows.rs` documents each key and its default.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Predict {
    pub(crate) input: Option<String>,
    pub(crate) size: Option<[u32; 2]>,
    pub(crate) resize: Option<Resize>,
    pub(crate) resize_short: Option<u32>,
    pub(crate) resize_long: Option<u32>,
    pub(crate) resize_to: Option<[u32; 2]>,
    pub(crate) crop_rounding: Option<CropRounding>,
    pub(crate) stride: Option<u32>,
    pub(crate) pad: Option<[u8; 3]>,
    pub(crate) filter: Option<Filter>,
    pub(crate) layout: Option<Layout>,
    pub(crate) channels: Option<Channels>,
    pub(crate) bit_depth: Option<u8>,
    pub(crate) scale: Option<f32>,
    pub(crate) mean: Option<Vec<f32>>,
    pub(crate) std: Option<Vec<f32>>,
    pub(crate) output: Option<String>,
    pub(crate) labels: Vec<String>,
    pub(crate) labels_file: Option<String>,
    pub(crate) activation: Option<Activation>,
    pub(crate) softmax: Option<bool>,
    pub(crate) top_k: u32,
    pub(crate) threshold: Option<f32>,
    pub(crate) boxes: Option<BoxForm>,
    pub(crate) boxes_output: Option<String>,
    pub(crate) scores_output: Option<String>,
    pub(crate) classes_output: Option<String>,
    pub(crate) background: Option<Background>,
    pub(crate) coordinates: Option<Coordinates>,
    pub(crate) clip: Option<bool>,
    pub(crate) nms: Option<f32>,
    pub(crate) max_boxes: Option<u32>,
    pub(crate) masks_output: Option<String>,
    pub(crate) polygons: Option<bool>,
    pub(crate) keypoints: Option<[u16; 2]>,
    pub(crate) rotated: Option<bool>,
    pub(crate) anomaly: Option<bool>,
    pub(crate) heatmap_output: Option<String>,
    pub(crate) embedding: Option<Embedding>,
    pub(crate) use_config: bool,
    pub(crate) verdict: Option<VerdictSettings>,
    pub(crate) image_check: Option<ImageCheckSettings>,
    /// Not a key: warnings about defaults that may not suit the model.
    #[serde(skip)]
    pub(crate) warnings: Vec<&'static str>,
}

impl Default for Predict {
    fn default() -> Self {
        Self {
            input: None,
            size: None,
            resize: None,
            resize_short: None,
            resize_long: None,
            resize_to: None,
            crop_rounding: None,
            stride: None,
            pad: None,
            filter: None,
            layout: None,
            channels: None,
            bit_depth: None,
            scale: None,
            mean: None,
            std: None,
            output: None,
            labels: Vec::new(),
            labels_file: None,
            activation: None,
            softmax: None,
            top_k: 5,
            threshold: None,
            boxes: None,
            boxes_output: None,
            scores_output: None,
            classes_output: None,
            background: None,
            coordinates: None,
            clip: None,
            nms: None,
            max_boxes: None,
            masks_output: None,
            polygons: None,
            keypoints: None,
            rotated: None,
            anomaly: None,
            heatmap_output: None,
            embedding: None,
            use_config: true,
            verdict: None,
            image_check: None,
            warnings: Vec::new(),
        }
    }
}

impl Predict {
    pub(super) fn is_anomaly(&self) -> bool {
        self.anomaly == Some(true)
    }

    pub(super) fn has_labels(&self) -> bool {
        !self.labels.is_empty() || self.labels_file.is_some()
    }

    /// Whether a part of the resized image is cut off.
    pub(super) fn crops(&self) -> bool {
        self.resize == Some(Resize::Crop) || self.resize_to.is_some()
    }

    pub(super) fn min_score(&self) -> Option<f32> {
        self.verdict.as_ref()?.min_score
    }

    /// Whether scores are meant as probabilities. A limit outside 0 to 1 was written for raw scores.
    pub(super) fn expects_probabilities(&self) -> bool {
        let mut limits = self.threshold.into_iter().chain(self.min_score());
        self.activation != Some(Activation::None) && limits.all(|limit| (0.0..=1.0).contains(&limit))
    }
}

/// How an image of another size is brought to the input's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Resize {
    /// Without regard to its proportions.
    Stretch,
    /// Whole, with bars of `pad` at two sides.
    Fit,
    /// Filling the input; what stands over is cut off on both sides.
    Crop,
    /// The short side to `resize_short`, in proportion. The input takes the size that results.
    Shortest,
}

/// Where a centre crop begins when the margin is an odd number of pixels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CropRounding {
    /// At the even pixel: torchvision, timm, Ultralytics.
    Even,
    /// At the lower pixel: transformers.
    Down,
    /// Between two pixels, and the resized image's sides are not rounded either.
    None,
}

/// How pixels in between are found. When an image is made smaller, all of its pixels count, but for [`Filter::Linear`]
/// and [`Filter::Float`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Filter {
    /// The nearest one as it is.
    Nearest,
    /// Straight lines between neighbours.
    Bilinear,
    /// Straight lines between the two nearest, however much smaller the image becomes: what OpenCV calls linear.
    Linear,
    /// Like `Linear`, without rounding to 8 bits: PyTorch's bilinear filter on floats, without antialiasing.
    Float,
    /// Curves through four neighbours.
    Bicubic,
    /// A windowed sinc over six neighbours.
    Lanczos,
}

/// Order of an image input's dimensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Layout {
    /// Channel by channel.
    Nchw,
    /// Pixel by pixel.
    Nhwc,
}

/// Which channels, in which order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Channels {
    /// Red, green, blue.
    Rgb,
    /// Blue, green, red.
    Bgr,
    /// Brightness.
    Gray,
}

impl Channels {
    /// The number of channels.
    pub(crate) const fn count(self) -> usize {
        match self {
            Self::Rgb | Self::Bgr => 3,
            Self::Gray => 1,
        }
    }
}

/// How a model gives its boxes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BoxForm {
    /// One output, as an export of YOLO has it: which of those below, its shape and the labels tell.
    Yolo,
    /// Centre, width, height, a score per label: `[1, 4 + labels, n]`, or `[1, n, 4 + labels]`.
    YoloV8,
    /// The same with a score of there being anything before those of the labels: `[1, n, 5 + labels]`.
    YoloV5,
    /// Like `YoloV5`, but a single label's score is the objectness alone.
    YoloV7,
    /// Corners, score, index of the label: `[1, n, 6]`.
    End2End,
    /// Separate outputs: corners, scores, indices of labels.
    Xyxy,
    /// The same in TensorFlow's order: top, left, bottom, right.
    Yxyx,
    /// Separate outputs: centre, width and height `[1, n, 4]`, and logits `[1, n, labels]`.
    Detr,
    /// Centre, width, height, score, index of the label: `[1, n, 6]`.
    RtDetr,
}

impl BoxForm {
    pub(super) const fn is_yolo(self) -> bool {
        matches!(self, Self::Yolo | Self::YoloV8 | Self::YoloV5 | Self::YoloV7 | Self::End2End)
    }

    pub(super) const fn has_separate_outputs(self) -> bool {
        matches!(self, Self::Xyxy | Self::Yxyx | Self::Detr)
    }
}

/// Which of a box's scores belongs to no label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Background {
    First,
    Last,
}

/// How an output becomes an image's vector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Embedding {
    /// The output is the vector.
    Pooled,
    /// Row 0 of `[1, tokens, width]`.
    Cls,
    /// The mean over the tokens of `[1, tokens, width]`, or over the positions of `[1, channels, height, width]`.
    Mean,
}

/// What boxes are measured in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Coordinates {
    /// Pixels of the input.
    Pixels,
    /// Shares of the input's width and height.
    Relative,
}
