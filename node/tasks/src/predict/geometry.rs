//! Where an image lies in the model's input, by the rounding rules of the libraries that models are trained with. Pure.

use super::settings::{CropRounding, Resize};

/// Longest side of an input, in pixels: no model in the field takes more than half of it.
pub(super) const INPUT_SIDE_MAX: u32 = 4096;

/// The settings that decide a [`Placement`]. Sizes are `[width, height]`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Geometry {
    pub(super) resize: Resize,
    /// With [`Resize::Shortest`], the input of a square image.
    pub(super) size: [u32; 2],
    pub(super) resize_to: Option<[u32; 2]>,
    pub(super) short: Option<u32>,
    pub(super) long: u32,
    /// 0 for none.
    pub(super) stride: u32,
    pub(super) rounding: CropRounding,
}

/// One direction of a [`Placement`], in pixels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Axis {
    pub(super) image: u32,
    pub(super) input: u32,
    /// The length of the whole image after resizing. Only the part inside the input is ever computed.
    pub(super) resized: f64,
    /// Where that begins in the input: positive after padding, negative where it is cropped.
    pub(super) offset: f64,
}

/// Where one image lies in the input.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Placement {
    pub(super) x: Axis,
    pub(super) y: Axis,
}

impl Geometry {
    /// Places an image of this size, no side of which is 0.
    pub(super) fn place(&self, image: [u32; 2]) -> Placement {
        let sides = image.map(f64::from);
        let target = self.resize_to.unwrap_or(self.size).map(f64::from);
        let resized = match self.resize {
            Resize::Stretch => target,
            Resize::Fit => {
                let scale = (target[0] / sides[0]).min(target[1] / sides[1]);
                sides.map(|side| (side * scale).round_ties_even().max(1.0))
            }
            Resize::Crop => self.covering(sides, target),
            Resize::Shortest => self.by_shortest_side(sides),
        };
        let [x, y] = [0, 1].map(|axis| {
            let (size, resized) = (self.size[axis], resized[axis]);
            let input = match self.resize {
                Resize::Shortest => resized as u32,
                Resize::Fit if self.stride > 0 && resized < f64::from(size) => {
                    resized as u32 + (size - resized as u32) % self.stride
                }
                Resize::Stretch | Resize::Fit | Resize::Crop => size,
            };
            Axis { image: image[axis], input, resized, offset: self.offset(f64::from(input) - resized) }
        });
        Placement { x, y }
    }

    fn offset(&self, margin: f64) -> f64 {
        let half = margin / 2.0;
        match self.rounding {
            _ if margin >= 0.0 => half.floor(),
            CropRounding::Even => half.round_ties_even(),
            CropRounding::Down => half.ceil(),
            CropRounding::None => half,
        }
    }

    /// The smallest size in the image's proportions that covers the target.
    fn covering(&self, sides: [f64; 2], target: [f64; 2]) -> [f64; 2] {
        let target = self.short.map_or(target, |short| [f64::from(short); 2]);
        let tight = usize::from(target[0] * sides[1] < target[1] * sides[0]);
        // Multiplied first, so that a whole result is exact.
        let exact = sides.map(|side| side * target[tight] / sides[tight]);
        match (self.rounding, self.resize_to) {
            (CropRounding::None, _) => exact,
            // timm rounds to the nearest for inputs that are not square.
            (_, Some(_)) => exact.map(f64::round_ties_even),
            (_, None) => exact.map(f64::floor),
        }
    }

    /// DETR's rule: the short side to `short`, unless the long side then passes `long`.
    fn by_shortest_side(&self, sides: [f64; 2]) -> [f64; 2] {
        let (old_short, old_long) = (sides[0].min(sides[1]), sides[0].max(sides[1]));
        let (short, long) = (f64::from(self.size[0]), f64::from(self.long));
        let exact = if old_long / old_short * short > long { long * old_short / old_long } else { short };
        let short = exact.round_ties_even();
        let long = if short == old_short { old_long } else { (exact * old_long / old_short).floor() };
        let resized = if sides[0] < sides[1] { [short, long] } else { [long, short] };
        let stride = f64::from(self.stride.max(1));
        resized.map(|side| ((side.min(f64::from(INPUT_SIDE_MAX)) / stride).floor() * stride).max(stride))
    }

    /// With DETR's longest side, and no further settings.
    pub(super) const fn of(resize: Resize, size: [u32; 2]) -> Self {
        Self {
            resize,
            size,
            resize_to: None,
            short: None,
            long: 1333,
            stride: 0,
            rounding: CropRounding::Even,
        }
    }
}

impl Axis {
    /// The pixels of the input that show the image.
    pub(super) fn covered(&self) -> std::ops::Range<u32> {
        self.offset.max(0.0) as u32..((self.offset + self.resized).round() as u32).min(self.input)
    }

    /// Pixels of the image per pixel of the input.
    pub(super) fn step(&self) -> f64 {
        f64::from(self.image) / self.resized
    }
}

impl Placement {
    pub(super) const fn input(&self) -> [u32; 2] {
        [self.x.input, self.y.input]
    }

    /// A point of the input as a point of the image, which may lie outside it.
    pub(super) fn point_in_image(&self, [x, y]: [f32; 2]) -> [f32; 2] {
        [(self.x, x), (self.y, y)].map(|(axis, at)| ((f64::from(at) - axis.offset) * axis.step()) as f32)
    }

    /// The nearest point inside the image.
    pub(super) fn clip(&self, [x, y]: [f32; 2]) -> [f32; 2] {
        [x.clamp(0.0, self.x.image as f32), y.clamp(0.0, self.y.image as f32)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The resized image's size, and its offset in the input.
    fn placed(geometry: Geometry, image: [u32; 2]) -> ([f64; 2], [f64; 2]) {
        let Placement { x, y } = geometry.place(image);
        ([x.resized, y.resized], [x.offset, y.offset])
    }

    #[test]
    fn crop_is_rounded_as_each_library_does() {
        let torchvision = Geometry { short: Some(256), ..Geometry::of(Resize::Crop, [224, 224]) };
        // int(256 * 500 / 373) is 343, and (343 - 224) / 2 is 59.5.
        assert_eq!(placed(torchvision, [500, 373]), ([343.0, 256.0], [-60.0, -16.0]));
        assert_eq!(placed(torchvision, [480, 640]), ([256.0, 341.0], [-16.0, -58.0]));
        let transformers = Geometry { rounding: CropRounding::Down, ..torchvision };
        assert_eq!(placed(transformers, [500, 373]), ([343.0, 256.0], [-59.0, -16.0]));
        let exact = Geometry { rounding: CropRounding::None, ..Geometry::of(Resize::Crop, [8, 8]) };
        assert_eq!(placed(exact, [11, 8]), ([11.0, 8.0], [-1.5, 0.0]));
        let squash = Geometry { resize_to: Some([256, 256]), ..Geometry::of(Resize::Stretch, [224, 224]) };
        assert_eq!(placed(squash, [500, 373]), ([256.0; 2], [-16.0; 2]));
    }

    #[test]
    fn letterbox_pads_to_the_size_or_to_the_stride() {
        let square = Geometry::of(Resize::Fit, [640, 640]);
        assert_eq!(placed(square, [1001, 777]), ([640.0, 497.0], [0.0, 71.0]));
        assert_eq!(placed(square, [1280, 721]).0, [640.0, 360.0], "Python rounds 360.5 to the even number");
        let dynamic = Geometry { stride: 32, ..square }.place([1001, 777]);
        assert_eq!((dynamic.input(), dynamic.y.offset), ([640, 512], 7.0));
        let half = square.place([1280, 640]);
        assert_eq!(half.point_in_image([10.0, 170.0]), [20.0, 20.0]);
        assert_eq!(half.clip(half.point_in_image([700.0, 0.0])), [1280.0, 0.0]);
    }

    #[test]
    fn shortest_side_follows_detr() {
        let detr = Geometry::of(Resize::Shortest, [800, 800]);
        assert_eq!(detr.place([640, 480]).input(), [1066, 800]);
        assert_eq!(detr.place([1080, 1920]).input(), [750, 1333]);
        assert_eq!(detr.place([32_768, 1]).input(), [1333, 1]);
        let yolos = Geometry { stride: 16, ..Geometry::of(Resize::Shortest, [512, 512]) };
        assert_eq!(yolos.place([640, 480]).input(), [672, 512]);
    }
}
