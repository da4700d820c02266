//! `preprocessor_config.json` of transformers. The processor's class supplies what the file leaves out.

use lineside_node_repository::{LoadError, clipped};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{IMAGENET_MEAN, IMAGENET_STD, transformers::NAME_CHARS_MAX};
use crate::predict::settings::{Channels, CropRounding, Filter, Predict, Resize};

/// Keys that do not change the pixels of a single image.
const IGNORED: [&str; 17] = [
    "_processor_class",
    "_valid_processor_keys",
    "data_format",
    "default_to_square",
    "device",
    "disable_grouping",
    "do_convert_annotations",
    "do_convert_rgb",
    "do_pad",
    "do_reduce_labels",
    "format",
    "pad_and_return_pixel_mask",
    "processor_class",
    "reduce_labels",
    "return_segmentation_masks",
    "return_tensors",
    "transformers_version",
];

/// Means and standard deviations.
type Statistics = ([f32; 3], [f32; 3]);

const HALF: Statistics = ([0.5; 3], [0.5; 3]);
const IMAGENET: Statistics = (IMAGENET_MEAN, IMAGENET_STD);
const CLIP: Statistics =
    ([0.481_454_66, 0.457_827_5, 0.408_210_73], [0.268_629_54, 0.261_302_6, 0.275_777_1]);

/// ConvNeXt stretches from this size on, and crops below it.
const CONVNEXT_STRETCH_MIN: u32 = 384;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Size {
    /// Width and height.
    Exact([u32; 2]),
    /// The short side, and the limit of the long one.
    Shortest(u32, Option<u32>),
}

/// What a class does beyond resizing, cropping and normalising.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    Plain,
    ConvNext,
    Levit,
    MobileVit,
    EfficientNet,
    Detr,
    Yolos,
    RtDetr,
}

/// The defaults of a processor class.
struct Class {
    variant: Variant,
    size: Size,
    /// The side of the centre crop; `None` for a class without `do_center_crop`.
    crop: Option<u32>,
    filter: Filter,
    statistics: Statistics,
}

impl Class {
    /// By its name without `ImageProcessor`.
    fn named(name: &str) -> Option<Self> {
        use Filter::{Bicubic, Bilinear, Nearest};
        let square = |side| Size::Exact([side; 2]);
        let short = |side| Size::Shortest(side, None);
        let detr = Size::Shortest(800, Some(1333));
        let (variant, size, crop, filter, statistics) = match name {
            "ViT" => (Variant::Plain, square(224), None, Bilinear, HALF),
            "DINOv3ViT" => (Variant::Plain, square(224), None, Bilinear, IMAGENET),
            "Siglip" => (Variant::Plain, square(224), None, Bicubic, HALF),
            "DeiT" | "Beit" => (Variant::Plain, square(256), Some(224), Bicubic, HALF),
            "Bit" | "CLIP" => (Variant::Plain, short(224), Some(224), Bicubic, CLIP),
            "MobileNetV1" | "MobileNetV2" => (Variant::Plain, short(256), Some(224), Bilinear, HALF),
            "ConvNext" => (Variant::ConvNext, short(384), None, Bilinear, HALF),
            "Levit" => (Variant::Levit, short(224), Some(224), Bicubic, IMAGENET),
            "MobileViT" => (Variant::MobileVit, short(224), Some(256), Bilinear, HALF),
            "EfficientNet" => (Variant::EfficientNet, square(346), Some(289), Nearest, HALF),
            "Detr" | "ConditionalDetr" | "DeformableDetr" => (Variant::Detr, detr, None, Bilinear, IMAGENET),
            "Yolos" => (Variant::Yolos, detr, None, Bilinear, IMAGENET),
            "RTDetr" => (Variant::RtDetr, square(640), None, Bilinear, IMAGENET),
            _ => return None,
        };
        Some(Self { variant, size, crop, filter, statistics })
    }

    /// For a file that names no class.
    fn of_model_type(model_type: &str) -> Option<Self> {
        Self::named(match model_type {
            "vit" | "vit_msn" | "swin" | "swinv2" => "ViT",
            "siglip" => "Siglip",
            "deit" => "DeiT",
            "beit" | "data2vec-vision" => "Beit",
            "bit" | "dinov2" | "focalnet" | "clip" => "Bit",
            "mobilenet_v1" | "mobilenet_v2" => "MobileNetV2",
            "convnext" | "convnextv2" | "cvt" | "regnet" | "resnet" => "ConvNext",
            "levit" => "Levit",
            "mobilevit" | "mobilevitv2" => "MobileViT",
            "efficientnet" => "EfficientNet",
            "detr" | "table-transformer" | "conditional_detr" | "deformable_detr" => "Detr",
            "yolos" => "Yolos",
            "rt_detr" => "RTDetr",
            _ => return None,
        })
    }

    /// For a file of no known class that states its size, crop and normalisation.
    fn of_keys(keys: &Map<String, Value>) -> Option<Self> {
        let has = |key: &str| keys.get(key).is_some_and(|value| !value.is_null());
        let is_off = |key: &str| keys.get(key).is_some_and(|value| *value == false);
        let crops = has("do_center_crop") && has("crop_size");
        let is_stated = keys.get("size").is_some_and(Value::is_object)
            && (crops || !has("crop_size"))
            && (is_off("do_normalize") || (has("image_mean") && has("image_std")));
        let plain = Self::named("ViT").filter(|_| is_stated)?;
        // The file's `crop_size` replaces this side.
        Some(Self { crop: crops.then_some(224), ..plain })
    }
}

/// The keys that have not been applied yet.
struct Keys(Map<String, Value>);

impl Keys {
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, LoadError> {
        let value = self.0.remove(key).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| {
            LoadError::Settings(format!("{key}: {}", clipped(&error.to_string(), 2 * NAME_CHARS_MAX)))
        })
    }

    fn flag(&mut self, key: &str, default: bool) -> Result<bool, LoadError> {
        Ok(self.take(key)?.unwrap_or(default))
    }

    /// One number for all channels, or one for each.
    fn per_channel(&mut self, key: &str, default: [f32; 3]) -> Result<Vec<f32>, LoadError> {
        if self.0.get(key).is_some_and(Value::is_number) {
            return Ok(self.take::<f32>(key)?.into_iter().collect());
        }
        Ok(self.take(key)?.unwrap_or_else(|| default.to_vec()))
    }

    /// Older files have one number, which means what the class's default is: a square, or the short side.
    fn size(&mut self, key: &str, default: Size) -> Result<Size, LoadError> {
        let unsupported =
            || format!("this form of {key} is not supported: height and width, or shortest_edge are");
        match self.0.remove(key).unwrap_or_default() {
            Value::Null => Ok(default),
            Value::Object(sides) => {
                let mut sides = Self(sides);
                let exact = (sides.take("width")?, sides.take("height")?);
                let size = match (exact, sides.take("shortest_edge")?, sides.take("longest_edge")?) {
                    ((Some(width), Some(height)), None, None) => Size::Exact([width, height]),
                    ((None, None), Some(short), long) => Size::Shortest(short, long),
                    _ => return Err(LoadError::Settings(unsupported())),
                };
                sides.finish().map(|()| size)
            }
            pair @ Value::Array(_) => {
                let [height, width] =
                    serde_json::from_value(pair).map_err(|_| LoadError::Settings(unsupported()))?;
                Ok(Size::Exact([width, height]))
            }
            number => match (
                serde_json::from_value(number).map_err(|_| LoadError::Settings(unsupported()))?,
                default,
            ) {
                (side, Size::Exact(_)) => Ok(Size::Exact([side; 2])),
                (side, Size::Shortest(_, long)) => Ok(Size::Shortest(side, long)),
            },
        }
    }

    /// Rejects what is left, unless it is turned off.
    fn finish(self) -> Result<(), LoadError> {
        let matters = |(key, value): &(String, Value)| {
            !(value.is_null() || *value == false || IGNORED.contains(&key.as_str()))
        };
        match self.0.into_iter().find(matters) {
            Some((key, _)) => Err(LoadError::Settings(format!(
                "the key {:?} is not supported",
                clipped(&key, NAME_CHARS_MAX)
            ))),
            None => Ok(()),
        }
    }
}

/// # Errors
/// The class, a key or a value is not supported.
pub(super) fn read(file: Map<String, Value>, model_type: Option<&str>) -> Result<Predict, LoadError> {
    let mut keys = Keys(file);
    let class = class(&mut keys, model_type)?;
    let mut settings = geometry(&mut keys, &class)?;
    settings.filter = Some(match keys.take::<u32>("resample")? {
        None => class.filter,
        Some(0) => Filter::Nearest,
        Some(1) => Filter::Lanczos,
        Some(2) => Filter::Bilinear,
        Some(3) => Filter::Bicubic,
        Some(other) => {
            return Err(LoadError::Settings(format!("resample = {other} is not supported: 0 to 3 are")));
        }
    });
    normalisation(&mut keys, &class, &mut settings)?;
    if class.variant == Variant::MobileVit {
        // The library no longer reads this older name.
        keys.0.remove("do_flip_channels");
        settings.channels = keys.flag("do_flip_channel_order", true)?.then_some(Channels::Bgr);
    }
    keys.finish().map(|()| settings)
}

fn class(keys: &mut Keys, model_type: Option<&str>) -> Result<Class, LoadError> {
    let name: Option<String> = keys.take("image_processor_type")?.or(keys.take("feature_extractor_type")?);
    let Some(name) = name else {
        let model_type = model_type.unwrap_or_default();
        return Class::of_model_type(model_type).or_else(|| Class::of_keys(&keys.0)).ok_or_else(|| {
            let model_type = clipped(model_type, NAME_CHARS_MAX);
            LoadError::Settings(format!(
                "it has no image_processor_type, and none is known for the model_type {model_type:?}"
            ))
        });
    };
    let suffixes = ["ImageProcessor", "ImageProcessorFast", "ImageProcessorPil", "FeatureExtractor"];
    let class = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).and_then(Class::named);
    class.ok_or_else(|| {
        LoadError::Settings(format!(
            "the image processor {} is not supported",
            clipped(&name, NAME_CHARS_MAX)
        ))
    })
}

fn geometry(keys: &mut Keys, class: &Class) -> Result<Predict, LoadError> {
    if !keys.flag("do_resize", true)? {
        return Err(LoadError::Settings("do_resize = false is not supported".to_owned()));
    }
    let default = match (class.size, keys.take("max_size")?) {
        (Size::Shortest(short, Some(_)), Some(long)) => Size::Shortest(short, Some(long)),
        (size, _) => size,
    };
    let size = keys.size("size", default)?;
    let crops =
        keys.flag("do_center_crop", class.crop.is_some() && class.variant != Variant::EfficientNet)?;
    let crop = keys.size("crop_size", class.crop.map_or(size, |side| Size::Exact([side; 2])))?;
    let (size, crop) = match (class.variant, size, crop) {
        (Variant::ConvNext, Size::Shortest(side, None), _) => {
            let crop_pct: f64 = keys.take("crop_pct")?.unwrap_or(0.875);
            if side < CONVNEXT_STRETCH_MIN {
                (Size::Shortest((f64::from(side) / crop_pct) as u32, None), Some([side; 2]))
            } else {
                (Size::Exact([side; 2]), None)
            }
        }
        (Variant::Levit, Size::Shortest(side, None), Size::Exact(crop)) => {
            (Size::Shortest((256.0 / 224.0 * f64::from(side)) as u32, None), crops.then_some(crop))
        }
        _ if !crops || (crop == size && matches!(size, Size::Exact(_))) => (size, None),
        (_, _, Size::Exact(crop)) if class.crop.is_some() => (size, Some(crop)),
        // Releases of the library differ in whether they apply it.
        _ => {
            return Err(LoadError::Settings(
                "do_center_crop is not supported with this image processor and crop_size".to_owned(),
            ));
        }
    };
    let base = Predict { size: crop, crop_rounding: Some(CropRounding::Down), ..Predict::default() };
    Ok(match (size, crop) {
        (Size::Exact(size), None) => Predict { resize: Some(Resize::Stretch), size: Some(size), ..base },
        (Size::Exact(size), Some(_)) => {
            Predict { resize: Some(Resize::Stretch), resize_to: Some(size), ..base }
        }
        (Size::Shortest(short, None), Some(_)) => {
            Predict { resize: Some(Resize::Crop), resize_short: Some(short), ..base }
        }
        (Size::Shortest(_, Some(_)), Some(_)) => {
            return Err(LoadError::Settings("longest_edge is not supported with a crop".to_owned()));
        }
        (Size::Shortest(short, long), None) => Predict {
            resize: Some(Resize::Shortest),
            resize_short: Some(short),
            resize_long: long,
            // YOLOS rounds down to whole patches.
            stride: (class.variant == Variant::Yolos).then_some(16),
            ..base
        },
    })
}

fn normalisation(keys: &mut Keys, class: &Class, settings: &mut Predict) -> Result<(), LoadError> {
    let rescales = keys.flag("do_rescale", true)?;
    let factor = keys.take("rescale_factor")?.unwrap_or(1.0 / 255.0);
    let normalises =
        keys.flag("do_normalize", class.variant != Variant::RtDetr)? && class.variant != Variant::MobileVit;
    let image_mean = keys.per_channel("image_mean", class.statistics.0)?;
    let image_std = keys.per_channel("image_std", class.statistics.1)?;
    let (mut mean, mut std) =
        if normalises { (image_mean, image_std.clone()) } else { (vec![0.0], vec![1.0]) };
    if class.variant == Variant::EfficientNet {
        if keys.flag("rescale_offset", false)? && rescales {
            mean.iter_mut().for_each(|mean| *mean += 1.0);
        }
        // It divides by the standard deviation once more.
        if keys.flag("include_top", true)? {
            std = image_std.iter().map(|std| if normalises { std * std } else { *std }).collect();
        }
    }
    settings.scale = Some(if rescales { factor } else { 1.0 });
    settings.mean = Some(mean);
    settings.std = Some(std);
    Ok(())
}
