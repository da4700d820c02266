//! The section `[predict]` of a settings file.

use serde::{Deserialize, Serialize};

/// The section `[predict]`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Predict {
    /// The input that takes the image. Default: the only one.
    pub(crate) input: Option<String>,
    /// `[width, height]` of the input in pixels. Default: from the model, where it is fixed.
    pub(crate) size: Option<[u32; 2]>,
    /// How an image of another size is brought to `size`. Default: [`Resize::Stretch`].
    pub(crate) resize: Option<Resize>,
    /// With `resize = "crop"`: length of the image's short side before `size` is cut out of its middle. Default: the
    /// shortest that fills `size`.
    pub(crate) resize_short: Option<u32>,
    /// With `resize = "fit"`: the colour of the bars, red, green, blue of 0 to 255. Default: `[114, 114, 114]`.
    pub(crate) pad: Option<[u8; 3]>,
    /// How pixels in between are found. Default: as models of this kind are trained, which is [`Filter::Linear`] for boxes,
    /// else [`Filter::Bilinear`].
    pub(crate) filter: Option<Filter>,
    /// Order of the input's dimensions. Default: as the model's shape says, else `nchw`.
    pub(crate) layout: Option<Layout>,
    /// Which channels, in which order. Default: `gray` for a model of one channel, else `rgb`.
    pub(crate) channels: Option<Channels>,
    /// A pixel's value of 0 to 255 is multiplied by this, then `mean` is taken off and it is divided by `std`. Default:
    /// 1/255; a model that takes UINT8 gets the values as they are.
    pub(crate) scale: Option<f32>,
    /// One for all channels, or one for each, in the order of `channels`. Default: 0.
    pub(crate) mean: Option<Vec<f32>>,
    /// Divides the values, one number for each channel. Default: 1.
    pub(crate) std: Option<Vec<f32>>,
    /// The output with a score per label, or the one of boxes. Default: the only one.
    pub(crate) output: Option<String>,
    /// The labels, in the order of the scores.
    pub(crate) labels: Vec<String>,
    /// A file with the labels, one a line.
    pub(crate) labels_file: Option<String>,
    /// Whether the output holds logits, which softmax turns into shares of 1.
    pub(crate) softmax: bool,
    /// Most labels in an answer, best first. A request can ask for another number.
    pub(crate) top_k: u32,
    /// Labels and boxes of a lower score are left out. A request can ask for another. Default: none for labels, 0.25
    /// for boxes.
    pub(crate) threshold: Option<f32>,
    /// The model finds boxes, in this form.
    pub(crate) boxes: Option<BoxForm>,
    /// Numbers of a box behind those that are read, where the file says how many.
    #[serde(skip)]
    pub(crate) further: Option<usize>,
    /// With `boxes = "xyxy"`: the output of corners, `[n, 4]`.
    pub(crate) boxes_output: Option<String>,
    /// Likewise: the output of scores, `[n]`, or `[n, labels]`.
    pub(crate) scores_output: Option<String>,
    /// Likewise: the output of the labels' indices, `[n]`. Default: the best of the scores.
    pub(crate) classes_output: Option<String>,
    /// What the boxes are measured in.
    pub(crate) coordinates: Coordinates,
    /// Of two boxes of one label that share more than this of their union, the better one stays. Default: 0.45 for
    /// `yolov8` and `yolov5`; no box is dropped for the others, which have done it.
    pub(crate) nms: Option<f32>,
    /// Most boxes in an answer, best first.
    pub(crate) max_boxes: u32,
    /// How the answer becomes one word. Default: it has none.
    pub(crate) verdict: Option<Verdict>,
}

impl Default for Predict {
    fn default() -> Self {
        Self {
            input: None,
            size: None,
            resize: None,
            resize_short: None,
            pad: None,
            filter: None,
            layout: None,
            channels: None,
            scale: None,
            mean: None,
            std: None,
            output: None,
            labels: Vec::new(),
            labels_file: None,
            softmax: false,
            top_k: 5,
            threshold: None,
            boxes: None,
            further: None,
            boxes_output: None,
            scores_output: None,
            classes_output: None,
            coordinates: Coordinates::Pixels,
            nms: None,
            max_boxes: 100,
            verdict: None,
        }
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
}

/// How pixels in between are found. When an image is made smaller, all of its pixels count, but for [`Filter::Linear`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Filter {
    /// The nearest one as it is.
    Nearest,
    /// Straight lines between neighbours.
    Bilinear,
    /// Straight lines between the two nearest, however much smaller the image becomes: what OpenCV calls linear.
    Linear,
    /// Curves through four neighbours.
    Bicubic,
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
    /// One output, as an export of YOLO has it: which of the three below, its shape and the labels tell.
    Yolo,
    /// Centre, width, height, a score per label: `[1, 4 + labels, n]`, or `[1, n, 4 + labels]`.
    YoloV8,
    /// The same with a score of there being anything before those of the labels: `[1, n, 5 + labels]`.
    YoloV5,
    /// Corners, score, index of the label: `[1, n, 6]`.
    End2End,
    /// Separate outputs: corners, scores, indices of labels.
    Xyxy,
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

/// The section `[predict.verdict]`: the best label decides; with boxes, any box does.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Verdict {
    /// The labels that mean `pass`. With boxes, none means that every box is a fault.
    pub(crate) ok: Vec<String>,
    /// Score that the best label needs for `pass`; with boxes, score from which a box counts. Default: 0, and with
    /// boxes `threshold`.
    pub(crate) min_score: Option<f32>,
    /// The word for a good part.
    pub(crate) pass: String,
    /// The word for all others.
    pub(crate) fail: String,
}

impl Default for Verdict {
    fn default() -> Self {
        Self { ok: Vec::new(), min_score: None, pass: "OK".to_owned(), fail: "NOK".to_owned() }
    }
}
