//! The model's inputs: checked against the settings at load, and filled from an image for each request.

use bytes::Bytes;
use lineside_node_repository::settings::SettingError;
use lineside_node_runtime::backend::RunError;
use lineside_wire::{Datatype, Limits, Tensor, TensorSpec};

use super::{
    geometry::{Geometry, INPUT_SIDE_MAX, Placement},
    pixels::Elements,
    raster::Raster,
    resample::{interpolate, resample},
    settings::{Channels, CropRounding, Filter, Layout, Predict, Resize},
};
use crate::{
    error::TaskError,
    fitting::{ModelContext, names, position},
};

/// DETR's input that is 1 where the image is not padding.
const PIXEL_MASK: &str = "pixel_mask";

/// RT-DETR's input with the width and height that it scales its boxes to.
pub(super) const TARGET_SIZES: &str = "orig_target_sizes";

/// The default padding: the gray that detectors are trained with.
const PAD: [u8; 3] = [114; 3];

/// anomalib's default size, for an input that leaves it open.
const ANOMALY_SIZE: [u32; 2] = [256; 2];

/// How an image becomes the model's inputs.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) geometry: Geometry,
    /// Whether neither the settings nor the graph have a size: see [`Self::adopt_size`].
    pub(super) is_size_guessed: bool,
    pub(super) filter: Filter,
    pub(super) pad: [u8; 3],
    pub(super) elements: Elements,
    /// All inputs of the model, in its order.
    specs: Vec<TensorSpec>,
    /// The index of the one that takes the image.
    image: usize,
    /// Whether several images can be the rows of one run, as far as the shapes tell.
    pub(super) has_rows: bool,
}

impl Input {
    /// # Errors
    /// The model takes no image, or a key does not fit its input.
    pub(super) fn new(settings: &Predict, model: ModelContext<'_>) -> Result<Self, SettingError> {
        let specs = &model.signature.inputs;
        let image = image_input(settings, specs)?;
        let spec = &specs[image];
        let (layout, depth, fixed) = dimensions(spec, settings.layout);
        let channels = settings.channels.unwrap_or(if depth == 1 { Channels::Gray } else { Channels::Rgb });
        let count = channels.count();
        if depth >= 0 && depth != count as i64 {
            let shape = &spec.shape;
            let reason =
                format!("{channels:?} has {count}, but the input's shape is {shape:?}, read as {layout:?}");
            return Err(SettingError::new("predict.channels", reason));
        }
        let is_size_guessed = settings.is_anomaly()
            && settings.size.is_none()
            && settings.resize.is_none_or(|resize| resize == Resize::Stretch)
            && fixed == [None; 2];
        let size = settings.size.or(is_size_guessed.then_some(ANOMALY_SIZE));
        let geometry = geometry(settings, size, fixed, count * spec.datatype.width().unwrap_or(4))?;
        // Detectors are trained on OpenCV's resizing, classifiers on Pillow's.
        let filter = if settings.boxes.is_some() { Filter::Linear } else { Filter::Bilinear };
        let has_rows = spec.shape.len() == 4 && specs.iter().all(|spec| spec.shape.first() == Some(&-1));
        Ok(Self {
            has_rows,
            geometry,
            is_size_guessed,
            filter: settings.filter.unwrap_or(filter),
            pad: settings.pad.unwrap_or(PAD),
            elements: elements(settings, spec.datatype, layout, channels)?,
            specs: specs.clone(),
            image,
        })
    }

    pub(super) fn is_gray(&self) -> bool {
        self.elements.channels == Channels::Gray
    }

    /// Replaces a guessed size by that of the heat map, which is the size of training. Warns if they differ.
    pub(super) fn adopt_size(&mut self, size: [u32; 2]) -> Option<String> {
        let is_valid = size.iter().all(|side| (1..=INPUT_SIDE_MAX).contains(side));
        (self.is_size_guessed && is_valid && size != self.geometry.size).then(|| {
            self.geometry.size = size;
            format!(
                "images are resized to the size of the heat map: confirm it with size = {size:?} in [predict]"
            )
        })
    }

    /// The model's inputs for an image, which is resized on at most `threads` threads.
    pub(super) fn tensors(
        &self,
        image: &Raster<'_>,
        threads: usize,
    ) -> Result<(Vec<Tensor>, Placement), TaskError> {
        let placement = self.geometry.place([image.width, image.height]);
        let [width, height] = placement.input().map(u64::from);
        let tensor = |(index, spec): (usize, &TensorSpec)| {
            let (dims, bytes) = if index == self.image {
                let channels = self.elements.channels.count() as u64;
                let dims = match self.elements.layout {
                    Layout::Nchw => [1, channels, height, width],
                    Layout::Nhwc => [1, height, width, channels],
                };
                let bytes = if self.filter == Filter::Float && spec.datatype != Datatype::Uint8 {
                    self.elements.of_floats(&interpolate(image, &placement, self.pad))
                } else {
                    self.elements.of(&resample(image, &placement, self.filter, self.pad, threads))
                };
                (dims[usize::from(spec.shape.len() == 3)..].to_vec(), bytes)
            } else if spec.name == PIXEL_MASK {
                // Some exports fix the mask's size. The model resizes it to its feature map.
                let side = |axis: usize, open| u64::try_from(spec.shape[axis]).unwrap_or(open);
                let (rows, columns) = (side(1, height), side(2, width));
                (vec![1, rows, columns], 1_i64.to_le_bytes().repeat((rows * columns) as usize))
            } else {
                // With the input's size, the boxes come in its pixels, like any other detector's.
                (vec![1, 2], [width, height].map(u64::to_le_bytes).concat())
            };
            Tensor::new(spec.name.clone(), spec.datatype, dims, Bytes::from(bytes)).map_err(RunError::from)
        };
        Ok((self.specs.iter().enumerate().map(tensor).collect::<Result<_, _>>()?, placement))
    }
}

/// Whether an input is filled from the image's size alone.
fn is_auxiliary(spec: &TensorSpec) -> bool {
    let side_max = i64::from(INPUT_SIDE_MAX);
    spec.datatype == Datatype::Int64
        && match spec.shape[..] {
            [-1 | 1, rows, columns] => spec.name == PIXEL_MASK && rows.max(columns) <= side_max,
            [-1 | 1, -1 | 2] => spec.name == TARGET_SIZES,
            _ => false,
        }
}

fn image_input(settings: &Predict, specs: &[TensorSpec]) -> Result<usize, SettingError> {
    const KEY: &str = "predict.input";
    let named = settings.input.as_ref().map(|name| position(specs, name, "input", KEY)).transpose()?;
    let mut others = (0..specs.len()).filter(|index| !is_auxiliary(&specs[*index]));
    let (Some(index), None) = (others.next(), others.next()) else {
        let reason = format!("an image needs one input, but the model has {}: {}", specs.len(), names(specs));
        return Err(SettingError::new(KEY, reason));
    };
    let TensorSpec { name, datatype, shape } = &specs[named.unwrap_or(index)];
    if !matches!(datatype, Datatype::Fp32 | Datatype::Fp16 | Datatype::Uint8) {
        return Err(SettingError::new(
            KEY,
            format!("{name} is {datatype}: an image needs FP32, FP16 or UINT8"),
        ));
    }
    match shape[..] {
        [] | [_, _, _] | [-1 | 1, _, _, _] => Ok(index),
        _ => Err(SettingError::new(
            KEY,
            format!(
                "{name} has the shape {shape:?}: an image needs [1, channels, height, width] or \
                 [1, height, width, channels], also without the leading 1"
            ),
        )),
    }
}

/// An image input's layout, its channels (-1 if open), and its width and height where they are fixed.
pub(super) fn dimensions(spec: &TensorSpec, layout: Option<Layout>) -> (Layout, i64, [Option<u32>; 2]) {
    let inner = match spec.shape[..] {
        [a, b, c] | [_, a, b, c] => [a, b, c],
        _ => [-1; 3],
    };
    let is_channels = |dim: i64| dim == 1 || dim == 3;
    let layout = layout.unwrap_or(match inner {
        [first, _, last] if !is_channels(first) && is_channels(last) => Layout::Nhwc,
        _ => Layout::Nchw,
    });
    let ((Layout::Nchw, [depth, height, width]) | (Layout::Nhwc, [height, width, depth])) = (layout, inner);
    (layout, depth, [width, height].map(|side| u32::try_from(side).ok()))
}

fn geometry(
    settings: &Predict,
    size: Option<[u32; 2]>,
    fixed: [Option<u32>; 2],
    pixel_bytes: usize,
) -> Result<Geometry, SettingError> {
    let resize = settings.resize.unwrap_or(Resize::Stretch);
    let stride = settings.stride.unwrap_or(0);
    let long = settings.resize_long.unwrap_or(INPUT_SIDE_MAX);
    if (resize == Resize::Shortest || stride > 0) && fixed != [None; 2] {
        let key = if resize == Resize::Shortest { "predict.resize" } else { "predict.stride" };
        let reason = "gives each image its own input size, but the model's is fixed: export it with a dynamic \
                      height and width, or set resize = \"stretch\"";
        return Err(SettingError::new(key, reason));
    }
    let (size, largest, key) = if resize == Resize::Shortest {
        const KEY: &str = "predict.resize_short";
        let missing = || SettingError::new(KEY, "is missing: resize = \"shortest\" needs it");
        let short = settings.resize_short.ok_or_else(missing)?;
        ([short; 2], [long, short], KEY)
    } else {
        let size = [
            side(fixed[0], size.map(|size| size[0]), "width")?,
            side(fixed[1], size.map(|size| size[1]), "height")?,
        ];
        (size, size, "predict.size")
    };
    let [width, height] = largest;
    let max = Limits::default().payload_bytes_max;
    if largest.iter().any(|side| !(1..=INPUT_SIDE_MAX).contains(side))
        || u64::from(max) < u64::from(width) * u64::from(height) * pixel_bytes as u64
    {
        let reason =
            format!("{width} x {height} is not 1 to {INPUT_SIDE_MAX} a side and at most {max} bytes");
        return Err(SettingError::new(key, reason));
    }
    let longer = size[0].max(size[1]);
    if settings.resize_short.is_some_and(|short| short < longer) {
        return Err(SettingError::new(
            "predict.resize_short",
            format!("is less than {longer}, which is cropped from it"),
        ));
    }
    if settings.resize_to.is_some_and(|to| to[0] < size[0] || to[1] < size[1]) {
        return Err(SettingError::new(
            "predict.resize_to",
            format!("is less than {size:?}, which is cropped from it"),
        ));
    }
    let rounding = settings.crop_rounding.unwrap_or(CropRounding::Even);
    Ok(Geometry {
        resize,
        size,
        resize_to: settings.resize_to,
        short: settings.resize_short,
        long,
        stride,
        rounding,
    })
}

fn side(fixed: Option<u32>, set: Option<u32>, what: &str) -> Result<u32, SettingError> {
    const KEY: &str = "predict.size";
    match (fixed, set) {
        (Some(fixed), Some(set)) if set != fixed => {
            Err(SettingError::new(KEY, format!("the model's {what} is {fixed}, not {set}")))
        }
        (Some(side), _) | (None, Some(side)) => Ok(side),
        (None, None) => Err(SettingError::new(KEY, format!("is missing: the model's {what} is dynamic"))),
    }
}

fn elements(
    settings: &Predict,
    datatype: Datatype,
    layout: Layout,
    channels: Channels,
) -> Result<Elements, SettingError> {
    let count = channels.count();
    let each = |given: &Option<Vec<f32>>, otherwise: f32, key| match given.as_deref() {
        None => Ok(vec![otherwise; count]),
        Some([]) => Err(SettingError::new(key, "is empty: give one number, or one for each channel")),
        Some(numbers) if !numbers.iter().all(|number| number.is_finite()) => {
            Err(SettingError::new(key, "holds a value that is not a number"))
        }
        Some([one]) => Ok(vec![*one; count]),
        Some(numbers) if numbers.len() == count => Ok(numbers.to_vec()),
        Some(numbers) => {
            Err(SettingError::new(key, format!("has {} numbers for {count} channels", numbers.len())))
        }
    };
    let mean = each(&settings.mean, 0.0, "predict.mean")?;
    let std = each(&settings.std, 1.0, "predict.std")?;
    if std.contains(&0.0) {
        return Err(SettingError::new("predict.std", "must not be 0"));
    }
    if datatype == Datatype::Uint8 {
        let set = [
            (settings.scale.is_some(), "predict.scale"),
            (settings.mean.is_some(), "predict.mean"),
            (settings.std.is_some(), "predict.std"),
        ];
        if let Some((_, key)) = set.into_iter().find(|(set, _)| *set) {
            return Err(SettingError::new(key, "the model takes UINT8: it gets the pixels as they are"));
        }
    }
    let scale = settings.scale.unwrap_or(1.0 / 255.0);
    Ok(Elements { channels, layout, datatype, scale, mean, std })
}
