//! Images in memory, and their pixels as the elements of a tensor. Pure.

use half::f16;
use lineside_wire::Datatype;

use super::settings::{Channels, Layout};

/// 8-bit pixels, row by row, one channel (brightness) or three (red, green, blue) each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) width: u32,
    pub(crate) height: u32,
    pub(crate) channels: usize,
    pub(crate) bytes: Vec<u8>,
}

/// The brightness of a colour, as televisions without colour showed it (ITU-R BT.601) and as image libraries have it.
#[inline]
pub(crate) fn brightness([red, green, blue]: [u8; 3]) -> u8 {
    let sum = 299 * u32::from(red) + 587 * u32::from(green) + 114 * u32::from(blue) + 500;
    // A division by 1,000, in two steps: vectors divide 16 bits far faster than 32.
    ((sum / 8) as u16 / 125) as u8
}

/// How pixels become elements of an input tensor.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Elements {
    pub(crate) channels: Channels,
    pub(crate) layout: Layout,
    /// FP32, FP16 or UINT8.
    pub(crate) datatype: Datatype,
    pub(crate) scale: f32,
    /// One for each channel.
    pub(crate) mean: Vec<f32>,
    pub(crate) std: Vec<f32>,
}

impl Elements {
    /// The image's elements as the input has them, little-endian.
    pub(crate) fn of(&self, image: &Image) -> Vec<u8> {
        let scaled = |value: u8, channel: usize| {
            (f32::from(value) * self.scale - self.mean[channel]) / self.std[channel]
        };
        match self.datatype {
            Datatype::Uint8 => self.look_up(image, |value, _| [value]),
            Datatype::Fp16 => {
                self.look_up(image, |value, channel| f16::from_f32(scaled(value, channel)).to_le_bytes())
            }
            _ => self.look_up(image, |value, channel| scaled(value, channel).to_le_bytes()),
        }
    }

    /// The same for RGB pixels with fractions, and an input of FP32 or FP16.
    pub(crate) fn of_floats(&self, pixels: &[[f32; 3]]) -> Vec<u8> {
        let count = self.channels.count();
        let mut bytes = Vec::with_capacity(pixels.len() * count * self.datatype.width().unwrap_or(1));
        let mut push = |[red, green, blue]: [f32; 3], channel: usize| {
            let value = match self.channels {
                Channels::Rgb => [red, green, blue][channel],
                Channels::Bgr => [blue, green, red][channel],
                Channels::Gray => 0.299 * red + 0.587 * green + 0.114 * blue,
            };
            let element = (value * self.scale - self.mean[channel]) / self.std[channel];
            match self.datatype {
                Datatype::Fp16 => bytes.extend(f16::from_f32(element).to_le_bytes()),
                _ => bytes.extend(element.to_le_bytes()),
            }
        };
        match self.layout {
            Layout::Nchw => {
                (0..count).for_each(|channel| pixels.iter().for_each(|pixel| push(*pixel, channel)));
            }
            Layout::Nhwc => {
                pixels.iter().for_each(|pixel| (0..count).for_each(|channel| push(*pixel, channel)));
            }
        }
        bytes
    }

    /// Computes `element` once for each channel and each of the 256 values that a pixel can have.
    fn look_up<const WIDTH: usize>(
        &self,
        image: &Image,
        element: impl Fn(u8, usize) -> [u8; WIDTH],
    ) -> Vec<u8> {
        let count = self.channels.count();
        let pixels = image.width as usize * image.height as usize;
        let tables: Vec<[_; 256]> =
            (0..count).map(|channel| std::array::from_fn(|value| element(value as u8, channel))).collect();
        let (colours, _) = image.bytes.as_chunks::<3>();
        let plane = |elements: &mut Vec<[u8; WIDTH]>, channel: usize| {
            let element = |value: u8| tables[channel][usize::from(value)];
            match self.channels {
                _ if image.channels == 1 => elements.extend(image.bytes.iter().copied().map(element)),
                Channels::Rgb => elements.extend(colours.iter().map(|colour| element(colour[channel]))),
                Channels::Bgr => elements.extend(colours.iter().map(|colour| element(colour[2 - channel]))),
                Channels::Gray => elements.extend(colours.iter().map(|colour| element(brightness(*colour)))),
            }
        };
        let mut planes = Vec::with_capacity(pixels * count);
        (0..count).for_each(|channel| plane(&mut planes, channel));
        if self.layout == Layout::Nchw || count == 1 {
            return planes.into_flattened();
        }
        let pixel = |at: usize| [planes[at], planes[pixels + at], planes[2 * pixels + at]];
        (0..pixels).map(pixel).collect::<Vec<_>>().into_flattened().into_flattened()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    /// Element by element.
    fn reference(elements: &Elements, image: &Image) -> Vec<u8> {
        let element = |pixel: usize, channel: usize| {
            let colour = [0, 1, 2].map(|at| image.bytes[pixel * image.channels + at % image.channels]);
            let value = match elements.channels {
                Channels::Rgb => colour[channel],
                Channels::Bgr => colour[2 - channel],
                Channels::Gray => brightness(colour),
            };
            let scaled = (f32::from(value) * elements.scale - elements.mean[channel]) / elements.std[channel];
            match elements.datatype {
                Datatype::Uint8 => vec![value],
                Datatype::Fp16 => f16::from_f32(scaled).to_le_bytes().to_vec(),
                _ => scaled.to_le_bytes().to_vec(),
            }
        };
        let (count, pixels) = (elements.channels.count(), image.bytes.len() / image.channels);
        let at = |at: usize| match elements.layout {
            Layout::Nchw => element(at % pixels, at / pixels),
            Layout::Nhwc => element(at / count, at % count),
        };
        (0..pixels * count).flat_map(at).collect()
    }

    proptest! {
        #[test]
        fn elements_equal_those_of_the_reference(
            bytes in vec(any::<u8>(), 30), depth in select(vec![1_u32, 3]),
            channels in select(vec![Channels::Rgb, Channels::Bgr, Channels::Gray]),
            layout in select(vec![Layout::Nchw, Layout::Nhwc]),
            datatype in select(vec![Datatype::Uint8, Datatype::Fp16, Datatype::Fp32]),
            scale in 0.001_f32..1.0, mean in vec(-1.0_f32..1.0, 3), std in vec(0.1_f32..2.0, 3),
        ) {
            let image = Image { width: 15 / depth, height: 2, channels: depth as usize, bytes };
            let elements = Elements { channels, layout, datatype, scale, mean, std };
            prop_assert_eq!(elements.of(&image), reference(&elements, &image));
        }
    }

    #[test]
    fn channels_and_layouts_are_as_the_model_wants_them() {
        let image = Image { width: 2, height: 1, channels: 3, bytes: vec![10, 20, 30, 40, 50, 60] };
        let bytes = |channels: Channels, layout| {
            let ones = vec![1.0; channels.count()];
            let mean = vec![0.0; channels.count()];
            Elements { channels, layout, datatype: Datatype::Uint8, scale: 1.0, mean, std: ones }.of(&image)
        };
        assert_eq!(bytes(Channels::Rgb, Layout::Nchw), [10, 40, 20, 50, 30, 60]);
        assert_eq!(bytes(Channels::Bgr, Layout::Nhwc), [30, 20, 10, 60, 50, 40]);
        assert_eq!(bytes(Channels::Gray, Layout::Nchw), [18, 48]);
        let elements = Elements {
            channels: Channels::Rgb,
            layout: Layout::Nhwc,
            datatype: Datatype::Fp32,
            scale: 0.1,
            mean: vec![1.0, 2.0, 3.0],
            std: vec![1.0, 2.0, 0.5],
        };
        let floats: Vec<f32> = bytemuck::pod_collect_to_vec(&elements.of(&image));
        assert_eq!(floats, [0.0, 0.0, 0.0, 3.0, 1.5, 6.0]);
        let halves = Elements { datatype: Datatype::Fp16, ..elements }.of(&image);
        assert_eq!(halves.len(), 12);
        assert_eq!(f16::from_le_bytes([halves[8], halves[9]]).to_f32(), 1.5);
    }

    #[test]
    fn brightness_of_a_grey_colour_is_itself() {
        assert!((0..=u8::MAX).all(|value| brightness([value; 3]) == value));
    }
}
